//! The election of pool leaders, their ConfigMap and their ClusterRole.

use std::sync::Arc;
use std::time::Duration;

use edge_api::NODE_POOLS;
use edge_api::builtin::{CLUSTER_ROLES, CONFIG_MAPS};
use jiff::{SignedDuration, Timestamp};
use machinery::json::{items, text};
use machinery::reconcile::{Next, Plan};
use machinery::{meta, names};
use pools_plan::node_pool::{leader_config, leaders};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::node_pools::{apply_plan, pool, property_config};
use crate::objects::Objects;

const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

/// Builds one node per word. A word is a digit N, for the address 10.0.0.N, followed by flags: `-` means not ready,
/// `+` that readiness changed 10 s ago, `x` no InternalIP, and `m` that the node has the leader label.
fn nodes(text: &str) -> Vec<Arc<Value>> {
    let node = |word: &str| {
        let since = NOW - SignedDuration::from_secs(if word.contains('+') { 10 } else { 600 });
        let status = if word.contains('-') { "Unknown" } else { "True" };
        let address = if word.contains('x') {
            "ExternalIP"
        } else {
            "InternalIP"
        };
        Arc::new(json!({
            "metadata": {"name": &word[..1], "labels": {"leader": word.contains('m').to_string()}},
            "status": {
                "conditions": [{"type": "Ready", "status": status, "lastTransitionTime": since.to_string()}],
                "addresses": [{"type": address, "address": format!("10.0.0.{}", &word[..1])}],
            },
        }))
    };
    text.split_whitespace().map(node).collect()
}

fn pool_with_leaders(strategy: &str, replicas: usize, leaders: &str) -> Value {
    let mut pool = pool(json!({
        "enableLeaderElection": strategy != "off", "leaderElectionStrategy": strategy, "leaderReplicas": replicas,
        "leaderNodeLabelSelector": {"leader": "true"},
    }));
    let endpoint = |name| json!({"nodeName": name, "address": format!("10.0.0.{name}")});
    let endpoints: Vec<Value> = leaders.split_whitespace().map(endpoint).collect();
    pool["status"] = json!({"leaderEndpoints": endpoints, "leaderNum": endpoints.len()});
    pool
}

fn run_election(pool: &Value, nodes: &[Arc<Value>]) -> Value {
    let pool = apply_plan(&NODE_POOLS, pool, leaders::plan(pool, nodes, NOW));
    assert!(!leaders::plan(&pool, nodes, NOW).has_writes(), "{pool}");
    assert_eq!(pool["status"]["leaderNum"], leader_names(&pool).len());
    pool
}

fn leader_names(pool: &Value) -> Vec<&str> {
    let mut names: Vec<_> = items(&pool["status"]["leaderEndpoints"])
        .map(|it| it["nodeName"].as_str().unwrap())
        .collect();
    names.sort_unstable();
    names
}

#[test]
fn the_election_is_sticky_and_picks_ready_nodes_with_an_address() {
    for (strategy, replicas, before, members, expected, reason) in [
        ("random", 1, "", "1 2- 3x 4- 5-x", "1", "LeaderElected"),
        ("mark", 2, "", "1 2m 3 4-m 5m", "2 5", "LeaderElected"),
        ("mark", 1, "", "1 2", "", "NoCandidate"),
        ("mark", 1, "1", "1 2m", "2", "LeaderElected"),
        ("random", 1, "1", "1- 2", "2", "LeaderElected"),
        ("random", 1, "2 1", "1 2", "2", "LeaderElected"),
        ("random", 1, "1", "1 2 3", "1", "LeaderElected"),
        ("random", 1, "3", "1 2 3", "3", "LeaderElected"),
        ("random", 2, "1 2", "1 2-", "1", "LeaderElected"),
        ("random", 1, "9", "1-", "", "NoCandidate"),
        // The pool is disconnecting, offline or reconnecting.
        ("random", 1, "1", "1-+ 2", "1", "LeaderNotReady"),
        ("random", 1, "1", "1- 2-", "1", "LeaderNotReady"),
        ("random", 1, "1", "1- 2+", "1", "LeaderNotReady"),
        ("random", 1, "", "1+", "1", "LeaderElected"),
        ("off", 1, "1", "1 2", "", ""),
    ] {
        let case = format!("{strategy} {replicas} [{before}] [{members}]");
        let old = pool_with_leaders(strategy, replicas, before);
        let new = run_election(&old, &nodes(members));
        assert_eq!(leader_names(&new).join(" "), expected, "{case}");
        assert_eq!(text(&new["status"]["conditions"][0]["reason"]), reason, "{case}");
        let changed = leader_names(&old) != leader_names(&new);
        assert_eq!(
            new["status"]["leaderLastElectedTime"] == NOW.to_string(),
            changed,
            "{case}"
        );
    }
}

