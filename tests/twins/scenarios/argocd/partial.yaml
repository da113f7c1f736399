- title: a manifest that sets one field of an existing object
  kubectl: [create deployment web --image=app:1]
  files:
    top/all.yaml: [{Application: web, spec: {syncPolicy: {syncOptions: [ServerSideApply=true, Validate=false]}}}]
    web/all.yaml: [{Deployment: web, spec: {replicas: 2, selector: null, template: null}}]
  differences:
    - gap: "A partial manifest of a built-in kind is refused, even with `ServerSideApply=true` and `Validate=false`."
      original: ["Deployment web {image:app:1,labels:{app:web},replicas:2}", "application web is ready"]
      root: ["Deployment web {image:app:1,labels:{app:web},replicas:1}", "application web is not ready"]
