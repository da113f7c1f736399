- title: a directory is missing for one cluster
  files:
    top/all.yaml: [{ApplicationSet: web, spec: {template: {spec: {source: {path: "web/{{name}}"}}}}}]
    web/in-cluster/all.yaml: [{ConfigMap: a}]
- title: it is added
  files:
    web/member-2/all.yaml: [{ConfigMap: b}]
- title: one gets a bad file, and the other changes
  files:
    web/in-cluster/all.yaml: "apiVersion: v1\nmetadata: {}\nkind: [ConfigMap"
    web/member-2/all.yaml: [{ConfigMap: b, data: {v: two}}]
