# Differences that we want, or where Kubernetes is at fault or random. `signatures` are as a run prints them, with `*`
# for any text. An entry is narrowed by `kinds`, by `real` and `ours` (the two sides as a run prints them) and by `sent`
# (a request of the sequence so far, as `show` prints it).
- signatures: ["cause surplus: FieldValueInvalid patch"]
  reason: A JSON patch that does not fit is told why; Kubernetes answers the same 422 without a cause.
- kinds: [validatingadmissionpolicies]
  signatures: ["code * here 404*"]
  sent: "Apply */status?*"
  reason: An apply to the status of a missing policy is 404; Kubernetes creates the policy, spec and all.
- kinds: [mutatingwebhookconfigurations, validatingwebhookconfigurations]
  signatures: ["field differs: .metadata.generation", "field differs: .metadata.resourceVersion"]
  sent: '*":[]*'
  reason: An empty list is the same as none; Kubernetes counts a generation each time that one is sent.
- signatures: ["field lacking: .metadata.selfLink"]
  reason: A `selfLink` is always dropped; Kubernetes echoes it in the answer to an update that it does not store.
- kinds: [custom]
  signatures: ["code 500 here *: failed to convert new object to proper version request to convert*", "code 500 here *: failed to create manager for existing fields*"]
  reason: Apply to the `scale` of a custom resource works as for built-in kinds; Kubernetes fails to convert the Scale.
- kinds: [services]
  signatures: ["code * here 404*"]
  sent: "*/status?*"
  reason: A write to the status of a missing Service is 404; Kubernetes creates the Service, without an address.
- kinds: [services]
  signatures: ["code 500 here 422: duplicate*", "code 502 here 422*"]
  reason: An update that repeats a node port or makes a Service headless is refused with 422; Kubernetes fails on some.
- kinds: [nodes]
  signatures: ["field differs: .metadata.resourceVersion", "ownership surplus: * .status.allocatable*"]
  sent: '*"allocatable":{}*'
  reason: An empty `allocatable` is the capacity at once; Kubernetes stores it empty and fills it in on each read.
- kinds: [nodes]
  signatures: ["field differs: .metadata.resourceVersion", "ownership surplus: * .status.allocatable*"]
  sent: '*"allocatable":{"cpu":null}*'
  reason: The same for an `allocatable` that a patch empties.
- kinds: [limitranges]
  signatures: ["manager *", "field differs: .metadata.resourceVersion"]
  sent: '*"1024Mi"*'
  reason: A quantity in another spelling is no change; Kubernetes stores the same, but hands an atomic list to its writer.
- kinds: [limitranges]
  signatures: ["field differs: .metadata.name"]
  ours: '"$UID*'
  reason: A LimitRange without a name is named by its UID; Kubernetes draws a second UUID.
- kinds: [certificatesigningrequests]
  signatures: ["field differs: .metadata.resourceVersion"]
  sent: '*certificate"*:""*'
  reason: An empty certificate is the same as none; Kubernetes writes a revision for it.
- kinds: [namespaces]
  signatures: ["field lacking: .metadata.finalizers"]
  sent: '*"orphanDependents":false*'
  reason: "`orphanDependents: false` deletes in the background; for namespaces alone Kubernetes takes it for the foreground."
- kinds: [namespaces]
  signatures: ["cause lacking: FieldValueInvalid status.Phase"]
  real: "*metadata.deletionTimestamp*"
  reason: The phase is held against the stored `deletionTimestamp`; Kubernetes takes the one that it refuses.
- kinds: [configmaps, secrets]
  signatures: ["cause lacking: FieldValueForbidden *ata", "code 422 here 200: FieldValueForbidden *ata"]
  sent: '*ata":{}*'
  reason: An empty map is the same as none; Kubernetes takes it for a change of an immutable object.
- signatures: ["code 500 here *: duplicate entries for key*"]
  reason: An object with a list item twice can be applied to in any version; Kubernetes fails if it has managers of two.
- kinds: [pods]
  signatures: ["code 422 here 200: FieldValueInvalid spec.nodeName"]
  sent: "*/binding*"
  reason: A spec that an update leaves alone is not checked again; in Kubernetes a pod bound to an invalid name takes no update.
- kinds: [pods, bindings]
  signatures: ["code 500 here 422: value", "code 500 here 422: value supported values"]
  reason: A Binding that names no node is refused with 422; Kubernetes answers 500.
