apiVersion: storage.k8s.io/v1
kind: StorageClass
provisioner: example.com/Disk
parameters: {type: ssd}
reclaimPolicy: Retain
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
mountOptions: [ro]
allowedTopologies:
- matchLabelExpressions: [{key: zone, values: [a, b]}, {key: beta.kubernetes.io/arch, values: [arm64]}]
- matchLabelExpressions: [{key: zone, values: [c]}]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
provisioner: local
