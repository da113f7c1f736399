apiVersion: policy/v1
kind: PodDisruptionBudget
spec: {minAvailable: 2, selector: {matchLabels: {app: $NAME}}, unhealthyPodEvictionPolicy: AlwaysAllow}
status:
  disruptionsAllowed: 1
  currentHealthy: 3
  desiredHealthy: 2
  expectedPods: 3
  conditions:
  - {type: DisruptionAllowed, status: "True", reason: SufficientPods, message: "", lastTransitionTime: "2020-01-01T00:00:00Z"}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
spec: {maxUnavailable: 25%, selector: {matchExpressions: [{key: app, operator: In, values: [$NAME]}]}}
status: {observedGeneration: 1, disruptedPods: {web: "2020-01-01T00:00:00Z"}}
