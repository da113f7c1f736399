apiVersion: networking.k8s.io/v1
kind: ServiceCIDR
spec: {cidrs: ["2001:db8:1::/112"]}
status:
  conditions: [{type: Ready, status: "True", reason: Fine, message: "", lastTransitionTime: "2026-01-01T00:00:00Z"}]
---
apiVersion: networking.k8s.io/v1
kind: ServiceCIDR
spec: {cidrs: ["2001:db8:1::/112", 198.51.100.0/24]}
status:
  conditions: [{type: Ready, status: "False", reason: Held, message: held, lastTransitionTime: "2026-01-01T00:00:00Z"}]
