apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
roleRef: {kind: ClusterRole, name: $NAME}
subjects:
- {kind: User, name: $NAME.example.com}
- {kind: Group, apiGroup: rbac.authorization.k8s.io, name: $NAME.example.com}
- {kind: ServiceAccount, namespace: a, name: $NAME}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: $NAME}
