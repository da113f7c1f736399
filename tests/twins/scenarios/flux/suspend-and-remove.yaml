- title: two Kustomizations
  files:
    top/all.yaml: [{Kustomization: web}, {Kustomization: rest}]
    web/all.yaml: [{ConfigMap: web}]
    rest/all.yaml: [{ConfigMap: rest}]
- title: one is suspended
  files:
    top/all.yaml: [{Kustomization: web, spec: {suspend: true}}, {Kustomization: rest}]
- title: it is removed
  files:
    top/all.yaml: [{Kustomization: rest}]