#[test]
fn a_pool_without_an_election_is_not_written() {
    assert_eq!(leaders::plan(&pool(json!({})), &nodes("1"), NOW), Plan::default());
}

#[test]
fn an_unready_leader_is_replaced_after_the_stabilization_window() {
    let (pool, nodes) = (pool_with_leaders("random", 1, "1"), nodes("1- 2+"));
    assert_eq!(
        leaders::plan(&pool, &nodes, NOW).next,
        Next::RequeueAfter(Duration::from_secs(20))
    );
    let later = leaders::plan(&pool, &nodes, NOW + SignedDuration::from_secs(20));
    assert_eq!(leader_names(&apply_plan(&NODE_POOLS, &pool, later)), ["2"]);
}

#[test]
fn a_leader_stays_elected_after_an_address_change() {
    let mut pool = pool_with_leaders("random", 1, "2");
    pool["status"]["leaderEndpoints"][0]["address"] = json!("10.9.9.9");
    let endpoints = &run_election(&pool, &nodes("1 2 3"))["status"]["leaderEndpoints"];
    assert_eq!(*endpoints, json!([{"nodeName": "2", "address": "10.0.0.2"}]));
}

#[test]
fn the_mark_strategy_without_a_selector_elects_any_node() {
    let pool = pool(json!({"enableLeaderElection": true, "leaderElectionStrategy": "mark"}));
    assert_eq!(leader_names(&run_election(&pool, &nodes("1"))), ["1"]);
}

fn resource(group: &str, resource: &str) -> Value {
    json!({"group": group, "version": "v1", "resource": resource})
}

fn config_map(objects: &mut Objects, pool: &Value, nodes: &[Arc<Value>]) -> Value {
    let name = format!("leader-hub-{}", meta::name(pool));
    let plan = |objects: &Objects| {
        leader_config::plan_config_map(pool, nodes, objects.get(&CONFIG_MAPS, "edge", &name), "edge")
    };
    objects.apply(plan(objects));
    assert_eq!(plan(objects), Plan::default());
    objects.get(&CONFIG_MAPS, "edge", &name).unwrap().clone()
}

#[test]
fn the_config_map_has_only_the_keys_that_proxies_read() {
    let mut objects = Objects::default();
    let stale = json!({"metadata": {"namespace": "edge", "name": "leader-hub-p"}, "data": {"leaders": "x", "other": "y"}});
    objects.insert(&CONFIG_MAPS, stale);
    let mut pool = pool_with_leaders("random", 2, "2 1");
    pool["spec"]["poolScopeMetadata"] = json!([
        resource("discovery.k8s.io", "endpointslices"),
        resource("", "services")
    ]);
    let map = config_map(&mut objects, &pool, &[]);
    let data = json!({
        "leaders": "1/10.0.0.1,2/10.0.0.2", "pool-scoped-metadata": "/v1/services,discovery.k8s.io/v1/endpointslices",
        "interconnectivity": "false", "enable-leader-election": "true", "members": "",
    });
    assert_eq!(map["data"], data);
    assert_eq!(
        meta::label(&map, "openyurt.io/configmap-name"),
        Some("leader-hub-p")
    );
    assert_eq!(map["metadata"]["ownerReferences"][0]["uid"], "u");
}

