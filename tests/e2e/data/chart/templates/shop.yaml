apiVersion: v1
kind: ConfigMap
metadata: {name: shop}
data:
  greeting: {{ .Values.greeting }}
  cluster: {{ (lookup "v1" "Namespace" "" "kube-system").metadata.uid | quote }}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  type: NodePort
  selector: {app: shop}
  ports: [{port: 80}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: {{ .Values.replicas }}
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      containers: [{name: shop, image: shop, args: [{{ .Values.greeting }}]}]
---
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
spec:
  template:
    spec:
      restartPolicy: Never
      containers: [{name: migrate, image: shop}]
{{- if .Values.coupon }}
---
apiVersion: shop.example.com/v1
kind: Coupon
metadata: {name: welcome}
{{- end }}
