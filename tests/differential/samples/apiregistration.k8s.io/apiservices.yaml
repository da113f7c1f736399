apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.$NAME.example.com}
spec: {group: $NAME.example.com, version: v1, groupPriorityMinimum: 100, versionPriority: 10}
status:
  conditions:
  - {type: Available, status: "True", reason: Local, message: Local APIServices are always available}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.$NAME.example.com}
spec:
  group: $NAME.example.com
  version: v1
  groupPriorityMinimum: 2000
  versionPriority: 15
  service: {namespace: $NAMESPACE, name: absent}
