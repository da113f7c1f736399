- title: each mode, and patches
  files:
    top/all.yaml: [{Kustomization: web}]
    web/all.yaml:
      - {HelmRelease: a, spec: {driftDetection: {mode: enabled, ignore: [{paths: [/data/free]}]}}}
      - {HelmRelease: b, spec: {driftDetection: {mode: warn}}}
      - HelmRelease: c
        spec:
          postRenderers:
            - kustomize: {patches: [{target: {kind: ConfigMap}, patch: '[{"op": "add", "path": "/data/patched", "value": "field"}]'}]}
    chart/Chart.yaml: [{Chart: web}]
    chart/templates/all.yaml: [{ConfigMap: "{{ .Release.Name }}", data: {free: one}}]
- title: the objects drift
  kubectl: ['patch configmap a b c -p {"data":{"v":"drift","free":"drift"}}']
