apiVersion: v1
kind: Endpoints
subsets:
- addresses:
  - {ip: 10.1.0.2, hostname: a, nodeName: node-1, targetRef: {kind: Pod, name: a}}
  - {ip: 10.1.0.1}
  notReadyAddresses: [{ip: "fd00::1"}]
  ports: [{name: http, port: 80, appProtocol: http}, {name: dns, port: 53, protocol: UDP}]
---
apiVersion: v1
kind: Endpoints
subsets: [{addresses: [{ip: 010.1.0.3}], ports: [{port: 80}]}]
