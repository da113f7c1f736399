# The hub does not know this kind. Its CRD comes with the chart in certs.yaml.
apiVersion: certs.example.com/v1
kind: ClusterIssuer
metadata: {name: default}
spec: {email: platform@example.com}
---
apiVersion: apps.clusternet.io/v1alpha1
kind: Subscription
metadata:
  name: issuers
  annotations: {apps.tombolo.io/depends-on: certs}
spec:
  subscribers: [{clusterAffinity: {}}]
  feeds:
    - {apiVersion: certs.example.com/v1, kind: ClusterIssuer, name: default}
