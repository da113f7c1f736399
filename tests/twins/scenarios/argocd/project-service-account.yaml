- title: a project that may write only ConfigMaps and Secrets
  files:
    top/all.yaml:
      - {ServiceAccount: tenant, annotations: &first {argocd.argoproj.io/sync-wave: "-1"}}
      - {Role: tenant, annotations: *first}
      - {RoleBinding: tenant, annotations: *first}
      - {AppProject: tenant, spec: {destinationServiceAccounts: [{server: "*", namespace: $NS, defaultServiceAccount: tenant}]}}
      - {Application: allowed, spec: {project: $NS-tenant}}
      - {Application: denied, spec: {project: $NS-tenant}}
    allowed/all.yaml: [{ConfigMap: a}]
    denied/all.yaml: [{Deployment: web}]
