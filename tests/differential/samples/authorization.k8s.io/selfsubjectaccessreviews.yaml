apiVersion: authorization.k8s.io/v1
kind: SelfSubjectAccessReview
spec:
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
kind: SelfSubjectAccessReview
spec:
  resourceAttributes:
    verb: update
    resource: pods
    subresource: status
    name: a
    namespace: $NAMESPACE
    fieldSelector: {rawSelector: spec.nodeName=a}
    labelSelector: {rawSelector: "a in (b, c)"}
---
apiVersion: authorization.k8s.io/v1
kind: SelfSubjectAccessReview
spec:
  nonResourceAttributes: {verb: get, path: /metrics}
