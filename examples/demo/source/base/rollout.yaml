# Each overlay links to this file. With kustomize, it would be a resource of the base.
apiVersion: apps.tombolo.io/v1alpha1
kind: Rollout
metadata:
  name: baseline
spec:
  subscription: baseline
  # A cluster that is unavailable for this long has failed, and all are rolled back.
  progressDeadline: 30s
  waves:
    - name: staging
      clusterSelector: {matchLabels: {stage: staging}}
    - name: production
      clusterSelector: {matchLabels: {stage: production}}
      approval: true
      optional: true
      # A check rolls back if any pod in the namespace is OOM-killed or starts to crash in the wave's successTime.
      checks:
        - query: kind:pod ns:default status:OOMKilled,CrashLoopBackOff
      successTime: 2s
