# The newest Kubernetes accepts these, and that of the embedded control plane refuses them. The last is cluster-scoped.
apiVersion: v1
kind: Service
metadata: {name: 1-NAME}
spec: {type: NodePort, ports: [{port: 80}]}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: NAME}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: NAME}
  minReplicas: 0
  maxReplicas: 5
  metrics: [{type: External, external: {metric: {name: orders}, target: {type: AverageValue, averageValue: "3"}}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: NAME}
spec:
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      volumes: [{name: settings, emptyDir: {}}]
      containers:
        - name: main
          image: shop:1
          env: [{name: MODE, valueFrom: {fileKeyRef: {volumeName: settings, path: first.env, key: MODE}}}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: NAME}
spec:
  reinvocationPolicy: IfNeeded
  matchConstraints: {resourceRules: [{apiGroups: [apps], apiVersions: [v1], operations: [CREATE], resources: [daemonsets]}]}
  mutations: [{patchType: JSONPatch, jsonPatch: {expression: '[JSONPatch{op: "add", path: "/metadata/labels/file", value: "first.env"}]'}}]
