- title: objects
  files:
    top/all.yaml: [{Kustomization: web}]
    web/all.yaml: [{ConfigMap: edited}, {ConfigMap: deleted}, {ConfigMap: extended}, {Deployment: web}]
- title: they drift
  kubectl:
    - patch configmap edited -p {"data":{"v":"drift"}} --field-manager=other
    - patch configmap extended -p {"data":{"extra":"field"}} --field-manager=other
    - delete configmap deleted
    - scale deployment web --replicas=2
