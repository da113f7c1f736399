//! Tests of assigning clusters to waves.

use super::*;

#[test]
fn every_bound_cluster_is_in_one_wave() {
    let spec = json!({"waves": [{"name": "canary", "clusterSelector": {"matchLabels": {"stage": "canary"}}},
        {"name": "some", "count": 1}]});
    let fleet = Fleet::new("abc", &spec);
    let cluster = |namespace: &str, name: &str| {
        let found = fleet.world.get(&clusters::MANAGED_CLUSTERS, namespace, name);
        found.cloned()
    };
    let (rollouts, bases) = (
        fleet.world.list(&rollouts::ROLLOUTS),
        fleet.world.list(&apps::BASES),
    );
    let found = waves(&rollouts, &fleet.subscription(), &bases, &cluster);
    let found: Vec<(&str, &str)> = found
        .iter()
        .map(|(namespace, wave)| (&**namespace, &**wave))
        .collect();
    assert_eq!(found, [("ns-a", "some"), ("ns-b", "rest"), ("ns-c", "canary")]);
    assert!(waves(&[], &fleet.subscription(), &bases, &cluster).is_empty());
}

#[test]
fn a_count_takes_clusters_that_run_replicas_first() {
    for (shares, expected) in [
        (json!({"web": [1, 1, 1]}), "a=1 b=- c=-"),
        (json!({"web": [0, 1, 1], "whole": []}), "a=- b=1 c=-"),
        (json!({"web": [0, 1, 1], "api": [1, 0, 1]}), "a=- b=- c=1"),
        (json!({"web": [0, 0, 0]}), "a=1 b=- c=-"),
    ] {
        let spec = json!({"waves": [{"name": "canary", "count": 1}], "successTime": "1m"});
        let mut fleet = Fleet::new("abc", &spec);
        let mut subscription = fleet.subscription();
        subscription["status"]["replicas"] = shares;
        fleet.world.put(&apps::SUBSCRIPTIONS, subscription);
        fleet.check(&format!("Progressing 1/2 1/3 {expected}"));
    }
}

#[test]
fn a_cluster_that_joins_or_returns_is_verified_in_the_wave_that_updates_it() {
    let changes: [fn(&mut Fleet, bool); 2] = [
        |fleet, is_present| fleet.bind(if is_present { "ab" } else { "b" }),
        |fleet, is_present| fleet.set_ready('a', is_present),
    ];
    for set_present in changes {
        let mut fleet = stable("ab", &json!({}));
        fleet.set_rollout(
            "ro",
            &json!({"waves": [{"count": 1}], "successTime": "1m", "progressDeadline": "5m"}),
        );
        set_present(&mut fleet, false);
        fleet.set_image("bad-a");
        fleet.converge();
        set_present(&mut fleet, true);
        for _ in 0..3 {
            fleet.pass_time(60);
            fleet.check("Progressing 2/2 2/2 a=bad-a b=bad-a");
        }
        fleet.pass_time(300);
        fleet.converge();
        assert_eq!(fleet.rollout()["status"]["phase"], "RolledBack");
    }
}
