apiVersion: v1
kind: Event
involvedObject: {kind: Pod, namespace: $NAMESPACE, name: a, fieldPath: spec}
reason: Pulled
message: pulled
type: Normal
source: {component: kubelet, host: a}
count: 2
firstTimestamp: "2026-01-01T00:00:00Z"
lastTimestamp: "2026-01-01T00:01:00Z"
---
apiVersion: v1
kind: Event
involvedObject: {kind: Pod, namespace: $NAMESPACE, name: a}
eventTime: "2026-01-01T00:00:00.000001Z"
series: {count: 2, lastObservedTime: "2026-01-01T00:01:00.000000Z"}
action: Binding
reason: Scheduled
reportingComponent: example.com/scheduler
reportingInstance: one
