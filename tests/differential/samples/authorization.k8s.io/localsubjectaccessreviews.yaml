apiVersion: authorization.k8s.io/v1
kind: LocalSubjectAccessReview
spec:
  user: system:kube-scheduler
  uid: "1"
  extra: {scopes: [a, b]}
  resourceAttributes:
    verb: list
    group: apps
    version: v1
    resource: replicasets
    namespace: $NAMESPACE
    fieldSelector: {requirements: [{key: metadata.name, operator: In, values: [a]}]}
    labelSelector: {requirements: [{key: a, operator: Exists}, {key: b, operator: NotIn, values: [c, d]}]}
---
apiVersion: authorization.k8s.io/v1
kind: LocalSubjectAccessReview
spec:
  user: system:serviceaccount:kube-system:node-controller
  resourceAttributes:
    verb: update
    resource: pods
    subresource: status
    name: a
    namespace: $NAMESPACE
    fieldSelector: {rawSelector: spec.nodeName=a}
    labelSelector: {rawSelector: "a in (b, c)"}
