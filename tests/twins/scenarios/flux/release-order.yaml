- title: a release depends on another
  files:
    top/all.yaml: [{Kustomization: web}]
    web/all.yaml: [{HelmRelease: a, spec: {dependsOn: [{name: b, namespace: $NS}]}}, {HelmRelease: b}]
    chart/Chart.yaml: [{Chart: web}]
    chart/templates/all.yaml: [{ConfigMap: "step-{{ .Release.Name }}", data: {v: "x{{ .Values.v }}"}}]
- title: one is suspended, and the values of both change
  files:
    web/all.yaml:
      - {HelmRelease: a, spec: {dependsOn: [{name: b}], values: {v: two}, suspend: true}}
      - {HelmRelease: b, spec: {values: {v: two}}}
