- title: each policy
  files:
    top/all.yaml: [{Kustomization: web}]
    web/all.yaml:
      - {HelmRelease: a, spec: {install: {crds: Create, replace: true}, upgrade: {crds: CreateReplace, force: true}}}
      - {HelmRelease: b, spec: {chart: {spec: {chart: ./b}}}}
      - {HelmRelease: c, spec: {chart: {spec: {chart: ./c}}, install: {crds: Skip}}}
      - {HelmRelease: d, spec: {chart: {spec: {chart: ./d}}, install: {skipCRDs: true}}}
    chart/Chart.yaml: [{Chart: a}]
    chart/crds/all.yaml: [{CRD: replaced}]
    b/Chart.yaml: [{Chart: b}]
    b/crds/all.yaml: [{CRD: created}]
    c/Chart.yaml: [{Chart: c}]
    c/crds/all.yaml: [{CRD: skipped}]
    d/Chart.yaml: [{Chart: d}]
    d/crds/all.yaml: [{CRD: deprecated}]
- title: the CRDs change
  files:
    chart/Chart.yaml: [{Chart: a, version: 2.0.0}]
    chart/crds/all.yaml: [{CRD: replaced, labels: {new: label}}]
    b/Chart.yaml: [{Chart: b, version: 2.0.0}]
    b/crds/all.yaml: [{CRD: created, labels: {new: label}}, {CRD: added}]
  differences:
    - reason: "With the CRD policy `Create`, a CRD that exists is not changed, as Flux documents it. Its controller applies the new one."
      original: ["CustomResourceDefinition createds.$NS.example.com {labels:{new:label}}"]
      root: ["CustomResourceDefinition createds.$NS.example.com"]
