- title: a Kustomization
  files:
    top/all.yaml: [{Kustomization: web}]
    web/all.yaml: [{ConfigMap: web}]
- title: the top directory gets a bad file, and the other changes
  files:
    top/bad.yaml: "kind: [ConfigMap"
    web/all.yaml: [{ConfigMap: web, data: {v: two}}]
