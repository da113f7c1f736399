# Refuses every write of the listed nodes, so they cannot register, renew a certificate or request tokens.
# Admission does not apply to reads.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: stolen-nodes
spec:
  matchConstraints:
    resourceRules:
      - {apiGroups: ["*"], apiVersions: ["*"], resources: ["*/*"], operations: ["*"]}
  validations:
    - expression: "!(request.userInfo.username in ['system:node:NODE_NAME'])"
      message: this node is blocked
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: stolen-nodes
spec:
  policyName: stolen-nodes
  validationActions: [Deny]
