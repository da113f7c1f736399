# Imports the workload clusters of Cluster API. Apply it to the management cluster.
# The kubeconfig that Cluster API publishes is an administrator's, so search gets a read-only account instead.
apiVersion: policy.clusterpedia.io/v1alpha1
kind: ClusterImportPolicy
metadata:
  name: cluster-api
spec:
  source:
    group: cluster.x-k8s.io
    resource: clusters
    versions: [v1beta2, v1beta1]
  references:
    - key: admin
      group: ""
      resource: secrets
      namespaceTemplate: "{{ .source.metadata.namespace }}"
      nameTemplate: "{{ .source.metadata.name }}-kubeconfig"
  # A namespace has no dot, so two Clusters never get the same name.
  nameTemplate: "capi-{{ .source.metadata.namespace }}.{{ .source.metadata.name }}"
  creationCondition: |
    {{ if not .source.metadata.deletionTimestamp }}
      {{ range .source.status.conditions }}
        {{ if eq .type "ControlPlaneInitialized" }} {{ eq .status "True" }} {{ end }}
      {{ end }}
    {{ end }}
  adminKubeConfig: "{{ .references.admin.data.value }}"
  template: |
    spec:
      syncResources:
        - {group: apps, resources: [deployments, statefulsets, daemonsets, replicasets]}
        - {group: batch, resources: [jobs, cronjobs]}
        - {group: "", resources: [pods, services, nodes, namespaces]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: tombolo-import-cluster-api
rules:
  - {apiGroups: [cluster.x-k8s.io], resources: [clusters], verbs: [list, watch]}
  - {apiGroups: [""], resources: [secrets], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: tombolo-import-cluster-api
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tombolo-import-cluster-api}
subjects:
  - {kind: ServiceAccount, namespace: clusterpedia-system, name: tombolo-search}
