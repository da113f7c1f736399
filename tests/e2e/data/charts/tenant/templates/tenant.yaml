# The releases `read` and `write` reach into the namespace team-b.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .Release.Name }}
  namespace: {{ eq .Release.Name "write" | ternary "team-b" .Release.Namespace }}
  {{- if eq .Release.Name "read" }}
  annotations: {{ (lookup "v1" "Secret" "team-b" "db").data | toJson }}
  {{- end }}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
