# No binding names these.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
spec:
  matchConstraints:
    resourceRules:
      - {operations: [CREATE], apiGroups: [$NAME.example.com], apiVersions: [v1], resources: [nothings]}
  validations:
    - {expression: "object.spec.replicas <= 5", message: too many}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
spec:
  failurePolicy: Ignore
  paramKind: {apiVersion: $NAME.example.com/v1, kind: Limit}
  matchConstraints:
    matchPolicy: Exact
    namespaceSelector: {matchLabels: {never: $NAME}}
    objectSelector:
      matchExpressions: [{key: never, operator: Exists}]
    resourceRules:
      - {operations: ["*"], apiGroups: [$NAME.example.com], apiVersions: ["*"], resources: [nothings/scale], scope: Cluster}
    excludeResourceRules:
      - {operations: [DELETE], apiGroups: [$NAME.example.com], apiVersions: [v1], resources: ["*"], resourceNames: [a, b]}
  matchConditions:
    - {name: is-on, expression: "params.spec.on == true"}
  variables:
    - {name: replicas, expression: object.spec.replicas}
    - {name: few, expression: "variables.replicas <= params.spec.most"}
  validations:
    - {expression: variables.few, messageExpression: "'not ' + string(variables.replicas)", reason: Forbidden}
    - {expression: "namespaceObject.metadata.name == request.namespace || authorizer.path('/x').check('get').allowed()"}
  auditAnnotations:
    - {key: replicas, valueExpression: string(variables.replicas)}
    - {key: nothing, valueExpression: "null"}
status:
  observedGeneration: 1
  typeChecking:
    expressionWarnings:
      - {fieldRef: "spec.validations[0].expression", warning: undefined field}
  conditions:
    - {type: Checked, status: "True", reason: Done, message: done, lastTransitionTime: "2020-01-01T00:00:00Z"}
