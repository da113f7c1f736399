apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
stringData:
  TOKEN: {{ required "token is required" .Values.token | quote }}
