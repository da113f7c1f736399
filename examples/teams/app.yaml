# The objects name no namespace, so they go into that of the context.
apiVersion: v1
kind: Secret
metadata:
  name: web
stringData:
  PASSWORD: example-password
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 1
  selector:
    matchLabels:
      app: web
  template:
    metadata:
      labels:
        app: web
    spec:
      containers:
        - name: web
          image: nginx:1.28
          envFrom:
            - secretRef: {name: web}
