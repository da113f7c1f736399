- title: a parent with a child
  files:
    top/all.yaml: [{Kustomization: parent}]
    parent/all.yaml: [{ConfigMap: parent}, {Kustomization: child}]
    child/all.yaml: [{ConfigMap: child}]
- title: the parent is suspended
  files:
    top/all.yaml: [{Kustomization: parent, spec: {suspend: true}}]
- title: the files of both change, and so does the definition of the child
  files:
    parent/all.yaml: [{ConfigMap: parent, data: {v: two}}, {Kustomization: child, spec: {nameSuffix: -new}}]
    child/all.yaml: [{ConfigMap: child, data: {v: two}}]
- title: the parent is resumed
  files:
    top/all.yaml: [{Kustomization: parent}]
