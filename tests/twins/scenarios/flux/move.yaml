- title: two Kustomizations
  files:
    top/all.yaml: [{Kustomization: giver, spec: {dependsOn: [{name: receiver}]}}, {Kustomization: receiver}]
    giver/all.yaml: [{ConfigMap: giver}, {Deployment: web}]
    receiver/all.yaml: [{ConfigMap: receiver}]
- title: an object moves
  files:
    giver/all.yaml: [{ConfigMap: giver}]
    receiver/all.yaml: [{ConfigMap: receiver}, {Deployment: web, spec: {replicas: 2}}]
