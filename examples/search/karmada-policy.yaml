# Imports the member clusters of Karmada. Search must run against the Karmada API server. Apply this file there, and
# bind the ClusterRole to the user of search's kubeconfig.
# Karmada's token may do everything in a member, so search gets a read-only account instead.
# A member in Pull mode is imported only if its agent reports an endpoint and a Secret, and search can reach it.
apiVersion: policy.clusterpedia.io/v1alpha1
kind: ClusterImportPolicy
metadata:
  name: karmada
spec:
  # There is no selector, because deselecting a Cluster that loses its endpoint or Secret would delete its data.
  source:
    group: cluster.karmada.io
    resource: clusters
    versions: [v1alpha1]
  references:
    - key: admin
      group: ""
      resource: secrets
      namespaceTemplate: "{{ .source.spec.secretRef.namespace }}"
      nameTemplate: '{{ or .source.spec.secretRef.name (fail "the Cluster has no spec.secretRef") }}'
  nameTemplate: "karmada-{{ .source.metadata.name }}"
  creationCondition: |
    {{ if not .source.metadata.deletionTimestamp }}
      {{ range .source.status.conditions }}
        {{ if eq .type "Ready" }} {{ eq .status "True" }} {{ end }}
      {{ end }}
    {{ end }}
  # `or` and `if` treat an absent field like an empty one. `ne FIELD ""` would be true for it.
  adminKubeConfig: |
    {{- $spec := .source.spec }}
    {{- $data := .references.admin.data }}
    {{- if and $spec.proxyURL $spec.proxyHeader }}{{ fail "the Cluster's spec.proxyHeader is not supported" }}{{ end }}
    current-context: member
    contexts: [{name: member, context: {cluster: member, user: karmada}}]
    clusters:
      - name: member
        cluster:
          server: {{ or $spec.apiEndpoint (fail "the Cluster has no spec.apiEndpoint") | quote }}
          {{- if $spec.insecureSkipTLSVerification }}
          insecure-skip-tls-verify: true
          {{- else if $data.caBundle }}
          certificate-authority-data: {{ quote $data.caBundle }}
          {{- end }}
          {{- with $spec.proxyURL }}
          proxy-url: {{ quote . }}
          {{- end }}
    users:
      - name: karmada
        user:
          token: {{ or $data.token (fail "the Cluster's Secret has no token") | b64dec | quote }}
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
  name: tombolo-import-karmada
rules:
  - {apiGroups: [cluster.karmada.io], resources: [clusters], verbs: [list, watch]}
  - {apiGroups: [""], resources: [secrets], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: tombolo-import-karmada
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tombolo-import-karmada}
subjects:
  - {kind: ServiceAccount, namespace: clusterpedia-system, name: tombolo-search}
