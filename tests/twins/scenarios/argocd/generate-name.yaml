- title: two hooks with one generateName
  files:
    top/a.yaml: [{Application: a}]
    a/all.yaml:
      - {ConfigMap: a}
      - {Job: before, metadata: &name {name: null, generateName: job-}, annotations: {argocd.argoproj.io/hook: PreSync}}
      - {Job: after, metadata: *name, annotations: {argocd.argoproj.io/hook: PostSync}}
- title: another Application has it too
  files:
    top/b.yaml: [{Application: b}]
    b/all.yaml: [{ConfigMap: b}, {Job: other, metadata: *name, annotations: {argocd.argoproj.io/hook: PreSync}}]
