apiVersion: coordination.k8s.io/v1
kind: Lease
spec:
  holderIdentity: a
  leaseDurationSeconds: 15
  leaseTransitions: 0
  acquireTime: "2026-01-01T00:00:00.000000Z"
  renewTime: "2026-01-01T00:00:10.123456Z"
---
apiVersion: coordination.k8s.io/v1
kind: Lease
spec: {strategy: OldestEmulationVersion, preferredHolder: b}
