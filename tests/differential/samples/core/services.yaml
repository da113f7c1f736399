apiVersion: v1
kind: Service
spec:
  selector: {app: a}
  ports:
  - {name: http, port: 80, targetPort: web, appProtocol: kubernetes.io/h2c}
  - {name: dns, port: 53, protocol: UDP}
  sessionAffinity: ClientIP
  sessionAffinityConfig: {clientIP: {timeoutSeconds: 60}}
  externalIPs: [192.0.2.1]
  trafficDistribution: PreferClose
---
apiVersion: v1
kind: Service
spec:
  type: NodePort
  ipFamilies: [IPv4]
  ipFamilyPolicy: PreferDualStack
  internalTrafficPolicy: Local
  ports: [{name: tcp, port: 53}, {name: dns, port: 53, protocol: UDP}]
---
apiVersion: v1
kind: Service
spec:
  type: LoadBalancer
  selector: {app: a}
  ports: [{name: http, port: 443, targetPort: 8443}]
  externalTrafficPolicy: Local
  allocateLoadBalancerNodePorts: false
  loadBalancerClass: example.com/lb
  loadBalancerSourceRanges: [192.0.2.0/24]
status:
  loadBalancer:
    ingress: [{ip: 192.0.2.7, ports: [{port: 443, protocol: TCP}]}, {hostname: lb.example.com}]
---
apiVersion: v1
kind: Service
spec: {clusterIP: None, publishNotReadyAddresses: true}
---
apiVersion: v1
kind: Service
spec: {type: ExternalName, externalName: db.example.com.}
