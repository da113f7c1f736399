- title: Applications that are synced by hand
  files:
    top/all.yaml: [{Application: a, spec: {syncPolicy: null}}, {Application: b, spec: {syncPolicy: {automated: {enabled: false}}}}]
    a/all.yaml: [{ConfigMap: a}]
    b/all.yaml: [{ConfigMap: b}]
- {title: one is synced, sync: a}
- title: its file changes
  files:
    a/all.yaml: [{ConfigMap: a, data: {v: two}}]
- {title: it is synced again, sync: a}
