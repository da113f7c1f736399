apiVersion: $GROUP/v1
kind: Check
spec:
  least: 1
  share: 0.75
  word: abc
  at: "2024-02-29T12:00:00Z"
  every: 1m
  address: 10.0.0.1
  host: a.example.com
  label: a-b
  link: https://example.com/a
  key: aGk=
  limits: {a: 1}
status: {count: 3}
---
apiVersion: $GROUP/v1
kind: Check
spec:
  least: 2
  most: 4
  mode: fast
  port: http
  tags: [a, b]
  limits: {a: 2, b: 1}
  source: {file: /a}
  inner: {apiVersion: v1, kind: Pod, metadata: {name: a, namespace: b, labels: {c: d}, annotations: {e: f}, finalizers: [g.io/h]}, spec: {}}
status: {}
---
# What the other version would refuse, and tolerates while it stays as it is.
apiVersion: $GROUP/v1beta1
kind: Check
spec: {least: 7, most: 5, word: A, mode: other, port: 80, source: {url: x}}
