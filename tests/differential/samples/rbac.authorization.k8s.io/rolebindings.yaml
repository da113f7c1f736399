apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
roleRef: {kind: ClusterRole, name: $NAME}
subjects:
- {kind: User, name: $NAME.example.com}
- {kind: Group, apiGroup: rbac.authorization.k8s.io, name: $NAME.example.com}
- {kind: ServiceAccount, namespace: a, name: $NAME}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "a:b"}
subjects: [{kind: ServiceAccount, name: a}]
