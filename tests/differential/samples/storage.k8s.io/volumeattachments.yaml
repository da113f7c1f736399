apiVersion: storage.k8s.io/v1
kind: VolumeAttachment
spec: {attacher: disk.example.com, nodeName: one, source: {persistentVolumeName: disk}}
status: {attached: true, attachmentMetadata: {device: sdb}, detachError: {message: busy, errorCode: 8}}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttachment
spec:
  attacher: disk.example.com
  nodeName: two
  source:
    inlineVolumeSpec:
      accessModes: [ReadWriteOnce]
      persistentVolumeReclaimPolicy: Retain
      volumeMode: Filesystem
      csi: {driver: disk.example.com, volumeHandle: vol-1}
status: {attached: false, attachError: {message: full, time: "2020-01-01T00:00:00Z"}}
