apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {labels: {kubernetes.io/service-name: a}}
addressType: IPv4
ports: [{name: http, port: 80, appProtocol: http}, {port: 53, protocol: UDP}]
endpoints:
- addresses: [10.1.0.1, 10.1.0.2]
  conditions: {ready: true, terminating: false}
  hostname: a
  nodeName: node-1
  zone: west
  deprecatedTopology: {a: b}
  hints: {forZones: [{name: west}], forNodes: [{name: node-1}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
addressType: IPv6
endpoints: [{addresses: ["fd00::1"]}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
addressType: FQDN
endpoints: [{addresses: [db.example.com]}]
