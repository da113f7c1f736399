- title: only the named objects count
  files:
    top/all.yaml:
      - {Kustomization: a, spec: {healthChecks: [{apiVersion: apps/v1, kind: Deployment, name: good, namespace: $NS}]}}
      - {Kustomization: b, spec: {healthChecks: [{apiVersion: apps/v1, kind: Deployment, name: bad, namespace: $NS}]}}
      - {Kustomization: c}
      - {Kustomization: after-a, spec: {dependsOn: [{name: a}]}}
      - {Kustomization: after-b, spec: {dependsOn: [{name: b}]}}
      - {Kustomization: after-c, spec: {dependsOn: [{name: c}]}}
    a/all.yaml: [{Deployment: good}, {Broken: unnamed}]
    b/all.yaml: [{Broken: bad}]
    c/all.yaml: [{Broken: unchecked}]
    after-a/all.yaml: [{ConfigMap: after-a}]
    after-b/all.yaml: [{ConfigMap: after-b}]
    after-c/all.yaml: [{ConfigMap: after-c}]
  differences:
    - reason: "An application is Ready only when all its objects are available, so that a wave does not pass a broken workload. Its dependents wait as in Flux."
      original: ["application a is ready", "application c is ready"]
      root: ["application a is not ready", "application c is not ready"]
