- title: a chain
  files:
    top/all.yaml:
      - {Kustomization: c, spec: {dependsOn: [{name: b, namespace: $NS}]}}
      - {Kustomization: b, spec: {dependsOn: [{name: a}]}}
      - {Kustomization: a, spec: {wait: true}}
    a/all.yaml: [{ConfigMap: step-a}, {Deployment: web}]
    b/all.yaml: [{ConfigMap: step-b}]
    c/all.yaml: [{ConfigMap: step-c}]
- title: all change
  files:
    a/all.yaml: [{ConfigMap: step-a, data: {v: two}}, {Deployment: web}]
    b/all.yaml: [{ConfigMap: step-b, data: {v: two}}]
    c/all.yaml: [{ConfigMap: step-c, data: {v: two}}]
- title: the first does not get ready
  files:
    a/all.yaml: [{ConfigMap: step-a, data: {v: three}}, {Broken: web}]
    b/all.yaml: [{ConfigMap: step-b, data: {v: three}}]
    c/all.yaml: [{ConfigMap: step-c, data: {v: three}}]
- title: it is repaired
  files:
    a/all.yaml: [{ConfigMap: step-a, data: {v: three}}, {Deployment: web}]
