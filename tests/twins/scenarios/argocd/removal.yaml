- title: Applications with and without the finalizer
  files:
    top/all.yaml:
      - {Application: cascades}
      - {Application: orphans, metadata: {finalizers: null}}
      - {Application: unpruned, spec: {syncPolicy: {automated: {prune: false}}}}
      - {Application: undeleted, spec: {syncPolicy: {syncOptions: [Delete=false]}}}
    top/rest.yaml: [{Application: rest}]
    cascades/all.yaml:
      - {Deployment: web}
      - {CRD: db}
      - {ConfigMap: no-prune, annotations: {argocd.argoproj.io/sync-options: Prune=false}}
      - {ConfigMap: no-delete, annotations: {argocd.argoproj.io/sync-options: Delete=false}}
      - {ConfigMap: helm-keep, annotations: {helm.sh/resource-policy: keep}}
    orphans/all.yaml: [{ConfigMap: orphan}]
    unpruned/all.yaml: [{ConfigMap: unpruned}]
    undeleted/all.yaml: [{ConfigMap: undeleted}]
    rest/all.yaml: [{ConfigMap: rest}]
- title: they are removed
  files: {top/all.yaml: null}
  differences:
    - reason: "The objects of an Application without `prune` stay when it is removed, because they are marked to be kept."
      root: ["ConfigMap no-prune {data:{v:one}}", "ConfigMap unpruned {data:{v:one}}"]
