- title: Applications
  files:
    top/all.yaml: [{Application: a, spec: {syncPolicy: {automated: {allowEmpty: true}}}}, {Application: b}]
    a/all.yaml: [{ConfigMap: a}]
    b/all.yaml: [{ConfigMap: b}]
- title: their directories are emptied
  files: {a/all.yaml: "", b/all.yaml: ""}
  differences:
    - reason: "What a commit removes stays while another application that it changes fails, because that may be its replacement."
      root: ["ConfigMap a {data:{v:one}}"]
- title: the second allows that too
  files:
    top/all.yaml: [{Application: a, spec: &empty {syncPolicy: {automated: {allowEmpty: true}}}}, {Application: b, spec: *empty}]
