# Imports the members of a Clusternet hub, and reaches each directly with the credential that its agent published.
# A Tombolo hub does not need it: its members are imported automatically and read through their tunnels.
apiVersion: policy.clusterpedia.io/v1alpha1
kind: ClusterImportPolicy
metadata:
  name: clusternet
spec:
  source:
    group: clusters.clusternet.io
    resource: managedclusters
  references:
    - key: deployer
      group: ""
      resource: secrets
      namespaceTemplate: "{{ .source.metadata.namespace }}"
      nameTemplate: child-cluster-deployer
  nameTemplate: "clusternet-{{ .source.metadata.name }}"
  # The member writes these values, so each is quoted.
  template: |
    {{- $data := .references.deployer.data }}
    spec:
      apiserver: {{ get $data "apiserver-advertise-url" | b64dec | quote }}
      tokenData: {{ get $data "token" | quote }}
      caData: {{ get $data "ca.crt" | quote }}
      syncResources:
        - group: apps
          resources: [deployments, statefulsets, daemonsets, replicasets]
        - group: ""
          resources: [pods, services, nodes, namespaces]
  creationCondition: |
    {{ $data := .references.deployer.data }}
    {{ if and .source.status.readyz (get $data "apiserver-advertise-url") (get $data "ca.crt") }} true {{ end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: tombolo-import-clusternet
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: tombolo-import-clusternet
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tombolo-import-clusternet}
subjects:
  - {kind: ServiceAccount, namespace: clusterpedia-system, name: tombolo-search}
