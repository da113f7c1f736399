- title: a Kustomization
  files:
    top/all.yaml: [{Kustomization: web}]
    web/all.yaml: [{ConfigMap: web}]
- title: the top directory gets a bad file, and the other changes
  files:
    top/bad.yaml: "kind: [ConfigMap"
    web/all.yaml: [{ConfigMap: web, data: {v: two}}]
  differences:
    - gap: "If the root's own directory cannot be built, all applications of its clusters keep what they run."
      original: ["ConfigMap web {data:{v:two}}", "application web is ready"]
      root: ["ConfigMap web {data:{v:one}}", "application web is not ready"]
