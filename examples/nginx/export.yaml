# In every cluster that shares its nginx (see nginx.yaml): its endpoints are exported to the hub. The cluster must
# have joined with `--feature-gates MultiClusterService=true`.
apiVersion: multicluster.x-k8s.io/v1alpha1
kind: ServiceExport
metadata:
  name: nginx
  namespace: web
