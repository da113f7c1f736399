apiVersion: $GROUP/v1
kind: Merge
spec:
  replicas: 1
  list: [a, b]
  set: [a, b]
  map: {a: "1", b: "2"}
  atomic: {a: "1"}
  ports: [{port: 80, name: http}, {port: 53, protocol: UDP}]
status: {replicas: 1, phase: Running}
---
apiVersion: $GROUP/v1
kind: Merge
spec:
  mode: fancy
  note: a
  set: [c, a]
  free: {a: {b: 1, c: [1]}, d: text}
  ports: [{port: 443}, {port: 80, protocol: TCP, name: web}]
status: {phase: Pending}
---
apiVersion: $GROUP/v2
kind: Merge
spec:
  replicas: 2
  set: [b, d]
  map: {b: "3", c: "4"}
  atomic: {b: "2"}
  free: {a: {b: 2}}
status: {replicas: 2}
