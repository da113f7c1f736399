- title: what Argo CD ignores
  files:
    top/all.yaml:
      - {Application: option, spec: {syncPolicy: {syncOptions: [allowEmpty=true, createNamespace=true, Unknown]}}}
      - {Application: field, spec: {syncPolicy: {automated: {selfheal: true}}, unknown: field}}
      - {Application: twice}
      - {Application: foreign}
    option/all.yaml: [{ConfigMap: option}]
    field/all.yaml: [{ConfigMap: field}]
    twice/all.yaml: "{apiVersion: v1, kind: ConfigMap, metadata: {name: twice}, data: {v: first, v: last}}"
    foreign/all.yaml: [{ConfigMap: foreign}]
    foreign/values.yaml: "replicas: 1"
