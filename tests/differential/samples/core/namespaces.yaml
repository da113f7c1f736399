apiVersion: v1
kind: Namespace
metadata: {labels: {team: a}}
status: {phase: Active}
---
apiVersion: v1
kind: Namespace
spec: {finalizers: [example.com/hold, kubernetes]}
status:
  conditions: [{type: Checked, status: "True", reason: Fine, lastTransitionTime: "2026-01-01T00:00:00Z"}]
