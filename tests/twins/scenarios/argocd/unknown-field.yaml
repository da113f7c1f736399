- title: objects with an unknown field
  files:
    top/all.yaml: [{Application: a, spec: {syncPolicy: {syncOptions: [Validate=false]}}}, {Application: b}]
    a/all.yaml: [{ConfigMap: a, unknown: field}]
    b/all.yaml: [{ConfigMap: b, unknown: field}]
