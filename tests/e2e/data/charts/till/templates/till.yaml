apiVersion: v1
kind: Secret
metadata: {name: {{ .Release.Name }}-registry}
type: kubernetes.io/dockerconfigjson
stringData: {.dockerconfigjson: {{ .Values.login | quote }}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: {{ .Release.Name }}}
spec:
  selector: {matchLabels: {app: till}}
  template:
    metadata: {labels: {app: till}}
    spec:
      imagePullSecrets: [{name: {{ .Release.Name }}-registry}]
      containers: [{name: till, image: "{{ .Values.registry }}/till:{{ .Chart.Version }}"}]
