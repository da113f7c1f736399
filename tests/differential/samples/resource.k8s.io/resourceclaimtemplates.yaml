apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
spec:
  metadata: {labels: {team: a}, annotations: {note: b}}
  spec:
    devices:
      requests: [{name: gpu, exactly: {deviceClassName: gpu, adminAccess: false, capacity: {requests: {memory: 1Gi}}}}]
      constraints: [{requests: [gpu], matchAttribute: example.com/numa}]
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
spec:
  spec:
    devices:
      requests: [{name: nic, firstAvailable: [{name: fast, deviceClassName: nic, count: 2}]}]
      config: [{opaque: {driver: nic.example.com, parameters: {mtu: 9000}}}]
