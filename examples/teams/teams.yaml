# Two Teams that share member-2. Real members are usually Groups of your identity provider.
apiVersion: apps.tombolo.io/v1alpha1
kind: Team
metadata:
  name: store
spec:
  namespaces: [store]
  clusterSelector:
    matchExpressions:
      - {key: clusters.clusternet.io/cluster-name, operator: In, values: [member-1, member-2]}
  members:
    - {kind: ServiceAccount, namespace: default, name: store-developer}
---
apiVersion: apps.tombolo.io/v1alpha1
kind: Team
metadata:
  name: billing
spec:
  namespaces: [billing]
  clusterSelector:
    matchExpressions:
      - {key: clusters.clusternet.io/cluster-name, operator: In, values: [member-2, member-3]}
  members:
    - {kind: Group, name: billing-developers}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: store-developer
  namespace: default
