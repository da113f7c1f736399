apiVersion: networking.k8s.io/v1
kind: IPAddress
metadata: {name: $IP}
spec:
  parentRef: {group: example.com, resource: gateways, namespace: a, name: b}
---
apiVersion: networking.k8s.io/v1
kind: IPAddress
metadata: {name: $IP}
spec:
  parentRef: {resource: nodes, name: a}
