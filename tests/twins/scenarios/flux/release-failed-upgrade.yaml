- title: releases with and without remediation
  files:
    top/all.yaml: [{Kustomization: a}, {Kustomization: b}]
    a/all.yaml:
      - HelmRelease: a
        spec: {upgrade: {strategy: {name: RemediateOnFailure}, remediation: {retries: 1, remediateLastFailure: true, strategy: rollback}}}
    b/all.yaml: [{HelmRelease: b}]
    chart/Chart.yaml: [{Chart: web}]
    chart/templates/all.yaml: [{ConfigMap: "{{ .Release.Name }}"}]
- title: a hook of the upgrade fails
  files:
    chart/Chart.yaml: [{Chart: web, version: 2.0.0}]
    chart/templates/all.yaml:
      - {ConfigMap: "{{ .Release.Name }}", data: {v: two}}
      - {FailingJob: hook, metadata: {name: "{{ .Release.Name }}"}, annotations: {helm.sh/hook: post-upgrade}}
