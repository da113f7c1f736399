apiVersion: v1
kind: Namespace
metadata: {name: monitoring}
---
apiVersion: apps.clusternet.io/v1alpha1
kind: HelmChart
metadata:
  name: monitoring
spec: {repo: "http://127.0.0.1:8880", chart: monitoring, version: 1.0.0, targetNamespace: monitoring, createNamespace: false}
---
apiVersion: apps.clusternet.io/v1alpha1
kind: Subscription
metadata:
  name: monitoring
  annotations: {apps.tombolo.io/depends-on: certs}
spec:
  subscribers: [{clusterAffinity: {}}]
  feeds:
    - {apiVersion: v1, kind: Namespace, name: monitoring}
    - {apiVersion: apps.clusternet.io/v1alpha1, kind: HelmChart, namespace: default, name: monitoring}
---
apiVersion: apps.tombolo.io/v1alpha1
kind: Override
metadata: {name: monitoring}
spec:
  subscription: monitoring
  template: true
  values: {cluster: "{{ .cluster.name }}"}
  valuesFrom: [{secretKeyRef: {name: monitoring, key: values.yaml}}]
