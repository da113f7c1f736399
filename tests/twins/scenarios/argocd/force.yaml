- title: StatefulSets
  files:
    top/all.yaml: [{Application: a, spec: {syncPolicy: {syncOptions: [Force=true]}}}, {Application: b}]
    a/all.yaml: [{StatefulSet: a}]
    b/all.yaml: [{StatefulSet: b}]
- title: an immutable field changes
  files:
    a/all.yaml: [{StatefulSet: a, spec: {serviceName: two}}]
    b/all.yaml: [{StatefulSet: b, spec: {serviceName: two}, annotations: {argocd.argoproj.io/sync-options: "Force=true,Replace=true"}}]
