- title: Applications outside the namespace of Argo CD
  files:
    top/all.yaml:
      - {AppProject: open, spec: {sourceNamespaces: [$NS]}}
      - {AppProject: closed}
      - {Application: a, namespace: $NS, spec: {project: $NS-open}}
      - {Application: b, namespace: $NS, spec: {project: $NS-closed}}
    a/all.yaml: [{ConfigMap: a}]
    b/all.yaml: [{ConfigMap: b}]
