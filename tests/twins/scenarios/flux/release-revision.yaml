- title: a release that follows each commit
  files:
    top/all.yaml: [{Kustomization: web}]
    web/all.yaml: [{HelmRelease: a, spec: {chart: {spec: {reconcileStrategy: Revision}}}}]
    chart/Chart.yaml: [{Chart: web}]
    chart/templates/all.yaml: [{ConfigMap: a}]
- title: the chart changes
  files:
    chart/templates/all.yaml: [{ConfigMap: a, data: {v: two}}]
