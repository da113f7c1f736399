- title: a tenant that may write only ConfigMaps and Secrets
  files:
    top/all.yaml:
      - {ServiceAccount: tenant}
      - {Role: tenant}
      - {RoleBinding: tenant}
      - {Kustomization: allowed, spec: {serviceAccountName: tenant}}
      - {Kustomization: denied, spec: {serviceAccountName: tenant}}
    allowed/all.yaml: [{ConfigMap: a}, {ConfigMap: b}]
    denied/all.yaml: [{Deployment: web}]
- title: it prunes
  files:
    allowed/all.yaml: [{ConfigMap: a}]
