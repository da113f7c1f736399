apiVersion: resource.k8s.io/v1
kind: ResourceSlice
spec:
  driver: gpu.example.com
  nodeName: one
  pool: {name: rack/one, generation: 1, resourceSliceCount: 1}
  devices:
  - name: gpu-0
    attributes: {model: {string: a100}, example.com/cores: {int: 8}, healthy: {bool: true}, firmware: {version: 1.2.3}}
    capacity: {memory: {value: 40Gi}}
  - {name: gpu-1, bindsToNode: true}
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
spec:
  driver: nic.example.com
  pool: {name: fabric, resourceSliceCount: 2}
  nodeSelector: {nodeSelectorTerms: [{matchExpressions: [{key: rack, operator: In, values: [a]}]}]}
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
spec: {driver: nic.example.com, pool: {name: fabric, resourceSliceCount: 2}, allNodes: true, devices: [{name: port}]}
