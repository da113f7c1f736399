- title: Applications with and without pruning
  files:
    top/all.yaml:
      - {Application: pruned, spec: {destination: {name: null, server: "https://kubernetes.default.svc"}}}
      - {Application: kept, spec: {syncPolicy: {automated: {prune: false}}}}
      - {Application: forbidden, spec: {syncPolicy: {syncOptions: [Prune=false]}}}
    pruned/all.yaml:
      - {ConfigMap: a, data: {old: field}, labels: {old: label}}
      - {Deployment: web}
      - {ClusterRole: role}
      - {ConfigMap: no-prune, annotations: {argocd.argoproj.io/sync-options: Prune=false}}
      - {ConfigMap: no-delete, annotations: {argocd.argoproj.io/sync-options: Delete=false}}
      - {ConfigMap: helm-keep, annotations: {helm.sh/resource-policy: keep}}
    kept/all.yaml: [{ConfigMap: b}, {ConfigMap: c}]
    forbidden/all.yaml: [{ConfigMap: d}, {ConfigMap: e}]
- title: objects and fields are removed
  files:
    pruned/all.yaml: [{ConfigMap: a, data: {v: two}}]
    kept/all.yaml: [{ConfigMap: b, data: {v: two}}]
    forbidden/all.yaml: [{ConfigMap: d, data: {v: two}}]
  differences:
    - reason: "`Prune=false`, `Delete=false` and `helm.sh/resource-policy: keep` each keep an object from both pruning and the deletion of its Application, because one rule decides every deletion."
      root: ["ConfigMap helm-keep {data:{v:one}}", "ConfigMap no-delete {data:{v:one}}"]
