# Changes what one cluster gets. Put in that cluster's namespace on the hub: `tombolo clusters` shows it.
apiVersion: apps.clusternet.io/v1alpha1
kind: Localization
metadata:
  name: front-larger
  namespace: CLUSTER-NAMESPACE
spec:
  priority: 600
  overridePolicy: ApplyNow
  feed:
    apiVersion: apps/v1
    kind: Deployment
    namespace: shop
    name: front
  overrides:
    - name: replicas
      type: JSONPatch
      value: |-
        [
          {"op": "replace", "path": "/spec/replicas", "value": 3},
          {"op": "add", "path": "/metadata/annotations", "value": {"note": "larger"}}
        ]
    - name: sidecar
      type: JSONPatch
      value: |-
        - op: replace
          path: /spec/template/spec/containers/0/image
          value: nginx:1.28
        - op: add
          path: /spec/template/spec/containers/1
          value:
            name: proxy
            image: envoy:1.31
---
# Where two overrides set the same field, the higher priority wins.
apiVersion: apps.clusternet.io/v1alpha1
kind: Localization
metadata:
  name: front-smaller
  namespace: CLUSTER-NAMESPACE
spec:
  priority: 300
  overridePolicy: ApplyNow
  feed:
    apiVersion: apps/v1
    kind: Deployment
    namespace: shop
    name: front
  overrides:
    - name: replicas
      type: JSONPatch
      value: '[{"op": "replace", "path": "/spec/replicas", "value": 1}]'
    - name: labels
      type: MergePatch
      value: '{"metadata": {"labels": {"region": "north"}}}'
