apiVersion: audit.k8s.io/v1
kind: Policy
omitManagedFields: true
rules:
  - {level: None, userGroups: ["system:masters"]}
  - {level: Metadata, resources: [{resources: [secrets, pods]}], omitStages: [RequestReceived]}
  - {level: Request, verbs: [patch]}
  - {level: RequestResponse, namespaces: [shop]}
  - {level: Metadata, nonResourceURLs: ["/api*", /metrics]}
