- title: each kind of rule
  files:
    top/all.yaml:
      - Application: a
        spec:
          syncPolicy: {syncOptions: [RespectIgnoreDifferences=true]}
          ignoreDifferences:
            - {group: apps, kind: Deployment, name: web, namespace: $NS, jsonPointers: [/spec/replicas]}
            - {kind: ConfigMap, name: jq, jqPathExpressions: [.data.v]}
            - {kind: ConfigMap, name: managed, managedFieldsManagers: [other]}
      - {Application: b, spec: {ignoreDifferences: [{kind: ConfigMap, jsonPointers: [/data/v]}]}}
    a/all.yaml: [{Deployment: web}, {ConfigMap: jq}, {ConfigMap: managed}]
    b/all.yaml: [{ConfigMap: b}]
- title: those fields drift
  kubectl: [scale deployment web --replicas=2, 'patch configmap jq managed b -p {"data":{"v":"drift"}} --field-manager=other']
- title: a commit changes other fields
  files:
    a/all.yaml: [{Deployment: web, labels: {new: label}}, {ConfigMap: jq, labels: {new: label}}, {ConfigMap: managed, labels: {new: label}}]
    b/all.yaml: [{ConfigMap: b, labels: {new: label}}]
  differences:
    - reason: "A path in `ignoreDifferences` is left alone even without `RespectIgnoreDifferences=true`, so that an unrelated edit does not undo what another controller has set."
      original: ["ConfigMap b {data:{v:one},labels:{new:label}}"]
      root: ["ConfigMap b {data:{v:drift},labels:{new:label}}"]
