- title: a hook fails, and the install is retried once
  files:
    top/all.yaml: [{Kustomization: web}]
    web/all.yaml:
      - HelmRelease: a
        spec: {install: {strategy: {name: RemediateOnFailure}, remediation: {retries: 1, remediateLastFailure: true}}}
    chart/Chart.yaml: [{Chart: web}]
    chart/templates/all.yaml: [{ConfigMap: main}, {FailingJob: hook, annotations: {helm.sh/hook: post-install}}]
- title: the chart is repaired
  files:
    chart/Chart.yaml: [{Chart: web, version: 1.0.1}]
    chart/templates/all.yaml: [{ConfigMap: main}]
