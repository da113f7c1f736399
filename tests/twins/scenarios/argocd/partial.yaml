- title: a manifest that sets one field of an existing object
  kubectl: [create deployment web --image=app:1]
  files:
    top/all.yaml: [{Application: web, spec: {syncPolicy: {syncOptions: [ServerSideApply=true, Validate=false]}}}]
    web/all.yaml: [{Deployment: web, spec: {replicas: 2, selector: null, template: null}}]
