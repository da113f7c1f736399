- title: two Kustomizations, of which one prunes
  files:
    top/all.yaml: [{Kustomization: pruned}, {Kustomization: kept, spec: {prune: false}}]
    pruned/all.yaml: [{ConfigMap: a, data: {old: field}, labels: {old: label}}, {ConfigMap: b}, {Deployment: web}, {ClusterRole: role}]
    kept/all.yaml: [{ConfigMap: c}, {ConfigMap: d}, {ConfigMap: e}]
- title: objects and fields are removed
  files:
    pruned/all.yaml: [{ConfigMap: a, data: {v: two}}, {ConfigMap: renamed}]
    kept/all.yaml: [{ConfigMap: c, data: {v: two}}, {ConfigMap: e}]
- title: pruning is turned on, and a directory is emptied
  files:
    top/all.yaml: [{Kustomization: pruned}, {Kustomization: kept}]
    pruned/all.yaml: ""
- title: the next removal is pruned
  files:
    kept/all.yaml: [{ConfigMap: c, data: {v: two}}]
