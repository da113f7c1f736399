# The policy that these name is never there.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
spec:
  policyName: missing.example.com
  validationActions: [Deny]
  paramRef: {name: limits, namespace: nowhere, parameterNotFoundAction: Deny}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
spec:
  policyName: missing.example.com
  validationActions: [Warn, Audit]
  paramRef:
    selector: {matchLabels: {tier: gold}}
    parameterNotFoundAction: Allow
  matchResources:
    namespaceSelector:
      matchExpressions: [{key: never, operator: In, values: [$NAME]}]
    resourceRules:
      - {operations: [UPDATE], apiGroups: [$NAME.example.com], apiVersions: [v1], resources: [nothings], resourceNames: [a]}
    excludeResourceRules:
      - {operations: [CONNECT], apiGroups: [$NAME.example.com], apiVersions: ["*"], resources: ["*/*"]}
