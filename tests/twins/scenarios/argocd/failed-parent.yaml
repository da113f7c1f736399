- title: a parent with a child
  files:
    top/all.yaml: [{Application: parent}]
    parent/all.yaml: [{Application: child}]
    child/all.yaml: [{ConfigMap: child}]
- title: the parent gets a bad file, and the files of the child change
  files:
    parent/bad.yaml: "apiVersion: v1\nmetadata: {}\nkind: [ConfigMap"
    child/all.yaml: [{ConfigMap: child, data: {v: two}}]
