apiVersion: batch/v1
kind: CronJob
spec:
  schedule: "*/5 1-3 * jan mon"
  timeZone: Europe/Berlin
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 30
  jobTemplate:
    metadata: {labels: {app: web}}
    spec:
      template:
        metadata: {labels: {app: web}}
        spec: {restartPolicy: Never, containers: [{name: web, image: "nginx:1.27"}]}
status:
  lastScheduleTime: "2025-01-01T00:00:00Z"
---
apiVersion: batch/v1
kind: CronJob
spec:
  schedule: "@daily"
  jobTemplate:
    spec:
      completionMode: Indexed
      completions: 8
      parallelism: 8
      backoffLimitPerIndex: 1
      maxFailedIndexes: 3
      successPolicy: {rules: [{succeededIndexes: "0,2-4", succeededCount: 2}]}
      podFailurePolicy:
        rules:
          - {action: FailIndex, onExitCodes: {containerName: web, operator: In, values: [1, 42]}}
          - {action: Ignore, onPodConditions: [{type: DisruptionTarget}]}
      template:
        metadata: {labels: {app: web}}
        spec: {restartPolicy: Never, containers: [{name: web, image: "nginx:1.27"}]}
status:
  active: [{kind: Job, name: a}]
