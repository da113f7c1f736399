# Differences that stay, each with its reason; the report counts them. `signatures` are as a run prints them, with `*`
# for any text. Without `kinds` an entry holds for all.
- signatures: ["code 500 here 400: should not be set on objects to be created"]
  reason: A create that names a resourceVersion is the client's fault, 400; Kubernetes answers 500.
