- title: StatefulSets
  files:
    top/all.yaml: [{Kustomization: forced, spec: {force: true}}, {Kustomization: marked}, {Kustomization: plain}, {Kustomization: job}]
    forced/all.yaml: [{StatefulSet: forced}]
    marked/all.yaml: [{StatefulSet: marked}]
    plain/all.yaml: [{StatefulSet: plain}, {ConfigMap: beside}]
    job/all.yaml: [{ConfigMap: immutable, immutable: true}]
- title: an immutable field changes
  files:
    forced/all.yaml: [{StatefulSet: forced, spec: {serviceName: two}}]
    marked/all.yaml: [{StatefulSet: marked, spec: {serviceName: two}, annotations: {kustomize.toolkit.fluxcd.io/force: enabled}}]
    plain/all.yaml: [{StatefulSet: plain, spec: {serviceName: two}}, {ConfigMap: beside, data: {v: two}}]
    job/all.yaml: [{ConfigMap: immutable, immutable: true, data: {v: two}}]
  differences:
    - reason: "An immutable ConfigMap is recreated without `force`, as in any application, because that loses nothing."
      original: ["ConfigMap immutable {data:{v:one}}", "application job is not ready"]
      root: ["ConfigMap immutable {data:{v:two}} recreated", "application job is ready"]
