apiVersion: apps/v1
kind: Deployment
metadata: {name: store}
spec:
  selector: {matchLabels: {app: store}}
  template:
    metadata: {labels: {app: store}}
    spec:
      containers: [{name: store, image: store, args: [{{ .Values.greeting }}]}]
{{- range until (int .Values.pages) }}
---
# Helm writes objects of one kind concurrently.
apiVersion: v1
kind: ConfigMap
metadata: {name: page-{{ . }}, labels: {app: store}}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata: {name: store}
stringData: {password: example}
{{- if .Values.hook }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate
  annotations: {helm.sh/hook: pre-upgrade}
spec:
  template:
    spec:
      restartPolicy: Never
      containers: [{name: migrate, image: store}]
{{- end }}
{{- if .Values.voucher }}
---
apiVersion: store.example.com/v1
kind: Voucher
metadata: {name: welcome}
percent: 10
{{- end }}
