//! The fleet's gauges. A series is about one cluster or one application, never about a pair. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::clusters::ManagedCluster;
use fleet_api::pause::Pause;
use fleet_api::problems::ReportedProblem;
use fleet_api::reasons::READY;
use fleet_api::{annotations, clusters, labels, secret};
use jiff::Timestamp;
use kube_http::metrics::Gauges;
use kube_http::pki::expiry;
use machinery::meta;
use serde_json::{Value, json};

use crate::overview::{self, HUB_NAME, Report, Snapshot, condition};

/// The most series of one reason that name a pool of one cluster.
const MAX_POOLS: usize = 20;

type Gauge = [&'static str; 2];

const COLLECTED: Gauge = [
    "tombolo_fleet_collected_timestamp_seconds",
    "When the fleet's gauges were computed",
];
const SKIPPED: Gauge = [
    "tombolo_fleet_unreadable_resources",
    "Kinds that are missing from the gauges because they cannot be listed",
];
const PROBLEMS: Gauge = ["tombolo_problems", "Objects that tombolo status reports"];
const CLUSTERS: Gauge = [
    "tombolo_clusters",
    "Clusters by whether they are Ready and connected",
];
const CLUSTER_READY: Gauge = [
    "tombolo_cluster_ready",
    "Whether a cluster's condition Ready is True",
];
const AGENT: Gauge = ["tombolo_cluster_agent_info", "The version of a cluster's agent"];
const TUNNEL: Gauge = [
    "tombolo_cluster_tunnel_connected",
    "Whether a cluster's tunnel is connected",
];
const AT_RISK: Gauge = [
    "tombolo_edge_nodes_at_risk",
    "Edge nodes that may not survive a reboot offline",
];
const SITE: Gauge = [
    "tombolo_site_problems",
    "Problems that a cluster reports, by reason and node pool",
];
const CREDENTIAL: Gauge = [
    "tombolo_cluster_credential_expiration_timestamp_seconds",
    "When a credential of a cluster expires",
];
const HEALTHY: Gauge = [
    "tombolo_subscription_healthy",
    "Whether a Subscription is scheduled, applied and available",
];
const STATE: Gauge = [
    "tombolo_subscription_state",
    "A Subscription's state in tombolo status",
];
const BOUND: Gauge = [
    "tombolo_subscription_clusters",
    "Clusters that a Subscription is bound to",
];
const AVAILABLE: Gauge = [
    "tombolo_subscription_available_clusters",
    "Clusters in which a Subscription is available",
];
const ROLLOUT: Gauge = [
    "tombolo_rollout_state",
    "A Rollout's phase, and the reason of its condition Progressing",
];
const SOURCE: Gauge = [
    "tombolo_source_state",
    "The reason of a Source's condition Synced",
];
const PAUSE: Gauge = [
    "tombolo_pause_start_timestamp_seconds",
    "When the oldest pause of a cluster or Subscription began",
];
const SEARCH: Gauge = ["tombolo_search_available", "Whether the search API responds"];
const LAG: Gauge = [
    "tombolo_search_lag_seconds",
    "How long a PediaCluster has been out of sync",
];

fn seconds(time: &str) -> Option<i64> {
    time.parse().ok().map(Timestamp::as_second)
}

fn id(object: &Value) -> [(&str, &str); 2] {
    [
        ("namespace", meta::namespace(object)),
        ("name", meta::name(object)),
    ]
}

/// Reduces a Secret to the expiries of its credentials, so that the informer holds none of them.
pub(crate) fn expiries(object: Value) -> Value {
    let data = |key| secret::text(&object, key).unwrap_or_default();
    json!({
        "metadata": Value::from_iter(id(&object)), "cluster": meta::label(&object, labels::CLUSTER_NAME),
        "deployer-token": expiry::token(&data("token")), "ca": expiry::bundle(&data("ca.crt")), "join-token": seconds(&data("expiration")),
    })
}

/// `credentials` are [`expiries`], and `nodes` the hub cluster's own edge nodes.
pub(crate) fn render(snapshot: &Snapshot, credentials: &[Arc<Value>], nodes: &[Arc<Value>]) -> String {
    let (report, mut gauges) = (overview::report(snapshot), Gauges::default());
    gauges.add(COLLECTED, &[], snapshot.now.as_second());
    gauges.add(SKIPPED, &[], report.skipped.len());
    let mut problems = BTreeMap::new();
    for problem in &report.problems {
        *problems.entry((problem.severity, problem.reason)).or_insert(0) += problem.objects.len().max(1);
    }
    for ((severity, reason), count) in problems {
        gauges.add(
            PROBLEMS,
            &[("level", &format!("{severity:?}")), ("reason", reason)],
            count,
        );
    }
    if let Some(counts) = report.clusters {
        gauges.add(CLUSTERS, &[("ready", "true")], counts.ready);
        gauges.add(CLUSTERS, &[("ready", "false")], counts.total - counts.ready);
    }
    gauges.add(
        AT_RISK,
        &[("name", HUB_NAME)],
        clusters::nodes_at_risk(nodes).count(),
    );
    add_sites(
        &mut gauges,
        &[("name", HUB_NAME)],
        &snapshot.hub.site_problems(snapshot.now),
    );
    add_clusters(&mut gauges, snapshot, credentials);
    add_applications(&mut gauges, snapshot, &report);
    add_pauses(&mut gauges, snapshot);
    if report.search.is_some() {
        gauges.add(SEARCH, &[], u8::from(snapshot.hub.search_error.is_none()));
    }
    for cluster in snapshot.pedia_clusters.iter().filter(|_| report.search.is_some()) {
        let since = overview::search_lag(cluster).and_then(|it| {
            it.1.map(Timestamp::as_second)
                .or_else(|| seconds(meta::creation_timestamp(cluster)))
        });
        gauges.add(
            LAG,
            &[("name", meta::name(cluster))],
            since.map_or(0, |it| (snapshot.now.as_second() - it).max(1)),
        );
    }
    gauges.to_text()
}

fn add_sites(gauges: &mut Gauges, cluster: &[(&str, &str)], problems: &[ReportedProblem]) {
    let mut by_reason = BTreeMap::<_, BTreeMap<String, usize>>::new();
    for problem in problems {
        let pools = by_reason.entry(overview::site_reason(problem)).or_default();
        for pool in problem
            .pools
            .iter()
            .map(String::as_str)
            .chain(problem.pools.is_empty().then_some(""))
        {
            *pools.entry(format!("{pool:.63}")).or_default() += 1;
        }
    }
    for ((severity, reason), pools) in by_reason {
        for (pool, count) in pools.into_iter().take(MAX_POOLS) {
            let labels = [
                ("level", &*format!("{severity:?}")),
                ("reason", reason),
                ("pool", &pool),
            ];
            gauges.add(SITE, &[cluster, &labels].concat(), count);
        }
    }
}

fn add_clusters(gauges: &mut Gauges, snapshot: &Snapshot, credentials: &[Arc<Value>]) {
    let published = BTreeMap::from_iter(credentials.iter().map(|it| (meta::namespace(it), it)));
    for cluster in snapshot.clusters.iter().flatten() {
        let id = id(cluster);
        add_sites(gauges, &id, &overview::site_problems(cluster));
        gauges.add(
            AGENT,
            &[
                id[0],
                id[1],
                (
                    "version",
                    &format!(
                        "{:.64}",
                        ManagedCluster::view(cluster)
                            .status()
                            .agent_version()
                            .unwrap_or_default()
                    ),
                ),
            ],
            1,
        );
        gauges.add(
            CLUSTER_READY,
            &id,
            u8::from(condition(cluster, READY)["status"] == "True"),
        );
        if let Some(tunnels) = snapshot
            .tunnels
            .as_ref()
            .filter(|_| ManagedCluster::view(cluster).uses_tunnel())
        {
            gauges.add(
                TUNNEL,
                &id,
                u8::from(tunnels.contains(ManagedCluster::view(cluster).spec().cluster_id())),
            );
        }
        gauges.add(
            AT_RISK,
            &id,
            fleet_api::view::unsigned::<u64>(ManagedCluster::view(cluster).status().edge_nodes_at_risk())
                .unwrap_or(0),
        );
        let in_secret = |name| {
            (
                name,
                published
                    .get(meta::namespace(cluster))
                    .and_then(|it| it[name].as_i64()),
            )
        };
        let agent = meta::annotation(cluster, annotations::CREDENTIAL_EXPIRY).and_then(seconds);
        for (name, expires) in [
            ("agent-token", agent),
            in_secret("deployer-token"),
            in_secret("ca"),
        ] {
            expires
                .into_iter()
                .for_each(|it| gauges.add(CREDENTIAL, &[id[0], id[1], ("credential", name)], it));
        }
    }
    for (name, expires) in BTreeMap::from_iter(
        credentials
            .iter()
            .filter_map(|it| it["cluster"].as_str().zip(it["join-token"].as_i64())),
    ) {
        gauges.add(
            CREDENTIAL,
            &[("name", name), ("credential", "join-token")],
            expires,
        );
    }
}

fn add_pauses(gauges: &mut Gauges, snapshot: &Snapshot) {
    let clusters = snapshot.clusters.as_deref().unwrap_or_default();
    let exists = BTreeSet::from_iter(clusters.iter().map(|it| meta::namespace(it)));
    let oldest = |it| {
        Pause::of_subscription(it)
            .filter(|it| exists.contains(it.0))
            .map(|it| it.1)
            .min_by_key(|it| it.since)
    };
    let clusters = clusters
        .iter()
        .filter_map(|it| Some(("Cluster", it, Pause::of_cluster(it)?)));
    let subscriptions = snapshot
        .subscriptions
        .iter()
        .filter_map(|it| Some(("Subscription", it, oldest(&**it)?)));
    for (kind, object, pause) in clusters.chain(subscriptions) {
        let labels = [id(object), [("kind", kind), ("user", &pause.by)]].concat();
        gauges.add(PAUSE, &labels, pause.since.map_or(0, Timestamp::as_second));
    }
}

fn add_applications(gauges: &mut Gauges, snapshot: &Snapshot, report: &Report) {
    for it in &report.subscriptions {
        let id = [("namespace", &*it.namespace), ("name", &it.name)];
        gauges.add(HEALTHY, &id, u8::from(it.healthy));
        gauges.add(STATE, &[id[0], id[1], ("reason", it.state)], 1);
        gauges.add(BOUND, &id, it.clusters);
        gauges.add(AVAILABLE, &id, it.available_clusters);
    }
    let reason = |object, kind| {
        (
            "reason",
            condition(object, kind)["reason"].as_str().unwrap_or("Pending"),
        )
    };
    for it in &snapshot.rollouts {
        gauges.add(
            ROLLOUT,
            &[
                id(it),
                [
                    (
                        "phase",
                        fleet_api::rollouts::Rollout::view(it).status().phase().as_str(),
                    ),
                    reason(it, fleet_api::reasons::PROGRESSING),
                ],
            ]
            .concat(),
            1,
        );
    }
    for it in &snapshot.sources {
        gauges.add(
            SOURCE,
            &[&id(it)[..], &[reason(it, fleet_api::sources::SYNCED)]].concat(),
            1,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fleet(clusters: usize, applications: usize) -> Snapshot {
        let cluster = |n| json!({"metadata": {"namespace": format!("n{n}"), "name": "c"}, "status": {"edgeNodesAtRisk": 2}});
        let bound = Vec::from_iter((0..clusters).map(|n| format!("n{n}/c")));
        let application = |n| json!({"metadata": {"namespace": "a", "name": format!("s{n}")}, "status": {"bindingClusters": bound}});
        Snapshot {
            clusters: Some((0..clusters).map(cluster).map(Arc::new).collect()),
            subscriptions: (0..applications).map(application).map(Arc::new).collect(),
            ..Snapshot::default()
        }
    }

    #[test]
    fn series_grow_with_clusters_plus_applications() {
        let lines = |clusters, applications| render(&fleet(clusters, applications), &[], &[]).lines().count();
        assert!(lines(20, 1) > lines(1, 1) && lines(1, 20) > lines(1, 1));
        assert_eq!(lines(20, 20) + lines(1, 1), lines(20, 1) + lines(1, 20));
    }

    #[test]
    fn what_objects_report_becomes_values_and_escaped_labels() {
        let mut snapshot = fleet(1, 0);
        snapshot.now = Timestamp::from_second(90).unwrap();
        snapshot.pedia_clusters = vec![Arc::new(
            json!({"metadata": {"name": "p", "creationTimestamp": "1970-01-01T00:00:30Z"}}),
        )];
        snapshot.rollouts = vec![Arc::new(json!({"status": {"phase": "a\"} 1\n"}}))];
        Arc::make_mut(&mut snapshot.clusters.as_mut().unwrap()[0])["metadata"]["annotations"] =
            json!({fleet_api::pause::CLUSTER: r#"{"by":"admin","since":"1970-01-01T00:00:07Z"}"#});
        let secret = expiries(
            json!({"metadata": {"namespace": "n0"}, "data": {"token": secret::encode("x.eyJleHAiOjQyfQ.y")}}),
        );
        snapshot.hub.site_lease = Some(json!({
            "metadata": {"annotations": {edge_api::health::PROBLEMS_ANNOTATION: r#"[{"reason":"PoolOffline","message":"","pools":["shop"]}]"#}},
            "spec": {"renewTime": "1970-01-01T00:00:00Z", "leaseDurationSeconds": 300},
        }));
        let text = render(&snapshot, &[Arc::new(secret)], &[]);
        for part in [
            r#"at_risk{namespace="n0",name="c"} 2"#,
            r#"reason="EdgeNodesAtRisk"} 1"#,
            r#"site_problems{name="(hub)",level="Error",reason="PoolOffline",pool="shop"} 1"#,
            r#"lag_seconds{name="p"} 60"#,
            r#"deployer-token"} 42"#,
            r#"kind="Cluster",user="admin"} 7"#,
            r#"phase="a\"} 1\n""#,
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
    }
}
