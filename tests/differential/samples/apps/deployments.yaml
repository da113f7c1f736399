apiVersion: apps/v1
kind: Deployment
spec:
  strategy: {type: Recreate}
  paused: true
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: "nginx:1.27"}]}
status:
  conditions: [{type: ReplicaFailure, status: "True", reason: FailedCreate}]
---
apiVersion: apps/v1
kind: Deployment
spec:
  replicas: 3
  minReadySeconds: 5
  progressDeadlineSeconds: 60
  strategy: {rollingUpdate: {maxSurge: 50%, maxUnavailable: 0}}
  selector: {matchExpressions: [{key: app, operator: In, values: [web, db]}]}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: "nginx:1.27"}]}
status:
  replicas: 3
  readyReplicas: 2
  availableReplicas: 1
  observedGeneration: 1
  updatedReplicas: 2
  unavailableReplicas: 2
  collisionCount: 1
