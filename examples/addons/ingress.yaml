apiVersion: v1
kind: Namespace
metadata: {name: ingress}
---
apiVersion: apps.clusternet.io/v1alpha1
kind: HelmChart
metadata:
  name: ingress
spec: {repo: "http://127.0.0.1:8880", chart: ingress, version: 1.0.0, targetNamespace: ingress, createNamespace: false}
---
apiVersion: apps.clusternet.io/v1alpha1
kind: Subscription
metadata:
  name: ingress
  annotations: {apps.tombolo.io/depends-on: issuers}
spec:
  subscribers: [{clusterAffinity: {}}]
  feeds:
    - {apiVersion: v1, kind: Namespace, name: ingress}
    - {apiVersion: apps.clusternet.io/v1alpha1, kind: HelmChart, namespace: default, name: ingress}
---
apiVersion: apps.tombolo.io/v1alpha1
kind: Override
metadata: {name: ingress}
spec:
  subscription: ingress
  template: true
  values: {host: "{{ .cluster.name }}.{{ .cluster.labels.region }}.example.com"}
---
apiVersion: apps.tombolo.io/v1alpha1
kind: Rollout
metadata: {name: ingress}
spec:
  subscription: ingress
  waves:
    - {name: canary, count: 1}
    - {name: production, count: 100%, approval: true}
