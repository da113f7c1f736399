apiVersion: resource.k8s.io/v1
kind: DeviceClass
spec:
  selectors: [{cel: {expression: 'device.driver == "gpu.example.com"'}}]
  config: [{opaque: {driver: gpu.example.com, parameters: {sharing: true}}}]
  extendedResourceName: example.com/gpu
---
apiVersion: resource.k8s.io/v1
kind: DeviceClass
spec:
  selectors:
  - cel: {expression: 'device.capacity["gpu.example.com"].memory.compareTo(quantity("1Gi")) >= 0'}
  - cel: {expression: 'cel.bind(gpu, device.attributes["gpu.example.com"], gpu.firmware.isGreaterThan(semver("1.0.0")))'}
  - cel: {expression: 'device.attributes["gpu.example.com"].healthy'}
