- title: all are fine
  files:
    top/all.yaml: [{Kustomization: missing}, {Kustomization: bad-file}, {Kustomization: invalid}, {Kustomization: unknown-kind}, {Kustomization: rest}]
    missing/all.yaml: [{ConfigMap: missing}]
    bad-file/all.yaml: [{ConfigMap: bad-file}]
    invalid/all.yaml: [{ConfigMap: invalid}, {ConfigMap: dropped}]
    unknown-kind/all.yaml: [{ConfigMap: unknown-kind}, {ConfigMap: dropped-too}]
    rest/all.yaml: [{ConfigMap: rest}]
- title: a missing path, a bad file, an invalid object and an unknown kind
  files:
    missing/all.yaml: null
    bad-file/all.yaml: "kind: [ConfigMap"
    invalid/all.yaml: [{ConfigMap: invalid, data: {v: two}}, {Deployment: web, spec: {replicas: -1}}]
    unknown-kind/all.yaml: [{ConfigMap: unknown-kind, data: {v: two}}, {Custom: db}]
    rest/all.yaml: [{ConfigMap: rest, data: {v: two}}]
  differences:
    - reason: "If the cluster does not serve the kind of one object, the others are still applied, because they may be what installs it. Nothing is pruned."
      original: ["ConfigMap unknown-kind {data:{v:one}}"]
      root: ["ConfigMap unknown-kind {data:{v:two}}"]
- title: all are repaired
  files:
    missing/all.yaml: [{ConfigMap: missing, data: {v: three}}]
    bad-file/all.yaml: [{ConfigMap: bad-file, data: {v: three}}]
    invalid/all.yaml: [{ConfigMap: invalid, data: {v: three}}]
    unknown-kind/all.yaml: [{ConfigMap: unknown-kind, data: {v: three}}]
