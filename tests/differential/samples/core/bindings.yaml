# Of a pod that is not there; those that are get bound in the sequences of pods.
apiVersion: v1
kind: Binding
metadata: {name: $NAME}
target: {kind: Node, name: node}
