# Imports the managed clusters of Open Cluster Management. Apply it to that hub.
# The hub has no credential for a managed cluster. Enable the managed-serviceaccount add-on, and apply these objects
# in the namespace of each cluster to import. The add-on then publishes a read-only token, and rotates it.
#
#   apiVersion: authentication.open-cluster-management.io/v1beta1
#   kind: ManagedServiceAccount
#   metadata: {name: tombolo-search}
#   spec: {rotation: {}}
#   ---
#   apiVersion: work.open-cluster-management.io/v1
#   kind: ManifestWork
#   metadata: {name: tombolo-search}
#   spec:
#     workload:
#       manifests:
#         - apiVersion: rbac.authorization.k8s.io/v1
#           kind: ClusterRole
#           metadata: {name: tombolo-search-ocm}
#           rules:
#             - {apiGroups: [apps], resources: [deployments, statefulsets, daemonsets, replicasets], verbs: [get, list, watch]}
#             - {apiGroups: [batch], resources: [jobs, cronjobs], verbs: [get, list, watch]}
#             - {apiGroups: [""], resources: [pods, services, nodes, namespaces], verbs: [get, list, watch]}
#             - {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], verbs: [get, list, watch]}
#             - {apiGroups: [apiregistration.k8s.io], resources: [apiservices], verbs: [get, list, watch]}
#         - apiVersion: rbac.authorization.k8s.io/v1
#           kind: ClusterRoleBinding
#           metadata: {name: tombolo-search-ocm}
#           roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tombolo-search-ocm}
#           subjects: [{kind: ServiceAccount, namespace: open-cluster-management-agent-addon, name: tombolo-search}]
apiVersion: policy.clusterpedia.io/v1alpha1
kind: ClusterImportPolicy
metadata:
  name: ocm
spec:
  source:
    group: cluster.open-cluster-management.io
    resource: managedclusters
    versions: [v1]
  references:
    - key: account
      group: ""
      resource: secrets
      namespaceTemplate: "{{ .source.metadata.name }}"
      nameTemplate: tombolo-search
  nameTemplate: "ocm-{{ .source.metadata.name }}"
  creationCondition: |
    {{ if and .source.spec.hubAcceptsClient (not .source.metadata.deletionTimestamp) }}
      {{ range .source.status.conditions }}
        {{ if eq .type "ManagedClusterConditionAvailable" }} {{ eq .status "True" }} {{ end }}
      {{ end }}
    {{ end }}
  # Without a caBundle, a kubeconfig verifies the server with the system's CAs, while `apiserver` would not verify it.
  template: |
    {{- $endpoints := or .source.spec.managedClusterClientConfigs (fail "the ManagedCluster has no spec.managedClusterClientConfigs") }}
    {{- $endpoint := first $endpoints }}
    {{- $token := or .references.account.data.token (fail "the Secret tombolo-search has no token") | b64dec }}
    {{- $cluster := dict "server" $endpoint.url "certificate-authority-data" (coalesce $endpoint.caBundle) }}
    spec:
      kubeconfig: {{ dict "apiVersion" "v1" "kind" "Config" "current-context" "ocm"
        "contexts" (list (dict "name" "ocm" "context" (dict "cluster" "ocm" "user" "ocm")))
        "clusters" (list (dict "name" "ocm" "cluster" $cluster))
        "users" (list (dict "name" "ocm" "user" (dict "token" $token))) | toJson | b64enc | quote }}
      syncResources:
        - {group: apps, resources: [deployments, statefulsets, daemonsets, replicasets]}
        - {group: batch, resources: [jobs, cronjobs]}
        - {group: "", resources: [pods, services, nodes, namespaces]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: tombolo-import-ocm
rules:
  - {apiGroups: [cluster.open-cluster-management.io], resources: [managedclusters], verbs: [list, watch]}
  - {apiGroups: [""], resources: [secrets], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: tombolo-import-ocm
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tombolo-import-ocm}
subjects:
  - {kind: ServiceAccount, namespace: clusterpedia-system, name: tombolo-search}
