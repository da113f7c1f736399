- title: an object whose pruning needs a confirmation
  files:
    top/all.yaml: [{Application: web}]
    web/all.yaml: [{ConfigMap: a}, {ConfigMap: b, annotations: {argocd.argoproj.io/sync-options: Prune=confirm}}]
- title: it is removed
  files:
    web/all.yaml: [{ConfigMap: a}]
  differences:
    - reason: "An object with `Prune=confirm` stays, unmanaged, as with `Prune=false`, because there is no command that confirms it. Its application is Ready."
      original: ["application web is not ready"]
      root: ["application web is ready"]
