# In every cluster that shares its nginx (see nginx.yaml): its endpoints are exported to the hub. The cluster needs
# the CRD (`kubectl get crd serviceexports.multicluster.x-k8s.io -o yaml` on the hub prints it), and its agent the
# feature gate MultiClusterService.
apiVersion: multicluster.x-k8s.io/v1alpha1
kind: ServiceExport
metadata:
  name: nginx
  namespace: web
