apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
rules:
- {apiGroups: ["", apps], resources: [pods, deployments/scale], verbs: [get, list]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [a], verbs: ["*"]}
- {nonResourceURLs: [/healthz], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "team:$NAME"}
aggregationRule:
  clusterRoleSelectors:
  - matchLabels: {example.com/into: $NAME}
    matchExpressions: [{key: $NAME, operator: Exists}]
