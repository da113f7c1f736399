- title: values from the cluster
  kubectl: [create secret generic own --from-literal=key=first]
  files:
    top/all.yaml: [{Kustomization: web}, {Kustomization: missing}]
    web/all.yaml:
      - {ConfigMap: values, data: {v: null, values.yaml: "a: delivered"}}
      - HelmRelease: a
        spec:
          valuesFrom:
            - {kind: ConfigMap, name: values}
            - {kind: Secret, name: own, valuesKey: key, targetPath: b}
            - {kind: Secret, name: absent, optional: true}
    missing/all.yaml: [{HelmRelease: b, spec: {valuesFrom: [{kind: Secret, name: absent}]}}]
    chart/Chart.yaml: [{Chart: web}]
    chart/templates/all.yaml: [{ConfigMap: "{{ .Release.Name }}", data: {v: "x{{ .Values.a }}-{{ .Values.b }}"}}]
- title: the Secret is rotated
  kubectl: ['patch secret own -p {"stringData":{"key":"second"}}']
