apiVersion: networking.k8s.io/v1
kind: Ingress
spec:
  ingressClassName: nginx
  tls: [{hosts: [a.example.com, "*.example.com"], secretName: tls}]
  rules:
  - host: "*.example.com"
    http:
      paths:
      - {path: /a, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}
      - {pathType: ImplementationSpecific, backend: {service: {name: b, port: {name: http}}}}
  - host: a.example.com
status:
  loadBalancer: {ingress: [{ip: 192.0.2.1}, {hostname: lb.example.com, ports: [{port: 80, protocol: TCP}]}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {annotations: {kubernetes.io/ingress.class: old}}
spec:
  defaultBackend: {resource: {apiGroup: example.com, kind: Bucket, name: assets}}
