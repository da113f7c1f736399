- title: an Application without pruning
  files:
    top/all.yaml: [{Application: web, spec: {syncPolicy: {automated: {prune: false}}}}]
    web/all.yaml: [{ConfigMap: a}, {ConfigMap: b}]
- title: an object is removed
  files:
    web/all.yaml: [{ConfigMap: a}]
- title: pruning is turned on
  files:
    top/all.yaml: [{Application: web}]
  differences:
    - reason: "Turning `prune` on deletes nothing that was removed before, because that has been unmanaged since, and somebody may rely on it."
      root: ["ConfigMap b {data:{v:one}}"]
