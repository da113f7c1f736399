- title: a chart with hooks
  files:
    top/all.yaml: [{Application: web}]
    web/Chart.yaml: [{Chart: web}]
    web/templates/hooks.yaml:
      - {Job: second, annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-weight: "2"}}
      - {Job: first, annotations: {helm.sh/hook: pre-install, helm.sh/hook-weight: "1"}}
      - {Job: after, annotations: {helm.sh/hook: "post-install,post-upgrade"}}
      - {Job: rollback, annotations: {helm.sh/hook: pre-rollback}}
      - {Test: check}
    web/templates/all.yaml: [{ConfigMap: step-main}]
- title: an object changes
  files:
    web/templates/all.yaml: [{ConfigMap: step-main, data: {v: two}}]
