# Alerts on the objects of all clusters, from the scrape jobs in prometheus.yaml.
groups:
  - name: search-objects
    rules:
      - alert: PodCrashLooping
        # A crashing pod has another status while it restarts.
        expr: max_over_time(tombolo_query_objects{job="search/pods-crash-looping"}[5m])
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "Pod {{ $labels.namespace }}/{{ $labels.name }} in {{ $labels.cluster }} keeps crashing"}
      - alert: PodImagePullFailing
        expr: tombolo_query_objects{job="search/pods-without-image"}
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "Pod {{ $labels.namespace }}/{{ $labels.name }} in {{ $labels.cluster }} cannot pull an image"}
      - alert: PodNotReady
        expr: tombolo_query_objects{job="search/pods-not-ready"}
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "Pod {{ $labels.namespace }}/{{ $labels.name }} in {{ $labels.cluster }} is not ready"}
      - alert: DeploymentReplicasUnavailable
        expr: tombolo_query_objects{job="search/deployments-unavailable"}
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "Deployment {{ $labels.namespace }}/{{ $labels.name }} in {{ $labels.cluster }} has unavailable replicas"}
      - alert: DeploymentRolloutStalled
        expr: tombolo_query_objects{job="search/deployments-stalled"}
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "The rollout of Deployment {{ $labels.namespace }}/{{ $labels.name }} in {{ $labels.cluster }} has stalled"}
      - alert: StatefulSetReplicasNotReady
        expr: tombolo_query_objects{job="search/statefulsets-not-ready"}
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "StatefulSet {{ $labels.namespace }}/{{ $labels.name }} in {{ $labels.cluster }} has too few ready replicas"}
      - alert: DaemonSetPodsUnavailable
        expr: tombolo_query_objects{job="search/daemonsets-unavailable"}
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "DaemonSet {{ $labels.namespace }}/{{ $labels.name }} in {{ $labels.cluster }} has unavailable pods"}
      - alert: JobFailed
        expr: tombolo_query_objects{job="search/jobs-failed"}
        labels: {severity: warning}
        annotations: {summary: "Job {{ $labels.namespace }}/{{ $labels.name }} in {{ $labels.cluster }} has failed; delete it to clear this alert"}
      - alert: NodeNotReady
        expr: tombolo_query_objects{job="search/nodes-not-ready"}
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "Node {{ $labels.name }} in {{ $labels.cluster }} is not ready"}
      - alert: NodeUnderPressure
        expr: tombolo_query_objects{job="search/nodes-under-pressure"}
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Node {{ $labels.name }} in {{ $labels.cluster }} is short of memory, disk or process IDs"}
  # While one of these fires, the silence of the others proves nothing. They cover every job whose name starts with search/.
  - name: search-coverage
    rules:
      - alert: SearchScrapeFailing
        expr: up{job=~"search/.+"} == 0 or absent(up{job=~"search/.+"})
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "Prometheus cannot scrape {{ or $labels.job \"search\" }}"}
      - alert: SearchClusterOutOfSync
        expr: min by (instance, cluster) (tombolo_query_cluster_in_sync{job=~"search/.+"}) == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "The counts of cluster {{ $labels.cluster }} are stale or incomplete; see kubectl get pediaclusters -o wide"}
      - alert: SearchCoversNoCluster
        expr: tombolo_query_clusters{job=~"search/.+"} == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.job }} covers no cluster; check its query and the permissions of its token"}
      - alert: SearchQuerySuspect
        expr: tombolo_query_warning{job=~"search/.+"}
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.job }} may never match: {{ $labels.message }}"}
