# What tests/it/webhooks.rs sets up. It fills in where the webhooks are, and their CA.
apiVersion: v1
kind: List
items:
  - {apiVersion: v1, kind: Namespace, metadata: {name: hooked}}
  - {apiVersion: v1, kind: ServiceAccount, metadata: {namespace: hooked, name: robot}}
  - {apiVersion: v1, kind: ConfigMap, metadata: {namespace: hooked, name: deny}, data: {least: "80"}}
  - {apiVersion: v1, kind: ConfigMap, metadata: {namespace: hooked, name: warn}, data: {least: "1024"}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: crontabs.stable.example.com}
spec:
  group: stable.example.com
  scope: Namespaced
  names: {plural: crontabs, kind: CronTab}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, properties: {port: {type: integer}}}}
    - name: v2
      served: true
      storage: false
      schema: {openAPIV3Schema: {type: object, properties: {port: {type: integer}}}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: agnhost}
webhooks:
  - name: stages.example.com
    clientConfig: {url: "$URL/mutating-configmaps", caBundle: "$CA_BUNDLE"}
    admissionReviewVersions: [v1]
    sideEffects: None
    rules:
      - {operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [configmaps]}
    reinvocationPolicy: IfNeeded
    matchConditions:
      - {name: started, expression: "has(object.data) && 'mutation-start' in object.data"}
  - name: label.example.com
    clientConfig: {url: "$URL/add-label", caBundle: "$CA_BUNDLE"}
    admissionReviewVersions: [v1beta1]
    sideEffects: None
    rules:
      - {operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [configmaps]}
      - {operations: [CREATE], apiGroups: [stable.example.com], apiVersions: [v2], resources: [crontabs]}
    objectSelector: {matchLabels: {case: labelled}}
  - name: pods.example.com
    clientConfig: {url: "$URL/mutating-pods", caBundle: "$CA_BUNDLE"}
    admissionReviewVersions: [v1]
    sideEffects: None
    rules:
      - {operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [pods]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: agnhost}
webhooks:
  - name: maps.example.com
    clientConfig: {url: "$URL/configmaps", caBundle: "$CA_BUNDLE"}
    admissionReviewVersions: [v1]
    sideEffects: None
    rules:
      - {operations: ["*"], apiGroups: [""], apiVersions: [v1], resources: [configmaps]}
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: hooked}}
  - name: attach.example.com
    clientConfig: {url: "$URL/pods/attach", caBundle: "$CA_BUNDLE"}
    admissionReviewVersions: [v1]
    sideEffects: None
    rules:
      - {operations: [CONNECT], apiGroups: [""], apiVersions: [v1], resources: [pods/attach]}
  - name: slow.example.com
    clientConfig: {url: "$URL/always-allow-delay-5s", caBundle: "$CA_BUNDLE"}
    admissionReviewVersions: [v1]
    sideEffects: None
    rules:
      - {operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [configmaps]}
    objectSelector: {matchLabels: {case: slow}}
    timeoutSeconds: 1
  - name: untrusted.example.com
    clientConfig: {url: "$URL/configmaps"}
    admissionReviewVersions: [v1]
    sideEffects: None
    rules:
      - {operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [configmaps]}
    objectSelector: {matchLabels: {case: untrusted}}
  - name: ignored.example.com
    clientConfig: {url: "$URL/always-deny"}
    admissionReviewVersions: [v1]
    sideEffects: None
    rules:
      - {operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [configmaps]}
    objectSelector: {matchLabels: {case: ignored}}
    failurePolicy: Ignore
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: ports}
spec:
  paramKind: {apiVersion: v1, kind: ConfigMap}
  matchConstraints:
    resourceRules:
      - {operations: [CREATE], apiGroups: [stable.example.com], apiVersions: [v2], resources: [crontabs]}
  variables:
    - {name: port, expression: object.port}
  validations:
    - expression: variables.port >= int(params.data.least)
      messageExpression: "'port %d, sent as %s, is below %s'.format([variables.port, request.requestKind.version, params.data.least])"
    - expression: object.apiVersion == 'stable.example.com/v2'
    - expression: authorizer.requestResource.check('delete').allowed()
    - expression: "!authorizer.serviceAccount(namespaceObject.metadata.name, 'robot').group('').resource('secrets').check('get').allowed()"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: deny}
spec:
  policyName: ports
  paramRef: {name: deny, parameterNotFoundAction: Deny}
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: warn}
spec:
  policyName: ports
  paramRef: {name: warn, parameterNotFoundAction: Deny}
  validationActions: [Warn]
