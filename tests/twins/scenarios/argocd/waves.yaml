- title: a wave does not get healthy
  files:
    top/all.yaml: [{Application: web}]
    web/all.yaml: [{Broken: web, annotations: {argocd.argoproj.io/sync-wave: "-1"}}, {ConfigMap: late}]
