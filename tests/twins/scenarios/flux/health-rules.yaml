- title: a custom object is in progress
  files:
    top/all.yaml:
      - {Kustomization: crds}
      - Kustomization: web
        spec:
          wait: true
          dependsOn: [{name: crds}]
          healthCheckExprs:
            - {apiVersion: $NS.example.com/v1, kind: Xdb, inProgress: state == 'new', failed: state == 'bad', current: state == 'good'}
      - {Kustomization: after, spec: {dependsOn: [{name: web}]}}
    crds/all.yaml: [{CRD: db}]
    web/all.yaml: [{Custom: db, state: new}]
    after/all.yaml: [{ConfigMap: after}]
- title: it is current
  files:
    web/all.yaml: [{Custom: db, state: good}]
- title: it fails
  files:
    web/all.yaml: [{Custom: db, state: bad}]
    after/all.yaml: [{ConfigMap: after, data: {v: two}}]
