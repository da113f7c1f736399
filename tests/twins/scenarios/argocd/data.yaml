- title: objects with data
  files:
    top/all.yaml: [{Application: web}]
    web/all.yaml: [{ConfigMap: rest}, {Claim: data}, {Namespace: $NS-empty}, {CRD: db}]
- title: they are removed
  files:
    web/all.yaml: [{ConfigMap: rest}]
  differences:
    - reason: "A removed claim is retained for 7 days, so that a wrong commit can be reverted."
      root: ["PersistentVolumeClaim data"]
