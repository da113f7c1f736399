- title: a selector leaves out the cluster that has no Secret
  files:
    top/all.yaml:
      - {ApplicationSet: web, spec: {generators: [{clusters: {selector: {matchExpressions: [{key: env, operator: NotIn, values: [production]}]}}}]}}
    web/all.yaml: [{ConfigMap: a}]
