apiVersion: events.k8s.io/v1
kind: Event
regarding: {kind: Pod, namespace: $NAMESPACE, name: a}
related: {kind: Node, name: b}
eventTime: "2026-01-01T00:00:00.000001Z"
action: Binding
reason: Scheduled
note: assigned
type: Normal
reportingController: example.com/scheduler
reportingInstance: one
---
apiVersion: events.k8s.io/v1
kind: Event
regarding: {kind: Pod, namespace: $NAMESPACE, name: a}
related: {kind: Node, name: b}
eventTime: "2026-01-01T00:00:00.000001Z"
action: Binding
reason: Scheduled
note: assigned
type: Normal
reportingController: example.com/scheduler
reportingInstance: one
series: {count: 2, lastObservedTime: "2026-01-01T00:01:00.000000Z"}
