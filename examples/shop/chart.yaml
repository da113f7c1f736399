# A chart beside the templates. serve-chart.sh serves it.
apiVersion: apps.clusternet.io/v1alpha1
kind: HelmChart
metadata:
  name: cache
  namespace: default
spec:
  repo: http://127.0.0.1:8879
  chart: cache
  version: 1.2.3
  targetNamespace: shop
