use std::sync::Arc;

use edge_api::health::{self, Reason, Subject};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::overview::{Scope, Snapshot, report};

fn problem(reason: Reason, name: &str, pools: &[&str], message: &str) -> health::Problem {
    let object = json!({"metadata": {"namespace": "shop", "name": name}});
    health::Problem {
        subject: if name.is_empty() {
            Subject::new(reason)
        } else {
            Subject::of(reason, "YurtAppSet", &object)
        },
        message: message.to_owned(),
        pools: pools.iter().map(|it| (*it).to_owned()).collect(),
        pool_count: pools.len(),
        since: "1970-01-01T00:00:00Z".to_owned(),
    }
}

fn cluster(name: &str, problems: &[health::Problem]) -> Value {
    json!({"metadata": {"namespace": name, "name": name}, "status": {
        "agentVersion": concat!("tombolo/", env!("CARGO_PKG_VERSION")), "conditions": [{"type": "Ready", "status": "True"}],
        "problemReport": {"agentVersion": concat!("tombolo/", env!("CARGO_PKG_VERSION")), "problems": problems},
    }})
}

fn fleet(clusters: impl IntoIterator<Item = Value>) -> Snapshot {
    Snapshot {
        clusters: Some(clusters.into_iter().map(Arc::new).collect()),
        ..Snapshot::default()
    }
}

fn lines(snapshot: &Snapshot) -> Vec<String> {
    let problems = report(snapshot).problems.into_iter();
    problems
        .flat_map(|it| [it.summary].into_iter().chain(it.causes))
        .collect()
}

fn reasons(snapshot: &Snapshot) -> Vec<&'static str> {
    report(snapshot).problems.iter().map(|it| it.reason).collect()
}

#[test]
fn one_cause_is_one_problem_in_all_clusters_and_pools() {
    let till = |pools, message| problem(Reason::NotReadyInPool, "till", pools, message);
    let offline = health::Problem {
        pool_count: 30,
        ..problem(Reason::PoolOffline, "", &["z"], "no node reports")
    };
    let snapshot = fleet([
        cluster("a", &[till(&["x", "y"], "crashes"), offline]),
        cluster("b", &[till(&["x"], "crashes"), till(&["w"], "bad image")]),
    ]);
    let expected = [
        "30 pools are offline",
        "a/z and 29 more: no node reports",
        "YurtAppSet shop/till is not ready in 4 pools",
        "a/x, a/y, b/x: crashes",
        "b/w: bad image",
    ];
    assert_eq!(lines(&snapshot), expected);
    assert!(!report(&snapshot).healthy);
}

#[test]
fn every_reason_has_a_next_step_without_a_members_text() {
    for reason in [
        Reason::PoolOffline,
        Reason::PoolNodesNotReady,
        Reason::EdgeNodesAtRisk,
        Reason::RegionWithoutEndpoint,
        Reason::NotReadyInPool,
        Reason::NoPoolSelected,
        Reason::NoEndpointInPool,
        Reason::ProxyUpgradeFailed,
    ] {
        let found = report(&fleet([cluster(
            "a",
            &[problem(reason, "$(id)", &["`id`"], "\u{1b}[2J")],
        )]))
        .problems
        .remove(0);
        assert_eq!(found.reason, json!(reason));
        assert!(!found.hints.is_empty() && found.hints.iter().all(|it| !it.command.contains(['$', '`'])));
        assert!(!found.causes[0].contains('\u{1b}'));
    }
}

#[test]
fn a_stale_report_is_ignored_and_an_unknown_reason_is_not() {
    for (pointer, value, expected) in [
        ("/status/agentVersion", "v0.18.0", &[][..]),
        ("/status/conditions/0/status", "Unknown", &["ClusterNotReady"]),
        (
            "/status/problemReport/problems/0/reason",
            "Newer",
            &["ClusterProblem"],
        ),
    ] {
        let mut cluster = cluster("a", &[problem(Reason::PoolOffline, "", &["z"], "")]);
        *cluster.pointer_mut(pointer).unwrap() = json!(value);
        assert_eq!(reasons(&fleet([cluster])), expected);
    }
}

#[test]
fn the_hubs_own_sites_count_also_after_their_lease_expires() {
    assert_eq!(
        (edge_api::NAMESPACE, health::LEASE),
        (fleet_api::problems::LEASE_NAMESPACE, fleet_api::problems::LEASE)
    );
    let problems = json!([problem(Reason::PoolOffline, "", &["z"], "no node reports")]);
    let mut snapshot = fleet([]);
    snapshot.hub.site_lease = Some(json!({
        "metadata": {"annotations": {health::PROBLEMS_ANNOTATION: problems.to_string()}},
        "spec": {"renewTime": "1970-01-01T00:00:00.000000Z", "leaseDurationSeconds": 300},
    }));
    assert_eq!(
        lines(&snapshot),
        ["1 pool is offline", "(hub)/z: no node reports"]
    );
    snapshot.now = Timestamp::from_second(301).unwrap();
    assert_eq!(reasons(&snapshot), ["PoolOffline", "SitesNotChecked"]);
    snapshot.scope = Scope::Cluster;
    assert!(reasons(&snapshot).is_empty());
}
