# Differences where Kubernetes panics, is random or racy, loses or corrupts data, or tells apart two values of Go that
# are stored alike. `signatures` are as a run prints them, with `*` for any text. An entry is narrowed by `kinds`, by `real`
# and `ours` (the two sides as a run prints them) and by `sent` (a request of the sequence so far, as `show` prints it).
- kinds: [mutatingwebhookconfigurations, validatingwebhookconfigurations]
  signatures: ["field differs: .metadata.generation", "field differs: .metadata.resourceVersion"]
  sent: '*":[]*'
  reason: An empty list is the same as none; Kubernetes counts a generation each time that one is sent.
- kinds: [services]
  signatures: ["code 502 here 422*"]
  reason: An update that makes a Service headless is refused with 422; Kubernetes panics on some and hangs up.
- kinds: [nodes]
  signatures: ["field differs: .metadata.resourceVersion", "ownership surplus: * .status.allocatable*"]
  sent: '*"allocatable":{}*'
  reason: An empty `allocatable` is the capacity at once; Kubernetes stores it empty and fills it in on each read.
- kinds: [limitranges]
  signatures: ["manager *", "field differs: .metadata.resourceVersion"]
  sent: '*"1024Mi"*'
  reason: A quantity in another spelling is no change; Kubernetes stores the same, but hands an atomic list to its writer.
- kinds: [limitranges]
  signatures: ["field differs: .metadata.name"]
  ours: '"$UID*'
  reason: A LimitRange without a name is named by its UID; Kubernetes draws a second UUID.
- kinds: [configmaps, secrets]
  signatures: ["cause lacking: FieldValueForbidden *ata", "code 422 here 200: FieldValueForbidden *ata"]
  sent: '*ata":{}*'
  reason: An empty map is the same as none; Kubernetes takes it for a change of an immutable object.
- kinds: [jobs, cronjobs]
  signatures: ["code 502 here 422*"]
  reason: An indexed Job with a success policy and no `completions` is refused with 422; Kubernetes panics and hangs up.
- kinds: [serviceaccounts, flowcontrol.apiserver.k8s.io, custom]
  signatures: ["field surplus: .metadata.managedFields"]
  reason: Managers outlast a write with a list item without key, or a wrong type in an ignored part; Kubernetes forgets them all.
- signatures: ["code * here 422*", "code * here 500*", "cause *"]
  ours: "*must be an integer of 32 bits"
  reason: A number too large for its field is always refused; Kubernetes cuts it to 32 bits in an apply or a strategic patch.
- kinds: [networkpolicies]
  signatures: ["field differs: .metadata.generation", "field differs: .metadata.resourceVersion"]
  sent: '*":[]*'
  reason: An empty list is the same as none; Kubernetes counts a generation for it.
- kinds: [networkpolicies]
  signatures: ["field differs: .metadata.generation", "field differs: .metadata.resourceVersion"]
  sent: '*"matchLabels":{}*'
  reason: An empty map is the same as none; Kubernetes counts a generation for it.
- kinds: [storageclasses]
  signatures: ["cause lacking: FieldValueForbidden parameters", "code 422 here 200: FieldValueForbidden parameters"]
  sent: '*"parameters":{}*'
  reason: Empty parameters are the same as none; Kubernetes takes them for a change.
- kinds: [customresourcedefinitions]
  signatures: ["code 502 here 422*"]
  reason: Selectable fields beside a keyword that is not supported are refused; Kubernetes panics.
- kinds: [customresourcedefinitions]
  signatures: ["ownership *: Update/status .status.conditions[].lastTransitionTime"]
  sent: "Delete *"
  reason: A definition without objects is cleared up within the second of its deletion; Kubernetes may take longer.
- kinds: [customresourcedefinitions]
  signatures: ["ownership *: Update/status .status.conditions*", "manager *: Update/status*"]
  sent: "*/status?*conditions*"
  reason: Whether a client that rewrites conditions changes their times depends on the second in which the server set them.
- kinds: [pods]
  signatures: ["field *: .status.conditions"]
  sent: '*/eviction*"propagationPolicy":"other"*'
  reason: An eviction with invalid options changes nothing; Kubernetes refuses it too, but has marked the pod as evicted.
- kinds: [statefulsets]
  signatures: ["cause *: * spec.template.spec.volumes[].name"]
  real: "*spec.template.spec.volumes[*].name*"
  ours: "*spec.template.spec.volumes[*].name*"
  sent: '*"volumeClaimTemplates"*'
  reason: The volumes of claim templates are numbered in the order of their names; Kubernetes numbers them at random.
- kinds: [customresourcedefinitions]
  signatures: ["code * here 404*", "code * here 201*"]
  sent: "Delete */customresourcedefinitions?*rphan*"
  reason: Definitions go with their objects, also when deleted as a collection; then Kubernetes leaves the objects, and waits to orphan.
- kinds: [customresourcedefinitions]
  signatures: ["code * here 404*", "code * here 201*"]
  sent: "Delete */customresourcedefinitions?*Foreground*"
  reason: The same for a collection that is deleted in the foreground.
- signatures: ["field differs: .spec.*"]
  real: "[]"
  ours: "null"
  sent: "Delete *"
  reason: An empty list is shown as it would be stored; Kubernetes echoes it to the update that removes the last finalizer.
- kinds: [namespaces]
  signatures: ["field differs: .metadata.finalizers[]"]
  sent: 'Delete *? {"*'
  reason: A delete that adds a finalizer leaves the others in their order; Kubernetes shuffles those of a namespace.
- kinds: [custom]
  signatures: ["field differs: .metadata.resourceVersion"]
  sent: 'Apply *"metadata":{*s":[]*'
  reason: An empty list in applied metadata is the same as none; Kubernetes stores it in a new revision, and never shows it.
- kinds: [checks]
  signatures: ["field differs: .metadata.resourceVersion"]
  sent: 'Apply *"inner":*"metadata":{"annotations":{}*'
  reason: The same for an empty map in embedded metadata, which Kubernetes drops with the next write.
- kinds: [persistentvolumes]
  signatures: ["manager lacking: Update/ *", "ownership surplus: * .spec.nodeAffinity*", "field differs: .metadata.resourceVersion"]
  sent: '*"matchFields":[]*'
  reason: An empty list within an atomic value is no change; Kubernetes stores the same, but hands the value to its writer.
- kinds: [networkpolicies]
  signatures: ["manager surplus: Update/ *", "ownership lacking: Update/ .spec.ingress"]
  sent: '*"from":[]*'
  reason: The same within a rule.
- kinds: [pods]
  signatures: ["ownership *: * .spec.volumes[]", "ownership *: * .spec.volumes[].downwardAPI"]
  sent: 'Replace *"resourceFieldRef":{"containerName":"web","resource"*'
  reason: A `divisor` that is left out is the stored `"0"`; Kubernetes stores the same, but hands the atomic list to its writer.
- kinds: [prioritylevelconfigurations]
  signatures: ["field differs: .metadata.resourceVersion"]
  sent: '*"conditions":[{*'
  reason: Where Kubernetes forgets all managers for a condition without a type, that is a new revision.
- kinds: [jobs]
  signatures: ["field differs: .metadata.resourceVersion"]
  real: '"$REVISION1"'
  sent: '*"template":{"metadata":{"labels":{}*'
  reason: Empty labels of a template are the same as none; in Kubernetes only none make a Job's first update a new revision.
