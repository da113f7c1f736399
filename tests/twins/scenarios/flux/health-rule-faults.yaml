- title: one rule has no kind, and another is invalid
  files:
    top/all.yaml:
      - {Kustomization: a, spec: {wait: true, healthCheckExprs: [{apiVersion: example.com/v1, kind: "", current: "true"}]}}
      - {Kustomization: b, spec: {wait: true, healthCheckExprs: [{apiVersion: example.com/v1, kind: Widget, current: "a +"}]}}
      - {Kustomization: c}
    a/all.yaml: [{ConfigMap: a}]
    b/all.yaml: [{ConfigMap: b}]
    c/all.yaml: [{ConfigMap: c}]
