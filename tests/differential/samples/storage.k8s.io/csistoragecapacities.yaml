apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
storageClassName: fast
capacity: 1Ti
maximumVolumeSize: 100Gi
nodeTopology:
  matchLabels: {beta.kubernetes.io/os: linux}
  matchExpressions: [{key: beta.kubernetes.io/arch, operator: Exists}]
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
storageClassName: slow
