# What a shop runs: a Service whose only pod is on the node NODE, and needs a ConfigMap and a Secret.
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Namespace, metadata: {name: NODE}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: till, namespace: NODE}, data: {index.html: open}}
- {apiVersion: v1, kind: Secret, metadata: {name: till, namespace: NODE}, stringData: {PIN: "1234"}}
- apiVersion: v1
  kind: Service
  metadata: {name: till, namespace: NODE}
  spec: {selector: {app: till}, ipFamilyPolicy: PreferDualStack, ports: [{port: 80}]}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: till, namespace: NODE}
  spec:
    selector: {matchLabels: {app: till}}
    strategy: {type: Recreate}
    template:
      metadata: {labels: {app: till}}
      spec:
        nodeSelector: {kubernetes.io/hostname: NODE}
        terminationGracePeriodSeconds: 1
        containers:
        - name: till
          image: localhost/busybox:1
          command: [httpd, -f, -h, /www]
          envFrom: [{secretRef: {name: till}}]
          volumeMounts: [{name: page, mountPath: /www}]
        volumes: [{name: page, configMap: {name: till}}]
