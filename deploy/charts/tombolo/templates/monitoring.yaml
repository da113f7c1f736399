{{- if .Values.monitoring.enabled }}
{{- $namespace := quote .Release.Namespace }}
{{- range list
  (dict "on" .Values.fleet.enabled "role" "hub" "app" "clusternet-hub" "namespace" "clusternet-system" "port" 8443)
  (dict "on" .Values.fleet.enabled "role" "scheduler" "app" "clusternet-scheduler" "namespace" "clusternet-system" "port" 10659)
  (dict "on" .Values.fleet.enabled "role" "controllers" "app" "clusternet-controller-manager" "namespace" "clusternet-system" "port" 10660)
  (dict "on" .Values.search.enabled "role" "search" "app" "tombolo-search" "namespace" "clusterpedia-system" "port" 8443)
  (dict "on" .Values.edge.enabled "role" "pools" "app" "tombolo-pools" "namespace" "kube-system" "port" 10271 "scheme" "http") }}
{{- if .on }}
---
apiVersion: v1
kind: Service
metadata:
  name: tombolo-{{ .role }}-metrics
  namespace: {{ .namespace }}
  labels: {app.kubernetes.io/part-of: tombolo, app.kubernetes.io/name: tombolo-{{ .role }}}
spec:
  clusterIP: None
  selector: {app: {{ .app }}}
  ports: [{name: {{ default "https" .scheme }}, port: {{ .port }}}]
{{- end }}
{{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: tombolo-metrics, namespace: {{ $namespace }}}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  name: tombolo-metrics
  namespace: {{ $namespace }}
  annotations: {kubernetes.io/service-account.name: tombolo-metrics}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: tombolo-metrics}
rules: [{nonResourceURLs: [/metrics], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: tombolo-metrics}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tombolo-metrics}
subjects: [{kind: ServiceAccount, name: tombolo-metrics, namespace: {{ $namespace }}}]
{{- if .Values.monitoring.operator }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: tombolo, namespace: {{ $namespace }}, labels: {{ toJson .Values.monitoring.labels }}}
spec:
  jobLabel: app.kubernetes.io/name
  selector: {matchLabels: {app.kubernetes.io/part-of: tombolo}}
  namespaceSelector: {matchNames: [clusternet-system, clusterpedia-system, kube-system]}
  endpoints:
    - port: http
    - port: https
      scheme: https
      # The label `namespace` is that of the reported object.
      honorLabels: true
      # The certificates are self-signed, so the token allows nothing else.
      tlsConfig: {insecureSkipVerify: true}
      authorization: {credentials: {name: tombolo-metrics, key: token}}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {name: tombolo, namespace: {{ $namespace }}, labels: {{ toJson .Values.monitoring.labels }}}
spec:
  groups:
    {{- range (.Files.Get "files/alerts.yaml" | fromYaml).groups }}
    {{- if or $.Values.fleet.enabled (ne .name "tombolo-fleet") }}
    - {{ toJson . }}
    {{- end }}
    {{- end }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: tombolo-dashboard, namespace: {{ $namespace }}, labels: {grafana_dashboard: "1"}}
data:
  tombolo.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
{{- end }}
