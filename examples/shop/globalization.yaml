# Changes what two of the clusters get.
apiVersion: apps.clusternet.io/v1alpha1
kind: Globalization
metadata:
  name: front-of-the-first-two
spec:
  priority: 600
  overridePolicy: ApplyNow
  clusterAffinity:
    matchExpressions:
      - key: clusters.clusternet.io/cluster-name
        operator: In
        values:
          - member-1
          - member-2
  feed:
    apiVersion: apps/v1
    kind: Deployment
    namespace: shop
    name: front
  overrides:
    - name: labels
      type: MergePatch
      value: |-
        metadata:
          labels:
            season: winter
            draft: null
---
# Values for the chart, and a version of its own.
apiVersion: apps.clusternet.io/v1alpha1
kind: Globalization
metadata:
  name: cache-everywhere
spec:
  priority: 500
  overridePolicy: ApplyNow
  feed:
    apiVersion: apps.clusternet.io/v1alpha1
    kind: HelmChart
    namespace: default
    name: cache
  overrides:
    - name: values
      type: Helm
      value: '{"maxMemory": "128mb"}'
    - name: version
      type: Helm
      overrideChart: true
      value: |-
        spec:
          version: 1.2.4
