- title: what projects allow and deny
  files:
    top/projects.yaml:
      - {AppProject: repos, spec: {sourceRepos: ["https://example.com/*"]}}
      - {AppProject: places, spec: {destinations: [{name: in-cluster, namespace: $NS}, {server: "*", namespace: other}]}}
      - AppProject: kinds
        spec:
          clusterResourceWhitelist: [{group: "*", kind: ClusterRole, name: "*"}]
          clusterResourceBlacklist: [{group: "*", kind: ClusterRole, name: "*-denied"}]
          namespaceResourceWhitelist: [{group: "", kind: "*"}]
          namespaceResourceBlacklist: [{group: "", kind: Secret}]
    top/all.yaml:
      - {Application: repo, spec: {project: $NS-repos}}
      - {Application: here, spec: {project: $NS-places}}
      - {Application: there, spec: {project: $NS-places, destination: {name: member-2}}}
      - {Application: kinds, spec: {project: $NS-kinds}}
      - {Application: role, spec: {project: $NS-kinds}}
      - {Application: secret, spec: {project: $NS-kinds}}
      - {Application: workload, spec: {project: $NS-kinds}}
      - {Application: none, spec: {project: $NS-missing}}
    repo/all.yaml: [{ConfigMap: repo}]
    here/all.yaml: [{ConfigMap: here}]
    there/all.yaml: [{ConfigMap: there}]
    kinds/all.yaml: [{ConfigMap: kinds}, {ClusterRole: allowed}]
    role/all.yaml: [{ClusterRole: denied}]
    secret/all.yaml: [{Secret: secret}, {ConfigMap: beside}]
    workload/all.yaml: [{Deployment: web}]
    none/all.yaml: [{ConfigMap: none}]
