- title: a tenant that may write only ConfigMaps and Secrets
  files:
    top/all.yaml: [{ServiceAccount: tenant}, {Role: tenant}, {RoleBinding: tenant}, {Kustomization: allowed}, {Kustomization: denied}]
    allowed/all.yaml: [{HelmRelease: a, spec: {serviceAccountName: tenant}}]
    denied/all.yaml: [{HelmRelease: b, spec: {serviceAccountName: tenant, chart: {spec: {chart: ./b}}}}]
    chart/Chart.yaml: [{Chart: a}]
    chart/templates/all.yaml: [{ConfigMap: a}]
    b/Chart.yaml: [{Chart: b}]
    b/templates/all.yaml: [{Deployment: web}]
