# On the hub: a Service with the endpoints of all clusters that export web/nginx. The controllers need the feature
# gate MultiClusterService, and the clusters' pod networks must be routable.
apiVersion: multicluster.x-k8s.io/v1alpha1
kind: ServiceImport
metadata:
  name: nginx
  namespace: default
  labels:
    services.clusternet.io/multi-cluster-service-name: nginx
    services.clusternet.io/multi-cluster-service-namespace: web
spec:
  type: ClusterSetIP
  ports:
    - name: http
      port: 80
