- title: objects with an unknown field
  files:
    top/all.yaml: [{Application: a, spec: {syncPolicy: {syncOptions: [Validate=false]}}}, {Application: b}]
    a/all.yaml: [{ConfigMap: a, unknown: field}]
    b/all.yaml: [{ConfigMap: b, unknown: field}]
  differences:
    - gap: "An object with an unknown field is refused. Argo CD lets the API server drop the field."
      original: ["ConfigMap a {data:{v:one}}", "ConfigMap b {data:{v:one}}", "application a is ready", "application b is ready"]
      root: ["application a is not ready", "application b is not ready"]
