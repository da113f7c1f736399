- title: Applications with and without selfHeal
  files:
    top/all.yaml: [{Application: healed}, {Application: drifts, spec: {syncPolicy: {automated: {selfHeal: false}}}}]
    healed/all.yaml: [{ConfigMap: a}, {ConfigMap: b}]
    drifts/all.yaml: [{ConfigMap: c}, {ConfigMap: d}]
- title: the objects drift
  kubectl: ['patch configmap a c -p {"data":{"v":"drift","extra":"field"}}', delete configmap b]
- title: a commit changes another object
  files:
    drifts/all.yaml: [{ConfigMap: c}, {ConfigMap: d, data: {v: two}}]
