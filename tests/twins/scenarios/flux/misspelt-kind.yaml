- title: two definitions
  files:
    top/all.yaml: [{Kustomization: web}, {Kustomization: rest}]
    web/all.yaml: [{ConfigMap: web}]
    rest/all.yaml: [{ConfigMap: rest}]
- title: the kind of one is misspelt, and its files change
  files:
    top/all.yaml: [{Kustomization: web, kind: Kustomisation}, {Kustomization: rest}]
    web/all.yaml: [{ConfigMap: web, data: {v: two}}, {ConfigMap: added}]
- title: the commit is reverted
  files:
    top/all.yaml: [{Kustomization: web}, {Kustomization: rest}]
    web/all.yaml: [{ConfigMap: web}]
