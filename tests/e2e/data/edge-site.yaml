# What runs on each node of a real edge site. PROGRAMS is the folder with flanneld, kube-proxy and coredns.
apiVersion: v1
kind: List
items:
# For the upgrade of the static pod, which no YurtStaticSet describes.
- apiVersion: rbac.authorization.k8s.io/v1
  kind: Role
  metadata: {name: manifests}
  rules: [{apiGroups: [""], resources: [configmaps], resourceNames: [yurt-static-set-fixed], verbs: [get]}]
- apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  metadata: {name: manifests}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: manifests}
  subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:nodes"}]

- {apiVersion: v1, kind: ServiceAccount, metadata: {name: kube-proxy, namespace: kube-system}}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  metadata: {name: kube-proxy}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:node-proxier"}
  subjects: [{kind: ServiceAccount, name: kube-proxy, namespace: kube-system}]
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: kube-proxy, namespace: kube-system}
  spec:
    selector: {matchLabels: {app: kube-proxy}}
    template:
      metadata: {labels: {app: kube-proxy}}
      spec:
        serviceAccountName: kube-proxy
        hostNetwork: true
        tolerations: [{operator: Exists}]
        containers:
        - name: kube-proxy
          image: localhost/host:1
          # The zeros leave the machine's settings alone.
          command: [/programs/kube-proxy, --hostname-override=$(NODE), --cluster-cidr=10.244.0.0/16, --iptables-localhost-nodeports=false,
            --oom-score-adj=0, --conntrack-max-per-core=0, --conntrack-tcp-timeout-established=0, --conntrack-tcp-timeout-close-wait=0]
          env: [&node {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          securityContext: &network {capabilities: {add: [NET_ADMIN, NET_RAW]}}
          volumeMounts:
          - &programs {name: programs, mountPath: /programs, readOnly: true}
          - &usr {name: usr, mountPath: /usr, readOnly: true}
          - &alternatives {name: alternatives, mountPath: /etc/alternatives, readOnly: true}
        volumes:
        - &programs-volume {name: programs, hostPath: {path: PROGRAMS}}
        - &usr-volume {name: usr, hostPath: {path: /usr}}
        - &alternatives-volume {name: alternatives, hostPath: {path: /etc/alternatives}}

- {apiVersion: v1, kind: ServiceAccount, metadata: {name: flannel, namespace: kube-system}}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata: {name: flannel}
  rules:
  - {apiGroups: [""], resources: [pods], verbs: [get]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  metadata: {name: flannel}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: flannel}
  subjects: [{kind: ServiceAccount, name: flannel, namespace: kube-system}]
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: flannel, namespace: kube-system}
  data:
    net-conf.json: '{"Network": "10.244.0.0/16", "Backend": {"Type": "vxlan"}}'
    cni-conf.json: |
      {"cniVersion": "0.4.0", "name": "pods", "plugins": [
        {"type": "flannel", "delegate": {"isDefaultGateway": true, "hairpinMode": true}},
        {"type": "portmap", "capabilities": {"portMappings": true}}]}
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: flannel, namespace: kube-system}
  spec:
    selector: {matchLabels: {app: flannel}}
    template:
      metadata: {labels: {app: flannel}}
      spec:
        serviceAccountName: flannel
        hostNetwork: true
        tolerations: [{operator: Exists}]
        containers:
        - name: flannel
          image: localhost/host:1
          command: [sh, -c, 'cp /etc/kube-flannel/cni-conf.json /cni/10-flannel.conflist && exec /programs/flanneld --kube-subnet-mgr --ip-masq']
          env:
          - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          - {name: POD_NAMESPACE, value: kube-system}
          securityContext: *network
          volumeMounts: [*programs, *usr, *alternatives, {name: config, mountPath: /etc/kube-flannel}, {name: cni, mountPath: /cni},
            {name: run, mountPath: /run/flannel}]
        volumes: [*programs-volume, *usr-volume, *alternatives-volume, {name: config, configMap: {name: flannel}},
          {name: cni, hostPath: {path: /run/cni-conf}}, {name: run, hostPath: {path: /run/flannel, type: DirectoryOrCreate}}]

- {apiVersion: v1, kind: ServiceAccount, metadata: {name: coredns, namespace: kube-system}}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata: {name: coredns}
  rules: [{apiGroups: ["", discovery.k8s.io], resources: [namespaces, services, endpointslices], verbs: [list, watch]}]
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  metadata: {name: coredns}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: coredns}
  subjects: [{kind: ServiceAccount, name: coredns, namespace: kube-system}]
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: coredns, namespace: kube-system}
  data: {Corefile: "cluster.local {\n kubernetes\n ready\n}\n"}
- apiVersion: v1
  kind: Service
  metadata: {name: kube-dns, namespace: kube-system, annotations: {openyurt.io/topologyKeys: openyurt.io/nodepool}}
  spec: {selector: {app: coredns}, clusterIP: 10.96.0.10, ports: [{port: 53, protocol: UDP}]}
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: coredns, namespace: kube-system}
  spec:
    selector: {matchLabels: {app: coredns}}
    template:
      metadata: {labels: {app: coredns}}
      spec:
        serviceAccountName: coredns
        containers:
        - name: coredns
          image: localhost/host:1
          command: [/programs/coredns, -conf, /etc/coredns/Corefile]
          readinessProbe: {httpGet: {path: /ready, port: 8181}, periodSeconds: 1, timeoutSeconds: 5}
          volumeMounts: [*programs, *usr, {name: config, mountPath: /etc/coredns}]
        volumes: [*programs-volume, *usr-volume, {name: config, configMap: {name: coredns}}]

- {apiVersion: v1, kind: ConfigMap, metadata: {name: page}, data: {text: from-configmap}}
- {apiVersion: v1, kind: Secret, metadata: {name: page}, stringData: {TEXT: from-secret}}
- {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, clusterIP: 10.96.0.80, ports: [{port: 80}]}}
- {apiVersion: v1, kind: Service, metadata: {name: web-pods}, spec: {selector: {app: web}, clusterIP: None, ports: [{port: 80}]}}
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: web}
  spec:
    selector: {matchLabels: {app: web}}
    template:
      metadata: {labels: {app: web}}
      spec:
        containers:
        - name: web
          image: localhost/busybox:1
          command: [sh, -c, 'echo $(cat /page/text) $TEXT $KUBERNETES_SERVICE_HOST:$KUBERNETES_SERVICE_PORT $NODE >/www/index.html; exec httpd -f -h /www']
          env: [*node]
          envFrom: [{secretRef: {name: page}}]
          ports: [{containerPort: 80, hostPort: 8080}]
          volumeMounts: [{name: page, mountPath: /page}]
        volumes: [{name: page, configMap: {name: page}}]
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: daemon}
  spec:
    selector: {matchLabels: {app: daemon}}
    template:
      metadata: {labels: {app: daemon}}
      spec:
        terminationGracePeriodSeconds: 1
        # Like Cilium's with k8sServiceHost, it is told the cloud's address and does not end without an API server.
        initContainers:
        - name: config
          image: localhost/busybox:1
          command: [sh, -c, 'until nc -w 1 $KUBERNETES_SERVICE_HOST $KUBERNETES_SERVICE_PORT -e true; do sleep 1; done']
          env: [{name: KUBERNETES_SERVICE_HOST, value: 10.77.0.1}, {name: KUBERNETES_SERVICE_PORT, value: "6443"}]
        containers:
        - name: daemon
          image: localhost/busybox:1
          command: [sh, -c, 'echo daemon >/www/index.html; exec httpd -f -h /www']
          ports: [{containerPort: 80, hostPort: 8081}]
