apiVersion: v1
kind: ConfigMap
metadata: {labels: {tier: a}}
data: {a: "1", b.conf: "two\nlines"}
---
apiVersion: v1
kind: ConfigMap
metadata: {annotations: {note: a}, finalizers: [example.com/a]}
data: {a: "2", c: ""}
binaryData: {blob: AAEC}
---
apiVersion: v1
kind: ConfigMap
immutable: true
data: {a: "1"}
