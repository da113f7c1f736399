- title: an Application
  files:
    top/all.yaml: [{Application: web}]
    web/all.yaml: [{ConfigMap: a}, {ConfigMap: b}]
- title: it is paused
  files:
    top/all.yaml: [{Application: web, annotations: {argocd.argoproj.io/skip-reconcile: "true"}}]
- title: its files change
  files:
    web/all.yaml: [{ConfigMap: a, data: {v: two}}]
- title: it is resumed
  files:
    top/all.yaml: [{Application: web, annotations: {argocd.argoproj.io/skip-reconcile: "false"}}]
