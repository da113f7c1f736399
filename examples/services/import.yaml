# On the hub: a Service with the endpoints of all clusters that export default/web.
apiVersion: multicluster.x-k8s.io/v1alpha1
kind: ServiceImport
metadata:
  name: web
  namespace: default
  labels:
    services.clusternet.io/multi-cluster-service-name: web
    services.clusternet.io/multi-cluster-service-namespace: default
spec:
  type: ClusterSetIP
  ports:
    - {name: http, port: 80}
