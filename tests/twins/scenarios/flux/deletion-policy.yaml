- title: each policy, with and without pruning
  files:
    top/all.yaml:
      - {Kustomization: a, spec: {deletionPolicy: MirrorPrune}}
      - {Kustomization: b, spec: {deletionPolicy: MirrorPrune, prune: false}}
      - {Kustomization: c, spec: {deletionPolicy: Delete, prune: false}}
      - {Kustomization: d, spec: {deletionPolicy: Orphan}}
      - {Kustomization: e, spec: {deletionPolicy: WaitForTermination}}
    top/rest.yaml: [{Kustomization: rest}]
    a/all.yaml: [{ConfigMap: mirror}]
    b/all.yaml: [{ConfigMap: mirror-unpruned}]
    c/all.yaml: [{ConfigMap: delete-unpruned}]
    d/all.yaml: [{ConfigMap: orphan}]
    e/all.yaml: [{ConfigMap: wait}]
    rest/all.yaml: [{ConfigMap: rest}]
- title: the Kustomizations are removed
  files: {top/all.yaml: null}
  differences:
    - reason: "With `prune: false`, objects stay whatever the `deletionPolicy`, because they are marked to be kept."
      root: ["ConfigMap delete-unpruned {data:{v:one}}"]
