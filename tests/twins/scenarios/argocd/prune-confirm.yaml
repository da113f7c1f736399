- title: an object whose pruning needs a confirmation
  files:
    top/all.yaml: [{Application: web}]
    web/all.yaml: [{ConfigMap: a}, {ConfigMap: b, annotations: {argocd.argoproj.io/sync-options: Prune=confirm}}]
- title: it is removed
  files:
    web/all.yaml: [{ConfigMap: a}]