- kinds: [jobs, cronjobs]
  signatures: ["code 502 here 422*"]
  reason: An indexed Job with a success policy and no `completions` is refused with 422; Kubernetes panics and hangs up.
- signatures: ["field lacking: .metadata.deletion*"]
  sent: 'Apply *"deletion*'
  reason: No new object is being deleted; Kubernetes drops the fields that say so from a create, but not from an apply.
- signatures: ["code 500 here 400: map *"]
  real: "*does not contain declared merge key*"
  reason: A strategic merge patch that lacks a merge key is the client's fault, 400; Kubernetes answers 500.
- signatures: ["code 500 here 400: list element types are not identical"]
  reason: So is one that mixes types in a list.
- signatures: ["code 500 here *: unable to find api field in struct*"]
  reason: A strategic merge patch merges maps inside embedded JSON; Kubernetes answers 500.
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
- kinds: [persistentvolumeclaims]
  signatures: ["field differs: .metadata.resourceVersion"]
  ours: '"$REVISION1"'
  reason: An update that changes nothing writes nothing; Kubernetes stores a new claim's phase only with its first update.
- kinds: [persistentvolumeclaims]
  signatures: ["field differs: .metadata.resourceVersion"]
  sent: "Delete *"
  reason: The same for a claim that is made a second time.
- kinds: [storageclasses]
  signatures: ["cause lacking: FieldValueForbidden parameters", "code 422 here 200: FieldValueForbidden parameters"]
  sent: '*"parameters":{}*'
  reason: Empty parameters are the same as none; Kubernetes takes them for a change.
- kinds: [customresourcedefinitions]
  signatures: ["code 502 here 422*", "code 500 here 422*"]
  reason: Selectable fields beside a keyword that is not supported are refused; Kubernetes panics.
- kinds: [customresourcedefinitions]
  signatures: ["cause *: FieldValueRequired spec.conversion.webhookClientConfig.service.name*"]
  reason: A conversion webhook's Service without a name is told so; Kubernetes mixes up `name` and `namespace`.
- kinds: [customresourcedefinitions]
  signatures: ["ownership *: Update/status .status.conditions[].lastTransitionTime"]
  sent: "Delete *"
  reason: A definition without objects is cleared up within the second of its deletion; Kubernetes may take longer.
- kinds: [checks]
  signatures: ["field differs: .metadata.resourceVersion"]
  sent: 'Apply *"inner":*"finalizers":[]*'
  reason: Embedded metadata is stored without its empty lists; Kubernetes drops them from an apply only with the next write.
- kinds: [customresourcedefinitions]
  signatures: ["ownership *: Update/status .status.conditions*", "manager *: Update/status*"]
  sent: "*/status?*conditions*"
  reason: Whether a client that rewrites conditions changes their times depends on the second in which the server set them.
- kinds: [pods]
  signatures: ["field *: .status.conditions"]
  sent: '*/eviction*"propagationPolicy":"other"*'
  reason: An eviction with invalid options changes nothing; Kubernetes refuses it too, but has marked the pod as evicted.
- kinds: [prioritylevelconfigurations]
  signatures: ["field differs: .metadata.resourceVersion"]
  sent: '*"conditions":[{*'
  reason: Where Kubernetes forgets all managers for a condition without a type, that is a new revision.
- signatures: ["field lacking: .metadata.deletion*", "ownership lacking: Update/ .metadata*"]
  sent: 'Replace *"deletion*'
  reason: No new object is being deleted; Kubernetes lets an update that creates say so.
- kinds: [resourceclaimtemplates]
  signatures: ["*: FieldValueForbidden spec.metadata.ownerReferences", "*: FieldValueForbidden spec.metadata.managedFields", "*: FieldValueForbidden spec.metadata.finalizers"]
  real: "*cannot be set*"
  sent: '*":[]*'
  reason: An empty list is the same as none; Kubernetes refuses one in the metadata of a template.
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
- kinds: [services]
  signatures: ["field differs: .spec.clusterIP*", "field differs: .spec.*odePort"]
  real: '"$*'
  ours: '"$*'
  sent: "Create *dryRun=All*"
  reason: A dry run shows an address and ports that are free; Kubernetes shows the same placeholders each time.
