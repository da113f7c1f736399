- title: an Application
  files:
    top/all.yaml: [{Application: web}, {Application: lost, spec: {destination: {name: unknown}}}]
    web/all.yaml: [{ConfigMap: a}]
    lost/all.yaml: [{ConfigMap: lost}]
- title: it moves to another cluster
  files:
    top/all.yaml: [{Application: web, spec: {destination: {name: member-2}}}]
