- title: tests pass, are filtered, fail, and are ignored
  files:
    top/all.yaml: [{Kustomization: passes}, {Kustomization: filtered}, {Kustomization: fails}, {Kustomization: ignored}]
    passes/all.yaml: [{HelmRelease: a, spec: {test: {enable: true, timeout: 25s}}}]
    filtered/all.yaml: [{HelmRelease: b, spec: {values: {check: 1}, test: {enable: true, filters: [{name: b-check, exclude: true}]}}}]
    fails/all.yaml: [{HelmRelease: c, spec: {values: {check: 1}, test: {enable: true}}}]
    ignored/all.yaml:
      - {HelmRelease: d, spec: {values: {check: 1}, test: {enable: true, ignoreFailures: true}}}
      - HelmRelease: e
        spec:
          values: {check: 1}
          test: {enable: true}
          install: {remediation: {ignoreTestFailures: true}}
          upgrade: {remediation: {ignoreTestFailures: true}}
    chart/Chart.yaml: [{Chart: web}]
    chart/templates/all.yaml: [{ConfigMap: "{{ .Release.Name }}"}, {Test: check}]
