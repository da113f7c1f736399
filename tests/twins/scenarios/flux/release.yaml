- title: releases in their own and in a new namespace
  files:
    top/all.yaml: [{Kustomization: web}]
    web/all.yaml:
      - {HelmRelease: a, spec: {values: {v: one}, commonMetadata: {labels: {common: label}, annotations: {common: annotation}}}}
      - HelmRelease: b
        spec: {releaseName: named, targetNamespace: $NS-new, storageNamespace: $NS, install: {createNamespace: true}, values: {v: one}}
    chart/Chart.yaml: [{Chart: web}]
    chart/templates/all.yaml: [{ConfigMap: "{{ .Release.Name }}", namespace: null, data: {v: "x{{ .Values.v }}"}}]
- title: values change, and the chart changes without a new version
  files:
    web/all.yaml:
      - {HelmRelease: a, spec: {values: {v: two}}}
      - HelmRelease: b
        spec: {releaseName: named, targetNamespace: $NS-new, storageNamespace: $NS, install: {createNamespace: true}, values: {v: one}}
    chart/templates/more.yaml: [{ConfigMap: "{{ .Release.Name }}-more", namespace: null}]
- title: the version changes
  files:
    chart/Chart.yaml: [{Chart: web, version: 1.1.0}]
- title: the releases are removed
  files:
    web/all.yaml: [{ConfigMap: rest}]
