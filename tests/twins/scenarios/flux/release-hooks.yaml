- title: an install with hooks
  files:
    top/all.yaml: [{Kustomization: web}]
    web/all.yaml: [{HelmRelease: a}]
    chart/Chart.yaml: [{Chart: web}]
    chart/templates/all.yaml:
      - {ConfigMap: step-main, data: {v: "x{{ .Values.v }}"}}
      - {Job: second, annotations: {helm.sh/hook: "pre-install,pre-upgrade", helm.sh/hook-weight: "2"}}
      - {Job: first, annotations: {helm.sh/hook: pre-install, helm.sh/hook-weight: "1"}}
      - {Job: after, annotations: {helm.sh/hook: post-upgrade}}
      - {Job: last, annotations: {helm.sh/hook: pre-delete}}
- title: an upgrade
  files:
    web/all.yaml: [{HelmRelease: a, spec: {values: {v: two}}}]
- title: an uninstall
  files:
    web/all.yaml: [{ConfigMap: rest}]
