apiVersion: v1
kind: ResourceQuota
spec:
  hard: {requests.cpu: "1", limits.cpu: "2", services: "5", count/deployments.apps: "3", requests.storage: 1Gi}
status: {hard: {services: "5"}, used: {services: "1"}}
---
apiVersion: v1
kind: ResourceQuota
spec:
  hard: {pods: "10", memory: 1Gi}
  scopes: [NotBestEffort, Terminating]
  scopeSelector:
    matchExpressions:
    - {scopeName: PriorityClass, operator: In, values: [high]}
    - {scopeName: NotTerminating, operator: Exists}
