apiVersion: v1
kind: Node
metadata: {labels: {kubernetes.io/os: linux}}
spec:
  podCIDR: 10.244.1.0/24
  podCIDRs: [10.244.1.0/24, "fd00:1::/64"]
  providerID: kwok://a
  unschedulable: true
  taints:
  - {key: example.com/gpu, value: a100, effect: NoSchedule}
  - {key: example.com/gpu, effect: NoExecute, timeAdded: "2026-01-01T00:00:00Z"}
status:
  capacity: {cpu: "4", memory: 8Gi, pods: "110", example.com/gpu: "2"}
  addresses: [{type: InternalIP, address: 192.0.2.1}, {type: Hostname, address: a}]
  conditions: [{type: Ready, status: "True", reason: KubeletReady, lastHeartbeatTime: "2026-01-01T00:00:00Z"}]
  daemonEndpoints: {kubeletEndpoint: {Port: 10250}}
  nodeInfo: {kubeletVersion: v1.34.0, architecture: arm64, swap: {capacity: 1024}}
---
apiVersion: v1
kind: Node
metadata:
  annotations:
    scheduler.alpha.kubernetes.io/taints: '[{"key":"a","effect":"NoSchedule"}]'
    scheduler.alpha.kubernetes.io/preferAvoidPods: '{"preferAvoidPods":[{"podSignature":{"podController":{"controller":true}}}]}'
spec:
  podCIDR: 10.244.2.0/24
  externalID: old
  configSource: {configMap: {namespace: a, name: b, kubeletConfigKey: c}}
status:
  capacity: {cpu: "2"}
  allocatable: {cpu: 1500m}
  config: {error: none}
  images: [{names: [nginx], sizeBytes: 1}]
  features: {supplementalGroupsPolicy: true}
---
apiVersion: v1
kind: Node
spec: {}
