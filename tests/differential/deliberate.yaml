# Differences that stay, each with its reason; the report counts them. `signatures` are as a run prints them, with `*`
# for any text. Without `kinds` an entry holds for all.
- signatures: ["cause surplus: FieldValueInvalid patch"]
  reason: A JSON patch that does not fit is told why; Kubernetes answers the same 422 without a cause.
- signatures: ["field lacking: .metadata.selfLink"]
  reason: A `selfLink` is always dropped; Kubernetes echoes it in the answer to an update that it does not store.
- kinds: [custom]
  signatures: ["code 500 here *: failed to convert new object to proper version request to convert*", "code 500 here *: failed to create manager for existing fields*"]
  reason: Apply to the `scale` of a custom resource works as for built-in kinds; Kubernetes fails to convert the Scale.
