apiVersion: apps.openyurt.io/v1beta2
kind: NodePool
metadata:
  name: harbor
  labels:
    example.com/site: warehouse
spec:
  type: Edge
---
apiVersion: apps.openyurt.io/v1beta2
kind: NodePool
metadata:
  name: airport
  labels:
    example.com/site: warehouse
spec:
  type: Edge
