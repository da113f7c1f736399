apiVersion: apps/v1
kind: ReplicaSet
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: "nginx:1.27"}]}
status:
  conditions: [{type: ReplicaFailure, status: "True", reason: FailedCreate}]
---
apiVersion: apps/v1
kind: ReplicaSet
spec:
  replicas: 3
  minReadySeconds: 5
  selector: {matchExpressions: [{key: app, operator: In, values: [web, db]}]}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: "nginx:1.27"}]}
status:
  replicas: 3
  readyReplicas: 2
  availableReplicas: 1
  observedGeneration: 1
  fullyLabeledReplicas: 3
  terminatingReplicas: 1
