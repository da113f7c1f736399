apiVersion: v1
kind: ReplicationController
spec:
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: "nginx:1.27"}]}
status:
  conditions: [{type: ReplicaFailure, status: "True", reason: FailedCreate}]
---
apiVersion: v1
kind: ReplicationController
spec:
  replicas: 3
  minReadySeconds: 5
  selector: {app: web}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: "nginx:1.27"}]}
status:
  replicas: 3
  readyReplicas: 2
  availableReplicas: 1
  observedGeneration: 1
  fullyLabeledReplicas: 3
