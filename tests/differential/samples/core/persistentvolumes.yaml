apiVersion: v1
kind: PersistentVolume
spec:
  accessModes: [ReadWriteOnce, ReadOnlyMany]
  capacity: {storage: 1Gi}
  storageClassName: fast
  volumeAttributesClassName: gold
  persistentVolumeReclaimPolicy: Delete
  claimRef: {namespace: shop, name: data}
  csi:
    driver: disk.example.com
    volumeHandle: vol-1
    nodePublishSecretRef: {name: keys, namespace: shop}
    controllerExpandSecretRef: {name: keys, namespace: shop}
status: {phase: Bound, reason: Claimed}
---
apiVersion: v1
kind: PersistentVolume
spec:
  accessModes: [ReadWriteOncePod]
  capacity: {storage: 5G}
  volumeMode: Block
  local: {path: /dev/sdb}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: beta.kubernetes.io/os, operator: In, values: [linux]}]}]}
status: {phase: Available, lastPhaseTransitionTime: "2020-01-01T00:00:00Z"}
---
apiVersion: v1
kind: PersistentVolume
metadata: {annotations: {volume.beta.kubernetes.io/mount-options: hard}}
spec: {accessModes: [ReadWriteMany], capacity: {storage: 1Ti}, nfs: {server: nas, path: /data}}
status: {phase: Released}
---
apiVersion: v1
kind: PersistentVolume
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  persistentVolumeReclaimPolicy: Recycle
  hostPath: {path: /data}
---
apiVersion: v1
kind: PersistentVolume
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  iscsi:
    targetPortal: 10.0.0.1:3260
    iqn: iqn.2015-02.example.com:disk
    initiatorName: iqn.2015-02.example.com:node
    lun: 1
    chapAuthSession: true
    secretRef: {name: chap}
---
apiVersion: v1
kind: PersistentVolume
spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, rbd: {monitors: [ceph], image: disk}}
---
apiVersion: v1
kind: PersistentVolume
spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, cinder: {volumeID: a, secretRef: {name: b, namespace: c}}}
