- title: Applications
  files:
    top/all.yaml: [{Application: a, spec: {syncPolicy: {automated: {allowEmpty: true}}}}, {Application: b}]
    a/all.yaml: [{ConfigMap: a}]
    b/all.yaml: [{ConfigMap: b}]
- title: their directories are emptied
  files: {a/all.yaml: "", b/all.yaml: ""}
  differences:
    - gap: "An Application that has become empty without `allowEmpty` keeps its objects, but is Ready."
      original: ["application b is not ready"]
      root: ["application b is ready"]
