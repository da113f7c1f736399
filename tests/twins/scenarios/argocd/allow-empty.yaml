- title: Applications
  files:
    top/all.yaml: [{Application: a, spec: {syncPolicy: {automated: {allowEmpty: true}}}}, {Application: b}]
    a/all.yaml: [{ConfigMap: a}]
    b/all.yaml: [{ConfigMap: b}]
- title: their directories are emptied
  files: {a/all.yaml: "", b/all.yaml: ""}
- title: the second allows that too
  files:
    top/all.yaml: [{Application: a, spec: &empty {syncPolicy: {automated: {allowEmpty: true}}}}, {Application: b, spec: *empty}]
