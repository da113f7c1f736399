# Imports the virtual clusters of vcluster. Apply it to their host cluster.
# The kubeconfig that vcluster publishes is an administrator's, so search gets a read-only account instead.
apiVersion: policy.clusterpedia.io/v1alpha1
kind: ClusterImportPolicy
metadata:
  name: vcluster
spec:
  # The source is the control plane's Service. Its Secret may be recreated, exported to other namespaces, or left
  # behind when the virtual cluster is uninstalled.
  source:
    group: ""
    resource: services
    selectorTemplate: |
      {{ $labels := .source.metadata.labels }}
      {{ and (eq (get $labels "app") "vcluster") (eq (get $labels "release") .source.metadata.name) }}
  references:
    - key: admin
      group: ""
      resource: secrets
      namespaceTemplate: "{{ .source.metadata.namespace }}"
      nameTemplate: "vc-{{ .source.metadata.name }}"
  # A namespace has no dot, so two virtual clusters never get the same name.
  nameTemplate: "vcluster-{{ .source.metadata.namespace }}.{{ .source.metadata.name }}"
  creationCondition: "{{ not .source.metadata.deletionTimestamp }}"
  # Unless exportKubeConfig.server is set, the kubeconfig points at localhost. That is replaced by the Service, so search
  # must then run in the host cluster. The certificate is always valid for localhost, but not for the Service's full name.
  adminKubeConfig: |
    {{- $port := 443 }}
    {{- range .source.spec.ports }}{{ if eq (get . "name") "https" }}{{ $port = .port }}{{ end }}{{ end }}
    {{- $server := printf "https://%s.%s.svc:%v" .source.metadata.name .source.metadata.namespace $port }}
    {{- $kubeconfig := get .references.admin.data "config" | b64dec }}
    {{- regexReplaceAll `(?m)^( +)server: https://localhost(:\d+)?$` $kubeconfig
      (print "${1}server: " $server "\n${1}tls-server-name: localhost") }}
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
  name: tombolo-import-vcluster
rules:
  - {apiGroups: [""], resources: [services, secrets], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: tombolo-import-vcluster
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tombolo-import-vcluster}
subjects:
  - {kind: ServiceAccount, namespace: clusterpedia-system, name: tombolo-search}
