- title: a Deployment
  files:
    top/all.yaml: [{Application: web, spec: {syncPolicy: {syncOptions: [PrunePropagationPolicy=orphan]}}}]
    web/all.yaml: [{ConfigMap: rest}, {ConfigMap: old}, {Deployment: web}]
  differences:
    - reason: "`PrunePropagationPolicy=orphan` holds the Application, because dependents are always deleted with their owner."
      original: ["ConfigMap old {data:{v:one}}", "ConfigMap rest {data:{v:one}}", "Deployment web {image:app:1,replicas:1}", "application web is ready"]
      root: ["application web is not ready"]
- title: it is removed
  files:
    web/all.yaml: [{ConfigMap: rest}]
  differences:
    - original: ["ConfigMap rest {data:{v:one}}", "ReplicaSet web {image:app:1,labels:{app:web,pod-template-hash:6bfbdddc49},replicas:1}", "application web is ready"]
      root: ["application web is not ready"]
