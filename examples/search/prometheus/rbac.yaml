# The account that Prometheus scrapes search with. It can read every synchronized object, and change nothing.
apiVersion: v1
kind: ServiceAccount
metadata: {name: search-metrics, namespace: default}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: search-metrics}
rules:
- {apiGroups: [clusterpedia.io], resources: [collectionresources], resourceNames: [any], verbs: [get]}
# Search hides the members of a fleet from users without this rule. To choose members, add their cluster IDs as resourceNames.
- {apiGroups: [proxies.clusternet.io], resources: [sockets/proxy], verbs: [get]}
# Only for queries and counts with `app`.
- {apiGroups: [apps.clusternet.io], resources: [subscriptions], verbs: [get]}
# Only for --authorize-objects.
- apiGroups: [search.tombolo.io]
  resources: [pods, nodes, deployments.apps, statefulsets.apps, daemonsets.apps, jobs.batch]
  verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: search-metrics}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: search-metrics}
subjects:
- {kind: ServiceAccount, name: search-metrics, namespace: default}
