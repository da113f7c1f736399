apiVersion: node.k8s.io/v1
kind: RuntimeClass
handler: kata
overhead: {podFixed: {cpu: 250m, memory: 120Mi}}
scheduling:
  nodeSelector: {runtime: kata, beta.kubernetes.io/os: linux}
  tolerations: [{key: sandbox, operator: Exists, effect: NoExecute, tolerationSeconds: 5}, {key: pool, value: a}]
---
apiVersion: node.k8s.io/v1
kind: RuntimeClass
handler: runc
