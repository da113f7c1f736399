- title: an install without hooks and waits
  files:
    top/all.yaml: [{Kustomization: web}]
    web/all.yaml:
      - HelmRelease: a
        spec: &spec
          install: &options {disableHooks: true, disableWait: true, disableWaitForJobs: true, disableSchemaValidation: true, timeout: 20s}
          upgrade: *options
          uninstall: {disableHooks: true, disableWait: true, timeout: 20s}
    chart/Chart.yaml: [{Chart: web}]
    chart/values.schema.json: '{"required": ["absent"]}'
    chart/templates/all.yaml:
      - {ConfigMap: main, data: {v: "x{{ .Values.v }}"}}
      - {Job: hook, annotations: {helm.sh/hook: "pre-install,pre-upgrade,pre-delete"}}
- title: an upgrade
  files:
    web/all.yaml: [{HelmRelease: a, spec: {<<: *spec, values: {v: two}}}]
- title: an uninstall
  files:
    web/all.yaml: [{ConfigMap: rest}]
