# The rollout strategy of the Subscription `shop`. Apply this before the Subscription: then its first version goes in
# waves too. `tombolo rollout status shop -w` follows it.
apiVersion: apps.tombolo.io/v1alpha1
kind: Rollout
metadata:
  name: shop
  namespace: default
spec:
  subscription: shop
  waves:
    # First the canary clusters,
    - name: canary
      clusterSelector:
        matchLabels:
          clusters.clusternet.io/cluster-name: member-1
      # which fail if any pod in the namespace is OOM-killed or starts to crash before successTime ends;
      checks:
        - query: kind:pod ns:shop status:OOMKilled,CrashLoopBackOff
          max: 0
    # then 10% of all clusters; the others come last.
    - name: tenth
      count: 10%
  # How many clusters of a wave are updated at a time.
  maxConcurrent: 25%
  # The next wave begins when this one has been available for this long.
  successTime: 2s
  # A cluster that is unavailable for this long has failed,
  progressDeadline: 10s
  # and if more clusters than this fail, all are rolled back to the stable version.
  failureThreshold: 0
  onFailure: RollBack
