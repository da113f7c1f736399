{{- range append (default list .Values.names) .Release.Name }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ . }}
{{- end }}
