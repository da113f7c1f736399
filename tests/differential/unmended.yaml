# Faults of ours that are known and not mended, written as in `deliberate.yaml`. The report counts them apart.
- kinds: [validatingadmissionpolicies]
  signatures: ["*: FieldValueInvalid status.typeChecking.expressionWarnings[].fieldRef"]
  ours: "*invalid JSONPath*"
  reason: The `fieldRef` of a warning is one path; Kubernetes takes any words that a template could hold.
- kinds: [componentstatuses]
  signatures: ["field surplus: .metadata.resourceVersion"]
  reason: The list has a revision like any other; that of Kubernetes has none.
- kinds: [resourceclaims, resourceclaimtemplates]
  signatures: ["cause lacking: FieldValueForbidden *adminAccess"]
  reason: Admin access to devices is refused once the rest is valid; Kubernetes tells of both at once.
- kinds: [customresourcedefinitions]
  signatures: ["cause lacking: * spec.*x-kubernetes-validations*", "cause lacking: * spec.*.default"]
  real: "*type: *"
  reason: Rules and defaults are not looked into in a schema that is refused for an unknown type; Kubernetes tells of them too.
- kinds: [customresourcedefinitions]
  signatures: ["code 200 here 500: failed to create typed patch object element associative list*"]
  reason: A condition without a type cannot be applied to a definition; Kubernetes gives it the empty type.
- kinds: [apiservices]
  signatures: ["field differs: .status.conditions[].reason"]
  real: "*ServiceNotFound*"
  reason: What makes a backend impossible to call (its name, `caBundle`, `insecureSkipTLSVerify`) is told before a missing Service.
- kinds: [apiservices]
  signatures: ["field differs: .status.conditions[].message"]
  real: "*is not present*"
  ours: "*: *"
  reason: The message of such a backend says the same.
- kinds: [pods]
  signatures: ["ownership *downwardAPI.items", "manager lacking: Update/*", "field differs: .metadata.resourceVersion"]
  sent: '*Patch *"downwardAPI":{"items":[{"path":"memory","resourceFieldRef":{"containerName":"web","resource"*'
  reason: A patch that repeats `downwardAPI.items` without a `divisor` changes nothing; Kubernetes hands the list to its writer.
