# Each alert has a section in docs/operate/troubleshooting.md. Dropping `instance` and `pod` lets one outlast a change of leader.
groups:
  - name: tombolo-fleet
    rules:
      - alert: TomboloFleetMetricsStale
        expr: absent(time() - tombolo_fleet_collected_timestamp_seconds < 300 and tombolo_fleet_unreadable_resources == 0)
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "No leader reports on the whole fleet"}
      - alert: TomboloSchedulerDown
        expr: max by (job) (tombolo_problems{reason="NoLeader"})
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "The scheduler is not running"}
      - alert: TomboloTunnelLost
        expr: max without (instance, pod) (tombolo_cluster_tunnel_connected) == 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "Cluster {{ $labels.name }} has lost its tunnel"}
      - alert: TomboloClusterNotReady
        expr: max without (instance, pod) (tombolo_cluster_ready) == 0
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "Cluster {{ $labels.name }} is not ready"}
      - alert: TomboloDeliveryPaused
        expr: max without (instance, pod) (tombolo_pause_start_timestamp_seconds) < time() - 3600
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.kind }} {{ $labels.namespace }}/{{ $labels.name }} is paused{{ with $labels.user }} by {{ . }}{{ end }}{{ with $value }} since {{ humanizeTimestamp . }}{{ end }}"}
      - alert: TomboloSubscriptionUnhealthy
        # While no leader reports, the alert keeps itself, and so its age.
        expr: |-
          max without (instance, pod, reason, alertname, alertstate, severity) (
          tombolo_subscription_state{reason!~"Available|ClustersNotReady|NoFeeds|Paused"}
          or ALERTS{alertname="TomboloSubscriptionUnhealthy"} unless on (job) tombolo_fleet_collected_timestamp_seconds)
        for: 15m
        labels: {severity: critical}
        annotations: {summary: "Subscription {{ $labels.namespace }}/{{ $labels.name }} is not healthy"}
      - alert: TomboloRolloutFailed
        expr: max without (instance, pod, phase, reason) (tombolo_rollout_state{phase=~"Failed|RollingBack|RolledBack"})
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "Rollout {{ $labels.namespace }}/{{ $labels.name }} has failed"}
      - alert: TomboloRolloutBlocked
        expr: max without (instance, pod, phase, reason) (tombolo_rollout_state{reason=~"RolloutBlocked|RolloutFailed|InvalidRollout|AnotherRollout",phase!="Failed"})
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "Rollout {{ $labels.namespace }}/{{ $labels.name }} cannot go on"}
      - alert: TomboloSourceNotSynced
        expr: max without (instance, pod, reason) (tombolo_source_state{reason!~"Synced|Suspended|Excluded"})
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "Source {{ $labels.namespace }}/{{ $labels.name }} is not synced"}
      - alert: TomboloSearchUnavailable
        expr: min by (job) (tombolo_search_available == 0 or tombolo_search_database_up == 0)
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Search is unavailable"}
      - alert: TomboloSearchLagging
        expr: max without (instance, pod) (tombolo_search_lag_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Search is out of sync with cluster {{ $labels.name }}"}
      - alert: TomboloEdgeNodesAtRisk
        expr: max without (instance, pod) (tombolo_edge_nodes_at_risk) > 0
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "Edge nodes of cluster {{ $labels.name }} may not survive a reboot offline"}
      - alert: TomboloSiteUnhealthy
        # A crashing pod without a readiness probe is ready now and then.
        expr: max without (instance, pod, level) (max_over_time(tombolo_site_problems{level="Error"}[2m]))
        for: 10m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.reason }} in cluster {{ $labels.name }}{{ with $labels.pool }}, pool {{ . }}{{ end }}"}
      - alert: TomboloSiteDegraded
        expr: max without (instance, pod, level) (tombolo_site_problems{level="Warning",reason!="EdgeNodesAtRisk"})
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.reason }} in cluster {{ $labels.name }}{{ with $labels.pool }}, pool {{ . }}{{ end }}"}
  - name: tombolo
    rules:
      - alert: TomboloTargetDown
        expr: up{job=~"tombolo.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A replica of {{ $labels.job }} is down"}
      - alert: TomboloCertificateExpiring
        expr: |-
          (tombolo_certificate_expiration_timestamp_seconds
          or max without (instance, pod) (tombolo_cluster_credential_expiration_timestamp_seconds{credential="ca"})
          or max without (instance, pod) (tombolo_search_credential_expiration_timestamp_seconds{credential!="token"})) - time() < 14 * 86400
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "A certificate expires within 14 days"}
      - alert: TomboloTokenExpiring
        expr: |-
          max without (instance, pod) (tombolo_cluster_credential_expiration_timestamp_seconds{credential=~"agent-token|deployer-token"}
          or tombolo_search_credential_expiration_timestamp_seconds{credential="token"}) - time() < 3 * 3600
          or max without (instance, pod) (tombolo_cluster_credential_expiration_timestamp_seconds{credential="agent-token"}) - time() < 7 * 86400
          and ignoring (credential) max without (instance, pod) (tombolo_cluster_ready) == 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "A token of cluster {{ $labels.name }} is not being renewed"}
      - alert: TomboloBackupStale
        expr: time() - tombolo_backup_last_success_timestamp_seconds > 1.5 * tombolo_backup_interval_seconds
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "A scheduled backup is overdue"}
      - alert: TomboloStoreReadOnly
        expr: tombolo_store_read_only == 1
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The embedded control plane refuses writes"}
