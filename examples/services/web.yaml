# A web server that answers with its node's name, divided among the production clusters and exported from each.
# See docs/fleet/services.md.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: default}
spec:
  replicas: 2
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: busybox:1.37
          command: [sh, -c, "echo $NODE >/tmp/index.html && exec httpd -f -p 8080 -h /tmp"]
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          readinessProbe:
            httpGet: {path: /, port: 8080}
            periodSeconds: 2
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: default}
spec:
  selector: {app: web}
  ports:
    - {name: http, port: 80, targetPort: 8080}
---
apiVersion: multicluster.x-k8s.io/v1alpha1
kind: ServiceExport
metadata: {name: web, namespace: default}
---
apiVersion: apps.clusternet.io/v1alpha1
kind: Subscription
metadata: {name: web, namespace: default}
spec:
  schedulingStrategy: Dividing
  dividingScheduling: {type: Static}
  subscribers:
    - {clusterAffinity: {matchLabels: {env: prod}}, weight: 1}
  feeds:
    - {apiVersion: apps/v1, kind: Deployment, namespace: default, name: web}
    - {apiVersion: v1, kind: Service, namespace: default, name: web}
    - {apiVersion: multicluster.x-k8s.io/v1alpha1, kind: ServiceExport, namespace: default, name: web}
