apiVersion: resource.k8s.io/v1
kind: ResourceClaim
spec:
  devices:
    requests:
    - name: gpu
      exactly: {deviceClassName: gpu, count: 2, adminAccess: false, selectors: [{cel: {expression: 'device.driver != ""'}}]}
    constraints: [{requests: [gpu], matchAttribute: example.com/numa}]
status:
  allocation:
    devices:
      results: [{request: gpu, driver: gpu.example.com, pool: one, device: gpu-0, adminAccess: false}]
      config: [{source: FromClass, requests: [gpu], opaque: {driver: gpu.example.com, parameters: {a: 1}}}]
    nodeSelector: {nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: [one]}]}]}
  reservedFor: [{resource: pods, name: web, uid: "1"}]
  devices:
  - driver: gpu.example.com
    pool: one
    device: gpu-0
    data: {warm: true}
    networkData: {interfaceName: eth1, ips: [10.0.0.2/24], hardwareAddress: "02:00:00:00:00:01"}
    conditions: [{type: Ready, status: "True", reason: Up, message: "", lastTransitionTime: "2020-01-01T00:00:00Z"}]
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaim
spec:
  devices:
    requests:
    - name: gpu
      firstAvailable:
      - {name: large, deviceClassName: large, tolerations: [{key: hot, value: very, effect: NoSchedule}]}
      - {name: small, deviceClassName: small, allocationMode: All}
    config: [{requests: [gpu/large], opaque: {driver: gpu.example.com, parameters: {sharing: true}}}]
status:
  allocation: {devices: {results: [{request: gpu/small, driver: gpu.example.com, pool: one, device: gpu-1}]}}
