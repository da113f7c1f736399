# Imports the clusters that Argo CD deploys to, from its cluster Secrets. Apply it to the cluster that runs Argo CD.
# Argo CD's credential is normally an administrator's, so search gets a read-only account instead.
# If a Secret lists `namespaces`, its credential may be unable to create an account. Search then reads only those
# namespaces, and the PediaCluster holds a copy of Argo CD's credential.
apiVersion: policy.clusterpedia.io/v1alpha1
kind: ClusterImportPolicy
metadata:
  name: argocd
spec:
  # Change "argocd" if Argo CD runs in another namespace. The in-cluster entry is skipped: it uses the token of Argo CD's pods.
  source:
    group: ""
    resource: secrets
    selectorTemplate: |
      {{ and (eq .source.metadata.namespace "argocd")
        (eq (get .source.metadata.labels "argocd.argoproj.io/secret-type") "cluster")
        (ne (get .source.data "server" | b64dec | trimSuffix "/") "https://kubernetes.default.svc") }}
  # A cluster's name in Argo CD is free text, need not be unique, and can be changed. The Secret's name is stable.
  nameTemplate: "argocd-{{ .source.metadata.name }}"
  creationCondition: "{{ not .source.metadata.deletionTimestamp }}"
  # This renders nothing for a Secret with `namespaces`, so that the credential in `template` is used.
  adminKubeConfig: |
    {{- $data := .source.data }}
    {{- $config := get $data "config" | b64dec | default "{}" | mustFromJson }}
    {{- $tls := $config.tlsClientConfig }}
    {{- if or $config.execProviderConfig $config.awsAuthConfig }}
      {{- fail "execProviderConfig and awsAuthConfig are not supported; write a PediaCluster for this cluster" }}
    {{- else if not (and $data.server (or $config.bearerToken (and $tls.certData $tls.keyData))) }}
      {{- fail "the Secret needs a server, and a bearerToken or a client certificate" }}
    {{- else if not (get $data "namespaces" | b64dec | nospace | splitList "," | compact) }}
      {{- $cluster := dict "server" (b64dec $data.server) "proxy-url" (coalesce $config.proxyUrl)
        "certificate-authority-data" (coalesce $tls.caData) "tls-server-name" (coalesce $tls.serverName)
        "insecure-skip-tls-verify" $tls.insecure }}
      {{- $user := dict "token" (coalesce $config.bearerToken)
        "client-certificate-data" (coalesce $tls.certData) "client-key-data" (coalesce $tls.keyData) }}
      {{- dict "apiVersion" "v1" "kind" "Config" "current-context" "argocd"
        "contexts" (list (dict "name" "argocd" "context" (dict "cluster" "argocd" "user" "argocd")))
        "clusters" (list (dict "name" "argocd" "cluster" $cluster))
        "users" (list (dict "name" "argocd" "user" $user)) | toJson }}
    {{- end }}
  template: |
    {{- $data := .source.data }}
    {{- $namespaces := get $data "namespaces" | b64dec | nospace | splitList "," | compact }}
    metadata:
      annotations:
        kubernetes.io/description: {{ get $data "name" | b64dec | printf "Argo CD cluster %s" | toJson }}
    spec:
      syncResources:
        - {group: apps, resources: [deployments, statefulsets, daemonsets, replicasets], includeNamespaces: {{ toJson $namespaces }}}
        - {group: batch, resources: [jobs, cronjobs], includeNamespaces: {{ toJson $namespaces }}}
        - {group: "", resources: [pods, services], includeNamespaces: {{ toJson $namespaces }}}
    {{- if not $namespaces }}
        - {group: "", resources: [nodes, namespaces]}
    {{- else }}
      {{- $config := get $data "config" | b64dec | default "{}" | mustFromJson }}
      {{- $tls := $config.tlsClientConfig }}
      {{- $cluster := dict "server" (get $data "server" | b64dec) "proxy-url" (coalesce $config.proxyUrl)
        "certificate-authority-data" (coalesce $tls.caData) "tls-server-name" (coalesce $tls.serverName)
        "insecure-skip-tls-verify" $tls.insecure }}
      {{- $user := dict "token" (coalesce $config.bearerToken)
        "client-certificate-data" (coalesce $tls.certData) "client-key-data" (coalesce $tls.keyData) }}
      kubeconfig: {{ dict "apiVersion" "v1" "kind" "Config" "current-context" "argocd"
        "contexts" (list (dict "name" "argocd" "context" (dict "cluster" "argocd" "user" "argocd")))
        "clusters" (list (dict "name" "argocd" "cluster" $cluster))
        "users" (list (dict "name" "argocd" "user" $user)) | toJson | b64enc | quote }}
    {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: tombolo-import-argocd
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: tombolo-import-argocd
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tombolo-import-argocd}
subjects:
  - {kind: ServiceAccount, namespace: clusterpedia-system, name: tombolo-search}
