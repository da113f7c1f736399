apiVersion: batch/v1
kind: Job
spec:
  activeDeadlineSeconds: 60
  ttlSecondsAfterFinished: 60
  template:
    metadata: {labels: {app: web}}
    spec: {restartPolicy: Never, containers: [{name: web, image: "nginx:1.27"}]}
status:
  startTime: "2025-01-01T00:00:00Z"
  completionTime: "2025-01-01T00:01:00Z"
  succeeded: 1
  conditions: [{type: SuccessCriteriaMet, status: "True"}, {type: Complete, status: "True"}]
---
apiVersion: batch/v1
kind: Job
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
  startTime: "2025-01-01T00:00:00Z"
  active: 2
  ready: 1
  failed: 1
  completedIndexes: 0-2,5
  failedIndexes: "4"
  uncountedTerminatedPods: {succeeded: [a], failed: [b]}
---
apiVersion: batch/v1
kind: Job
spec:
  suspend: true
  managedBy: example.com/queue
  manualSelector: true
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {restartPolicy: OnFailure, nodeSelector: {disk: ssd}, containers: [{name: web, image: "nginx:1.27"}]}
status:
  conditions: [{type: FailureTarget, status: "True"}]