#[test]
fn the_config_map_lists_the_addresses_of_a_pool_of_up_to_a_hundred_nodes() {
    let node = |number: u8| {
        let address = json!({"type": if number == 2 { "ExternalIP" } else { "InternalIP" }, "address": format!("10.0.0.{number}")});
        Arc::new(json!({"metadata": {"name": format!("n{number}")}, "status": {"addresses": [address]}}))
    };
    let (mut objects, pool) = (Objects::default(), pool(json!({})));
    let mut members = |count: u8| {
        let map = config_map(&mut objects, &pool, &Vec::from_iter((1..=count).rev().map(node)));
        map["data"]["members"].as_str().unwrap().to_owned()
    };
    assert_eq!(members(3), "n1/10.0.0.1,n3/10.0.0.3");
    assert_eq!(members(100).split(',').count(), 99);
    assert_eq!(members(101), "");
}

#[test]
fn a_pool_with_the_longest_name_and_no_leaders_has_a_valid_config_map() {
    let mut pool = pool(json!({}));
    pool["metadata"]["name"] = json!(format!("{}-{}", "a".repeat(51), "b".repeat(11)));
    let map = config_map(&mut Objects::default(), &pool, &[]);
    assert_eq!(map["data"]["leaders"], "");
    assert_eq!(
        names::validate_label_value(meta::label(&map, "openyurt.io/configmap-name").unwrap()),
        Ok(())
    );
}

#[test]
fn the_cluster_role_has_one_rule_for_each_group_and_no_wildcard() {
    let discovery = "discovery.k8s.io";
    let pools = [
        ("", "services"),
        (discovery, "endpointslices"),
        (discovery, "endpoints"),
        ("*", "pods"),
        ("", "*"),
    ]
    .map(|(group, name)| Arc::new(pool(json!({"poolScopeMetadata": [resource(group, name)]}))));
    let mut objects = Objects::default();
    objects.apply(leader_config::plan_cluster_role(&pools, None));
    let rule = |group: &str, resources: &[&str]| json!({"apiGroups": [group], "resources": resources, "verbs": ["list", "watch"]});
    let role = objects.get(&CLUSTER_ROLES, "", "yurt-hub-multiplexer").unwrap();
    assert_eq!(
        role["rules"],
        json!([
            rule("", &["services"]),
            rule(discovery, &["endpoints", "endpointslices"])
        ])
    );
    for (rules, writes) in [
        (
            [
                rule(discovery, &["endpointslices", "endpoints"]),
                rule("", &["services"]),
            ],
            false,
        ),
        (
            [
                rule("", &["pods"]),
                rule(discovery, &["endpoints", "endpointslices"]),
            ],
            true,
        ),
        (
            [
                rule("apps", &["services"]),
                rule(discovery, &["endpoints", "endpointslices"]),
            ],
            true,
        ),
    ] {
        assert_eq!(
            leader_config::plan_cluster_role(&pools, Some(&json!({"rules": rules}))).has_writes(),
            writes,
            "{rules:?}"
        );
    }
}

proptest! {
    #![proptest_config(property_config())]

    #[test]
    fn a_ready_leader_is_never_replaced(
        replicas in 1_usize..4,
        steps in prop::collection::vec(prop::collection::vec("-?[+x]?", 0..6), 1..6),
    ) {
        let mut pool = pool_with_leaders("random", replicas, "");
        for states in steps {
            let words: Vec<String> = states.iter().enumerate().map(|(index, state)| format!("{index}{state}")).collect();
            let is_ready = |name: &&str| words.iter().any(|word| word.trim_end_matches('+') == *name);
            let next = run_election(&pool, &nodes(&words.join(" ")));
            let (before, after) = (leader_names(&pool), leader_names(&next));
            prop_assert!(before.iter().copied().filter(is_ready).all(|name| after.contains(&name)));
            prop_assert!(after.iter().all(|name| is_ready(name) || before.contains(name)));
            let ready = states.iter().filter(|state| ["", "+"].contains(&state.as_str())).count();
            prop_assert!((ready.min(replicas)..=replicas).contains(&after.len()));
            pool = next;
        }
    }
}
