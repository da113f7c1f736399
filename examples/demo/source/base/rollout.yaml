# Each overlay links to this file. With kustomize, it would be a resource of the base.
apiVersion: apps.tombolo.io/v1alpha1
kind: Rollout
metadata:
  name: baseline
spec:
  subscription: baseline
  waves:
    - name: staging
      clusterSelector: {matchLabels: {stage: staging}}
    - name: production
      clusterSelector: {matchLabels: {stage: production}}
      approval: true
      optional: true
  # A cluster that is unavailable for this long has failed, and all are rolled back.
  progressDeadline: 30s
