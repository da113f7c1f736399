- title: objects with each mark
  kubectl: [create configmap existing --from-literal=v=local]
  files:
    top/all.yaml: [{Kustomization: web}]
    web/all.yaml:
      - {ConfigMap: unpruned, annotations: {kustomize.toolkit.fluxcd.io/prune: disabled}}
      - {ConfigMap: unpruned-by-label, labels: {kustomize.toolkit.fluxcd.io/prune: disabled}}
      - {ConfigMap: disabled}
      - {ConfigMap: ignored, annotations: {kustomize.toolkit.fluxcd.io/ssa: Ignore}}
      - {ConfigMap: once, annotations: {kustomize.toolkit.fluxcd.io/ssa: IfNotPresent}}
      - {ConfigMap: existing, annotations: {kustomize.toolkit.fluxcd.io/ssa: IfNotPresent}}
      - {ConfigMap: helm-keep, annotations: {helm.sh/resource-policy: keep}}
      - {ConfigMap: argocd-keep, annotations: {argocd.argoproj.io/sync-options: Prune=false}}
      - {ConfigMap: hook, annotations: {helm.sh/hook: pre-delete, argocd.argoproj.io/hook: Skip}}
- title: they are edited
  files:
    web/all.yaml:
      - {ConfigMap: disabled, data: {v: two}, annotations: {kustomize.toolkit.fluxcd.io/reconcile: disabled}}
      - {ConfigMap: once, data: {v: two}, labels: {new: label}, annotations: {kustomize.toolkit.fluxcd.io/ssa: IfNotPresent}}
  differences:
    - reason: "The marks of Helm and Argo CD against deletion keep an object too, because one rule decides every deletion."
      root: ["ConfigMap argocd-keep {data:{v:one}}", "ConfigMap helm-keep {data:{v:one}}"]
- title: they are removed
  files:
    web/all.yaml: [{ConfigMap: rest}]
  differences:
    - reason: "An object that got `reconcile: disabled` in Git stays when it is removed. Flux deletes it, because it never applied that mark."
      root: ["ConfigMap argocd-keep {data:{v:one}}", "ConfigMap helm-keep {data:{v:one}}", "ConfigMap disabled {data:{v:one}}"]
