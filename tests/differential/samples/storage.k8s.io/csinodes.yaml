apiVersion: storage.k8s.io/v1
kind: CSINode
spec:
  drivers:
  - {name: disk.example.com, nodeID: one, topologyKeys: [example.com/zone, rack], allocatable: {count: 16}}
  - {name: files.example.com, nodeID: one}
---
apiVersion: storage.k8s.io/v1
kind: CSINode
spec: {drivers: [{name: tape.example.com, nodeID: two}]}
