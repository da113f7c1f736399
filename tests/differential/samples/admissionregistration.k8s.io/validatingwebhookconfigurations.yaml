# Group, resource and selector each keep these from matching anything, so that they stay harmless when one is mutated.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
webhooks:
  - name: url.example.com
    clientConfig: {url: "https://127.0.0.1:1/review"}
    rules:
      - {operations: [CREATE, UPDATE], apiGroups: [$NAME.example.com], apiVersions: [v1, v2], resources: [nothings, nothings/status]}
    objectSelector: {matchLabels: {never: $NAME}}
    sideEffects: None
    admissionReviewVersions: [v1]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
webhooks:
  - name: service.example.com
    clientConfig:
      service: {namespace: nowhere, name: nothing, path: /a/b, port: 8443}
      caBundle: bm90aGluZw==
    rules:
      - {operations: ["*"], apiGroups: [$NAME.example.com], apiVersions: ["*"], resources: ["nothings/*"], scope: Namespaced}
    namespaceSelector:
      matchExpressions: [{key: never, operator: In, values: [$NAME]}]
    matchConditions:
      - {name: not-the-system, expression: "!request.userInfo.username.startsWith('system:')"}
      - {name: example.com/allowed, expression: "authorizer.requestResource.check('get').allowed()"}
    failurePolicy: Ignore
    matchPolicy: Exact
    timeoutSeconds: 3
    sideEffects: NoneOnDryRun
    admissionReviewVersions: [v2, v1beta1]
  - name: idle.example.com
    clientConfig:
      service: {namespace: nowhere, name: nothing}
    sideEffects: None
    admissionReviewVersions: [v1, v1beta1]
