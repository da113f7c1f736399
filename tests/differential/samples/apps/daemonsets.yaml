apiVersion: apps/v1
kind: DaemonSet
spec:
  updateStrategy: {type: OnDelete}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: "nginx:1.27"}]}
status:
  conditions: [{type: ReplicaFailure, status: "True", reason: FailedCreate}]
---
apiVersion: apps/v1
kind: DaemonSet
spec:
  minReadySeconds: 5
  updateStrategy: {rollingUpdate: {maxSurge: 10%, maxUnavailable: 0}}
  selector: {matchExpressions: [{key: app, operator: In, values: [web, db]}]}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: "nginx:1.27"}]}
status:
  desiredNumberScheduled: 3
  currentNumberScheduled: 2
  numberReady: 1
  collisionCount: 1
