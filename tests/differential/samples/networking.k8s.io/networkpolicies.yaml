apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
spec:
  podSelector: {matchLabels: {app: a}}
  ingress:
  - ports: [{port: 80, endPort: 90}, {port: dns, protocol: UDP}]
    from:
    - ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16]}
    - podSelector: {}
      namespaceSelector: {matchExpressions: [{key: team, operator: In, values: [a]}]}
  egress: [{to: [{ipBlock: {cidr: "fd00::1/64"}}], ports: [{protocol: SCTP}]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
spec: {podSelector: {}, policyTypes: [Ingress, Egress], ingress: [{}]}
