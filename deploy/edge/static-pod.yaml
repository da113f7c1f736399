# The edge proxy as a static pod, for /etc/kubernetes/manifests/tombolo-edge.yaml. Replace the image.
# It is the same on every node, so a YurtStaticSet can upgrade it. See docs/reference/edge/proxy.md.
apiVersion: v1
kind: Pod
metadata:
  name: tombolo-edge
  namespace: kube-system
spec:
  hostNetwork: true
  # With SYS_PTRACE, for `edge check`: it reads the kubelet's configuration, and looks for processes that bypass the proxy.
  hostPID: true
  priorityClassName: system-node-critical
  priority: 2000001000
  containers:
  - name: edge
    image: REGISTRY/tombolo:TAG
    command:
    - tombolo-node
    - edge
    - --v=2
    - --kubeconfig=/etc/kubernetes/kubelet.conf
    - --node-name=$(NODE_NAME)
    # The Node's label apps.openyurt.io/nodepool takes precedence.
    - --nodepool-name=unassigned
    env:
    - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
    resources:
      requests: {cpu: 50m, memory: 64Mi}
    securityContext:
      runAsUser: 0
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities: {drop: [ALL], add: [NET_ADMIN, SYS_PTRACE]}
    livenessProbe:
      httpGet: {host: 127.0.0.1, port: 10267, path: /v1/healthz}
      initialDelaySeconds: 120
    readinessProbe:
      httpGet: {host: 127.0.0.1, port: 10267, path: /v1/readyz}
    volumeMounts:
    - {name: root, mountPath: /var/lib/yurthub}
    - {name: kubernetes, mountPath: /etc/kubernetes}
    - {name: kubelet-pki, mountPath: /var/lib/kubelet/pki, readOnly: true}
  volumes:
  - {name: root, hostPath: {path: /var/lib/yurthub, type: DirectoryOrCreate}}
  - {name: kubernetes, hostPath: {path: /etc/kubernetes, type: Directory}}
  - {name: kubelet-pki, hostPath: {path: /var/lib/kubelet/pki, type: Directory}}
