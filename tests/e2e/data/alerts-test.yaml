# For `promtool test rules`: each alert waits for its duration, and then fires for the broken object only.
rule_files: [../../../deploy/charts/tombolo/files/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'tombolo_fleet_collected_timestamp_seconds', values: '-300x30'}
      - {series: 'tombolo_fleet_unreadable_resources', values: '0x30'}
    alert_rule_test:
      - {alertname: TomboloFleetMetricsStale, eval_time: 4m}
      - alertname: TomboloFleetMetricsStale
        eval_time: 5m
        exp_alerts: [{exp_labels: {severity: critical}, exp_annotations: {summary: No leader reports on the whole fleet}}]
  - interval: 1m
    input_series:
      - {series: 'tombolo_problems{reason="NoLeader"}', values: '1x30'}
      - {series: 'tombolo_problems{job="fine",reason="Cordoned"}', values: '1x30'}
    alert_rule_test:
      - {alertname: TomboloSchedulerDown, eval_time: 4m}
      - alertname: TomboloSchedulerDown
        eval_time: 5m
        exp_alerts: [{exp_labels: {severity: critical}, exp_annotations: {summary: The scheduler is not running}}]
  - interval: 1m
    input_series:
      - {series: 'tombolo_cluster_tunnel_connected{namespace="a",name="b"}', values: '0x30'}
      - {series: 'tombolo_cluster_tunnel_connected{name="fine"}', values: '1x30'}
    alert_rule_test:
      - {alertname: TomboloTunnelLost, eval_time: 0m}
      - alertname: TomboloTunnelLost
        eval_time: 1m
        exp_alerts: [{exp_labels: {namespace: a, name: b, severity: warning}, exp_annotations: {summary: Cluster b has lost its tunnel}}]
  - interval: 1m
    input_series:
      - {series: 'tombolo_cluster_ready{namespace="a",name="b",pod="old-leader"}', values: '0x2 stale'}
      - {series: 'tombolo_cluster_ready{namespace="a",name="b",pod="new-leader"}', values: '_x3 0x30'}
      - {series: 'tombolo_cluster_ready{name="fine"}', values: '1x30'}
    alert_rule_test:
      - {alertname: TomboloClusterNotReady, eval_time: 4m}
      - alertname: TomboloClusterNotReady
        eval_time: 5m
        exp_alerts: [{exp_labels: {namespace: a, name: b, severity: critical}, exp_annotations: {summary: Cluster b is not ready}}]
  - interval: 1m
    input_series:
      - {series: 'tombolo_subscription_state{namespace="a",name="b",reason="NotAvailable"}', values: '1x30'}
      - {series: 'tombolo_subscription_state{name="fine",reason="Available"}', values: '1x30'}
      - {series: 'tombolo_subscription_state{name="offline",reason="ClustersNotReady"}', values: '1x30'}
    alert_rule_test:
      - {alertname: TomboloSubscriptionUnhealthy, eval_time: 14m}
      - alertname: TomboloSubscriptionUnhealthy
        eval_time: 15m
        exp_alerts: [{exp_labels: {namespace: a, name: b, severity: critical}, exp_annotations: {summary: Subscription a/b is not healthy}}]
  - interval: 1m
    input_series:
      - {series: 'tombolo_subscription_state{job="j",namespace="a",name="b",reason="NotAvailable"}', values: '1x4 stale _x7 1x4 stale'}
      - {series: 'tombolo_fleet_collected_timestamp_seconds{job="j"}', values: '1x4 stale _x7 1x20'}
    alert_rule_test:
      - alertname: TomboloSubscriptionUnhealthy
        eval_time: 15m
        exp_alerts: [{exp_labels: {job: j, namespace: a, name: b, severity: critical}, exp_annotations: {summary: Subscription a/b is not healthy}}]
      - {alertname: TomboloSubscriptionUnhealthy, eval_time: 19m}
  - interval: 1m
    input_series:
      - {series: 'tombolo_pause_start_timestamp_seconds{namespace="a",name="b",kind="Cluster",user="admin"}', values: '60x70'}
    alert_rule_test:
      - {alertname: TomboloDeliveryPaused, eval_time: 60m}
      - alertname: TomboloDeliveryPaused
        eval_time: 65m
        exp_alerts:
          - exp_labels: {namespace: a, name: b, kind: Cluster, user: admin, severity: warning}
            exp_annotations: {summary: "Cluster a/b is paused by admin since 1970-01-01 00:01:00 +0000 UTC"}
  - interval: 1m
    input_series:
      - {series: 'tombolo_rollout_state{namespace="a",name="b",phase="RolledBack"}', values: '1x30'}
      - {series: 'tombolo_rollout_state{name="fine",phase="Progressing"}', values: '1x30'}
    alert_rule_test:
      - {alertname: TomboloRolloutFailed, eval_time: 0m}
      - alertname: TomboloRolloutFailed
        eval_time: 1m
        exp_alerts: [{exp_labels: {namespace: a, name: b, severity: warning}, exp_annotations: {summary: Rollout a/b has failed}}]
  - interval: 1m
    input_series:
      - {series: 'tombolo_rollout_state{namespace="a",name="b",reason="RolloutBlocked"}', values: '1x30'}
      - {series: 'tombolo_rollout_state{name="fine",reason="WaitingForApproval"}', values: '1x30'}
    alert_rule_test:
      - {alertname: TomboloRolloutBlocked, eval_time: 14m}
      - alertname: TomboloRolloutBlocked
        eval_time: 15m
        exp_alerts: [{exp_labels: {namespace: a, name: b, severity: warning}, exp_annotations: {summary: Rollout a/b cannot go on}}]
  - interval: 1m
    input_series:
      - {series: 'tombolo_source_state{namespace="a",name="b",reason="FetchFailed"}', values: '1x30'}
      - {series: 'tombolo_source_state{name="fine",reason="Suspended"}', values: '1x30'}
    alert_rule_test:
      - {alertname: TomboloSourceNotSynced, eval_time: 9m}
      - alertname: TomboloSourceNotSynced
        eval_time: 10m
        exp_alerts: [{exp_labels: {namespace: a, name: b, severity: warning}, exp_annotations: {summary: Source a/b is not synced}}]
  - interval: 1m
    input_series:
      - {series: 'tombolo_search_available', values: '1x30'}
      - {series: 'tombolo_search_database_up', values: '0x30'}
    alert_rule_test:
      - {alertname: TomboloSearchUnavailable, eval_time: 4m}
      - alertname: TomboloSearchUnavailable
        eval_time: 5m
        exp_alerts: [{exp_labels: {severity: warning}, exp_annotations: {summary: Search is unavailable}}]
  - interval: 1m
    input_series:
      - {series: 'tombolo_search_lag_seconds{name="b"}', values: '601+60x30'}
      - {series: 'tombolo_search_lag_seconds{name="fine"}', values: '30x30'}
    alert_rule_test:
      - {alertname: TomboloSearchLagging, eval_time: 4m}
      - alertname: TomboloSearchLagging
        eval_time: 5m
        exp_alerts: [{exp_labels: {name: b, severity: warning}, exp_annotations: {summary: Search is out of sync with cluster b}}]
  - interval: 1m
    input_series:
      - {series: 'tombolo_edge_nodes_at_risk{namespace="a",name="b"}', values: '2x30'}
      - {series: 'tombolo_edge_nodes_at_risk{name="fine"}', values: '0x30'}
    alert_rule_test:
      - {alertname: TomboloEdgeNodesAtRisk, eval_time: 29m}
      - alertname: TomboloEdgeNodesAtRisk
        eval_time: 30m
        exp_alerts: [{exp_labels: {namespace: a, name: b, severity: warning}, exp_annotations: {summary: Edge nodes of cluster b may not survive a reboot offline}}]
  - interval: 1m
    input_series:
      - {series: 'tombolo_site_problems{name="b",level="Error",reason="NotReadyInPool",pool="shop"}', values: '1x4 stale 1x20'}
      - {series: 'tombolo_site_problems{name="b",level="Warning",reason="SitesNotChecked"}', values: '1x30'}
      - {series: 'tombolo_site_problems{name="b",level="Warning",reason="EdgeNodesAtRisk",pool="shop"}', values: '1x30'}
    alert_rule_test:
      - {alertname: TomboloSiteUnhealthy, eval_time: 9m}
      - alertname: TomboloSiteUnhealthy
        eval_time: 10m
        exp_alerts: [{exp_labels: {name: b, reason: NotReadyInPool, pool: shop, severity: critical}, exp_annotations: {summary: "NotReadyInPool in cluster b, pool shop"}}]
      - {alertname: TomboloSiteDegraded, eval_time: 14m}
      - alertname: TomboloSiteDegraded
        eval_time: 15m
        exp_alerts: [{exp_labels: {name: b, reason: SitesNotChecked, severity: warning}, exp_annotations: {summary: SitesNotChecked in cluster b}}]
  - interval: 1m
    input_series:
      - {series: 'up{job="tombolo-hub"}', values: '0x30'}
      - {series: 'up{job="other"}', values: '0x30'}
    alert_rule_test:
      - {alertname: TomboloTargetDown, eval_time: 4m}
      - alertname: TomboloTargetDown
        eval_time: 5m
        exp_alerts: [{exp_labels: {job: tombolo-hub, severity: warning}, exp_annotations: {summary: A replica of tombolo-hub is down}}]
  - interval: 1m
    input_series:
      - {series: 'tombolo_certificate_expiration_timestamp_seconds{certificate="ca"}', values: '1000000x30'}
      - {series: 'tombolo_cluster_credential_expiration_timestamp_seconds{credential="ca"}', values: '9000000x30'}
    alert_rule_test:
      - {alertname: TomboloCertificateExpiring, eval_time: 14m}
      - alertname: TomboloCertificateExpiring
        eval_time: 15m
        exp_alerts: [{exp_labels: {certificate: ca, severity: warning}, exp_annotations: {summary: A certificate expires within 14 days}}]
  - interval: 1m
    input_series:
      - {series: 'tombolo_cluster_credential_expiration_timestamp_seconds{namespace="a",name="b",credential="agent-token"}', values: '500000x30'}
      - {series: 'tombolo_cluster_ready{namespace="a",name="b"}', values: '0x30'}
      - {series: 'tombolo_cluster_credential_expiration_timestamp_seconds{name="short-lived",credential="agent-token"}', values: '50000x30'}
      - {series: 'tombolo_cluster_credential_expiration_timestamp_seconds{credential="join-token"}', values: '0x30'}
    alert_rule_test:
      - {alertname: TomboloTokenExpiring, eval_time: 14m}
      - alertname: TomboloTokenExpiring
        eval_time: 15m
        exp_alerts: [{exp_labels: {namespace: a, name: b, credential: agent-token, severity: warning}, exp_annotations: {summary: A token of cluster b is not being renewed}}]
  - interval: 1m
    input_series:
      - {series: 'tombolo_backup_last_success_timestamp_seconds', values: '-7200x30'}
      - {series: 'tombolo_backup_interval_seconds', values: '3600x30'}
    alert_rule_test:
      - {alertname: TomboloBackupStale, eval_time: 14m}
      - alertname: TomboloBackupStale
        eval_time: 15m
        exp_alerts: [{exp_labels: {severity: warning}, exp_annotations: {summary: A scheduled backup is overdue}}]
  - interval: 1m
    input_series:
      - {series: 'tombolo_store_read_only', values: '1x30'}
    alert_rule_test:
      - {alertname: TomboloStoreReadOnly, eval_time: 0m}
      - alertname: TomboloStoreReadOnly
        eval_time: 1m
        exp_alerts: [{exp_labels: {severity: critical}, exp_annotations: {summary: The embedded control plane refuses writes}}]
