apiVersion: v1
kind: Namespace
metadata: {name: certs}
---
apiVersion: apps.clusternet.io/v1alpha1
kind: HelmChart
metadata:
  name: certs
  annotations: {apps.tombolo.io/drift: repair}
spec: {repo: "http://127.0.0.1:8880", chart: certs, version: 1.0.0, targetNamespace: certs, createNamespace: false}
---
apiVersion: apps.clusternet.io/v1alpha1
kind: Subscription
metadata:
  name: certs
spec:
  subscribers: [{clusterAffinity: {}}]
  feeds:
    - {apiVersion: v1, kind: Namespace, name: certs}
    - {apiVersion: apps.clusternet.io/v1alpha1, kind: HelmChart, namespace: default, name: certs}
