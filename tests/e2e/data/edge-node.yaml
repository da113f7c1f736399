# A workload for a real edge node, and what the node's proxy, kube-proxy and CoreDNS may read.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: yurt-hub}
rules:
- {apiGroups: ["", discovery.k8s.io], resources: [configmaps, endpointslices], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: yurt-hub}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: yurt-hub}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:nodes"}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: kube-proxy, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: kube-proxy}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:node-proxier"}
subjects: [{kind: ServiceAccount, name: kube-proxy, namespace: kube-system}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: coredns, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: coredns}
rules:
- {apiGroups: ["", discovery.k8s.io], resources: [namespaces, services, endpointslices], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: coredns}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: coredns}
subjects: [{kind: ServiceAccount, name: coredns, namespace: kube-system}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: page}
data: {text: from-configmap}
---
apiVersion: v1
kind: Secret
metadata: {name: page}
stringData: {text: from-secret}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, clusterIP: 10.96.0.80, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: web-pods}
spec: {selector: {app: web}, clusterIP: None, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      tolerations: [{operator: Exists, effect: NoExecute}]
      containers:
      - name: web
        image: localhost/busybox:1
        command: [sh, -c, 'echo $(cat /page/text) $TEXT $KUBERNETES_SERVICE_HOST:$KUBERNETES_SERVICE_PORT >/www/index.html; exec httpd -f -h /www']
        env: [{name: TEXT, valueFrom: {secretKeyRef: {name: page, key: text}}}]
        ports: [{containerPort: 80, hostPort: 8080}]
        volumeMounts: [{name: page, mountPath: /page}]
      volumes: [{name: page, configMap: {name: page}}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: daemon}
spec:
  selector: {matchLabels: {app: daemon}}
  template:
    metadata: {labels: {app: daemon}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: daemon
        image: localhost/busybox:1
        command: [sh, -c, 'echo daemon >/www/index.html; exec httpd -f -h /www']
        ports: [{containerPort: 80, hostPort: 8081}]
