- title: a parent with a child
  files:
    top/all.yaml: [{Kustomization: parent}]
    parent/all.yaml: [{Kustomization: child}]
    child/all.yaml: [{ConfigMap: child}]
- title: the parent gets a bad file, and the files of the child change
  files:
    parent/bad.yaml: "kind: [ConfigMap"
    child/all.yaml: [{ConfigMap: child, data: {v: two}}]
- title: the parent is repaired
  files: {parent/bad.yaml: null}
