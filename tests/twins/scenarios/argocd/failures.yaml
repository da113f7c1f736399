- title: all are fine
  files:
    top/all.yaml: [{Application: missing}, {Application: bad-file}, {Application: unknown-kind}, {Application: rest}]
    missing/all.yaml: [{ConfigMap: missing}]
    bad-file/all.yaml: [{ConfigMap: bad-file}]
    unknown-kind/all.yaml: [{ConfigMap: unknown-kind}, {ConfigMap: dropped}]
    rest/all.yaml: [{ConfigMap: rest}]
- title: a missing path, a bad file and an unknown kind
  files:
    missing/all.yaml: null
    bad-file/all.yaml: "apiVersion: v1\nmetadata: {}\nkind: [ConfigMap"
    unknown-kind/all.yaml: [{ConfigMap: unknown-kind, data: {v: two}}, {Custom: db}]
    rest/all.yaml: [{ConfigMap: rest, data: {v: two}}]
  differences:
    - reason: "If the cluster does not serve the kind of one object, the others are still applied, because they may be what installs it. Nothing is pruned."
      original: ["ConfigMap unknown-kind {data:{v:one}}"]
      root: ["ConfigMap unknown-kind {data:{v:two}}"]
