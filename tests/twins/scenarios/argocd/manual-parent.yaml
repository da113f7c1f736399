- title: a parent that is synced by hand
  files:
    top/all.yaml: [{Application: parent, spec: {syncPolicy: null}}]
    parent/all.yaml: [{Application: child, spec: {syncPolicy: {retry: null}}}]
    child/all.yaml: [{ConfigMap: child}]
    other/all.yaml: [{ConfigMap: child, data: {v: other}}]
  differences:
    - reason: "An Application that its parent has yet to sync is listed as suspended, so that the dry run and `status` show it."
      root: ["application child is not ready"]
- {title: it is synced, sync: parent}
- title: the files of the child change
  files:
    child/all.yaml: [{ConfigMap: child, data: {v: two}}]
- title: the definition of the child changes
  files:
    parent/all.yaml: [{Application: child, spec: {source: {path: other}, syncPolicy: {retry: null}}}]
- title: its files change meanwhile
  files:
    child/all.yaml: [{ConfigMap: child, data: {v: three}}]
- {title: the parent is synced again, sync: parent}
