- title: an Application
  files:
    top/all.yaml: [{Application: web}]
    web/all.yaml: [{ConfigMap: a}, {ConfigMap: b}]
- title: a hook fails
  files:
    web/all.yaml: [{ConfigMap: a, data: {v: two}}]
    web/hooks.yaml:
      - {FailingJob: migrate, annotations: {argocd.argoproj.io/hook: PreSync}}
      - {Job: on-failure, annotations: {argocd.argoproj.io/hook: SyncFail}}
      - {Job: post, annotations: {argocd.argoproj.io/hook: PostSync}}
- title: it is repaired
  files:
    web/hooks.yaml: [{Job: migrate, annotations: {argocd.argoproj.io/hook: PreSync}}]
