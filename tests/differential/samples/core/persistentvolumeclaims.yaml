apiVersion: v1
kind: PersistentVolumeClaim
spec:
  accessModes: [ReadWriteOnce, ReadOnlyMany]
  resources: {requests: {storage: 2Gi}, limits: {storage: 4Gi}}
  storageClassName: fast
  volumeAttributesClassName: gold
  volumeName: disk
  selector: {matchLabels: {tier: a}, matchExpressions: [{key: zone, operator: In, values: [x]}]}
status:
  phase: Bound
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  allocatedResources: {storage: 2Gi}
  allocatedResourceStatuses: {storage: NodeResizePending}
  currentVolumeAttributesClassName: gold
  conditions: [{type: Resizing, status: "True"}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {annotations: {volume.beta.kubernetes.io/storage-class: fast}}
spec:
  accessModes: [ReadWriteOncePod]
  resources: {requests: {storage: 1500m}}
  volumeMode: Block
  dataSource: {kind: PersistentVolumeClaim, name: origin}
status: {phase: Lost}
---
apiVersion: v1
kind: PersistentVolumeClaim
spec:
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: 1Gi}}
  dataSourceRef: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: monday}
status: {phase: Bound, modifyVolumeStatus: {status: Pending, targetVolumeAttributesClassName: silver}}
