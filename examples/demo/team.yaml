# The demo's Team, and one application of it with an Override.
apiVersion: apps.tombolo.io/v1alpha1
kind: Team
metadata:
  name: payments
  labels:
    tombolo.io/sample: "true"
spec:
  namespaces: [payments]
  clusterSelector:
    matchExpressions:
      - {key: clusters.clusternet.io/cluster-name, operator: In, values: [member-1, member-2]}
  members:
    - {kind: Group, name: payments-developers}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: checkout
  namespace: payments
data:
  currency: EUR
---
apiVersion: apps.tombolo.io/v1alpha1
kind: Override
metadata:
  name: host
  namespace: payments
spec:
  subscription: checkout
  target: {kind: ConfigMap, name: checkout}
  template: true
  patch:
    data:
      host: "checkout.{{ .cluster.name }}.example.com"
---
apiVersion: apps.clusternet.io/v1alpha1
kind: Subscription
metadata:
  name: checkout
  namespace: payments
spec:
  subscribers:
    - clusterAffinity: {}
  feeds:
    - {apiVersion: v1, kind: ConfigMap, namespace: payments, name: checkout}
