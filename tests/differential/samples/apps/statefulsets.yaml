apiVersion: apps/v1
kind: StatefulSet
spec:
  updateStrategy: {type: OnDelete}
  podManagementPolicy: Parallel
  selector: {matchExpressions: [{key: app, operator: In, values: [web, db]}]}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: "nginx:1.27"}]}
status:
  conditions: [{type: ReplicaFailure, status: "True", reason: FailedCreate}]
---
apiVersion: apps/v1
kind: StatefulSet
spec:
  replicas: 3
  serviceName: web
  ordinals: {start: 1}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 1, maxUnavailable: 2}}
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: "nginx:1.27", volumeMounts: [{name: data, mountPath: /data}]}]}
status:
  replicas: 3
  readyReplicas: 2
  availableReplicas: 1
  observedGeneration: 1
  currentReplicas: 1
  updatedReplicas: 2
  collisionCount: 1
