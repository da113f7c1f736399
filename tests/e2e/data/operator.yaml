# An application with the traits of real ones: its own CRD and object, RBAC with colons and aggregation, an APIService,
# a webhook whose CA is injected, a Job that is cleaned up, an autoscaler, a fixed node port, and exported state.
apiVersion: shop.example/v1
kind: Queue
metadata: {name: orders, namespace: shop}
spec: {size: 1}
---
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: Namespace
metadata: {name: default, labels: {shop.example/inject: enabled}}
---
apiVersion: v1
kind: Namespace
metadata: {name: legacy}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: addon, namespace: legacy, resourceVersion: "4711", uid: 11111111-2222-4333-8444-555555555555}
data: {a: b}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: queues.shop.example}
spec:
  group: shop.example
  scope: Namespaced
  names: {kind: Queue, plural: queues}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {size: {type: integer}}}}}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: operator, namespace: shop}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "shop:operator"}
aggregationRule:
  clusterRoleSelectors: [{matchLabels: {shop.example/operator: "true"}}]
rules: []
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "shop:queues", labels: {shop.example/operator: "true"}}
rules: [{apiGroups: [shop.example], resources: [queues], verbs: ["*"]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "shop:operator"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "shop:operator"}
subjects: [{kind: ServiceAccount, name: operator, namespace: shop}]
---
apiVersion: v1
kind: Secret
metadata: {name: credentials, namespace: shop}
stringData: {user: shop, oldKey: x}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: operator
  namespace: shop
  annotations: {deployment.kubernetes.io/revision: "7"}
spec:
  selector: {matchLabels: {app: operator}}
  # strategy
  template:
    metadata: {labels: {app: operator}}
    spec:
      serviceAccountName: operator
      hostNetwork: false
      containers: [{name: main, image: "registry.example/operator:1", resources: {limits: {cpu: 0.5}}}]
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: operator, namespace: shop}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: operator}
  minReplicas: 3
  maxReplicas: 6
---
apiVersion: v1
kind: Service
metadata: {name: dns, namespace: shop}
spec:
  type: NodePort
  selector: {app: operator}
  ports:
    - {name: udp, port: 53, protocol: UDP, nodePort: 30053}
    # port
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, namespace: shop}
spec:
  ttlSecondsAfterFinished: 0
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: main
          image: registry.example/migrate:1
          env: [{name: MODE, value: slow}, {name: MODE, value: fast}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: shop
  annotations: {apps.tombolo.io/ignore-fields: /webhooks/*/clientConfig/caBundle}
webhooks:
  - name: check.shop.example
    admissionReviewVersions: [v1]
    sideEffects: None
    rules: [{apiGroups: [nothing.example], apiVersions: [v1], operations: [CREATE], resources: [nothings]}]
    clientConfig:
      service: {name: absent, namespace: shop}
      caBundle: Cg==
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.usage.shop.example}
spec:
  group: usage.shop.example
  version: v1
  groupPriorityMinimum: 100
  versionPriority: 100
  service: {name: absent, namespace: shop}
