apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
spec:
  priorityLevelConfiguration: {name: global-default}
  matchingPrecedence: 9950
  distinguisherMethod: {type: ByNamespace}
  rules:
  - subjects: [{kind: User, user: {name: $NAME.example.com}}, {kind: Group, group: {name: $NAME.example.com}}]
    resourceRules: [{verbs: [get, list], apiGroups: [apps], resources: ["*"], namespaces: [shop]}]
    nonResourceRules: [{verbs: ["*"], nonResourceURLs: [/healthz, /logs/*]}]
status: {conditions: [{type: Reviewed, status: "True"}]}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
spec:
  priorityLevelConfiguration: {name: $NAME}
  rules:
  - subjects: [{kind: ServiceAccount, serviceAccount: {namespace: $NAME, name: "*"}}]
    resourceRules: [{verbs: ["*"], apiGroups: ["*"], resources: [nodes], clusterScope: true}]
