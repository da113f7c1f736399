apiVersion: rbac.authorization.k8s.io/v1
kind: Role
rules:
- {apiGroups: ["", apps], resources: [pods, deployments/scale], verbs: [get, list]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [a], verbs: ["*"]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
rules: [{apiGroups: ["*"], resources: ["*"], verbs: [watch]}]
