- title: namespaces that are created, or missing
  files:
    top/all.yaml:
      - Application: a
        spec:
          destination: {namespace: $NS-a}
          syncPolicy: {syncOptions: [CreateNamespace=true], managedNamespaceMetadata: {labels: {own: label}, annotations: {own: annotation}}}
      - {Application: b, spec: {destination: {namespace: $NS-b}}}
    top/rest.yaml: [{Application: rest}]
    a/all.yaml: [{ConfigMap: a, namespace: null}]
    b/all.yaml: [{ConfigMap: b, namespace: null}]
    rest/all.yaml: [{ConfigMap: rest}]
- title: the Applications are removed
  files: {top/all.yaml: null}
