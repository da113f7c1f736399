- title: an Application
  files:
    top/all.yaml: [{Application: web}]
    web/all.yaml: [{ConfigMap: web}]
- title: the top directory gets a bad file, and the other changes
  files:
    top/bad.yaml: "apiVersion: v1\nmetadata: {}\nkind: [ConfigMap"
    web/all.yaml: [{ConfigMap: web, data: {v: two}}]
