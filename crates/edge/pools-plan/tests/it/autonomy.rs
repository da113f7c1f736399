//! Pod binding, the endpoint webhooks and the node lifecycle.

use std::time::Duration;

use edge_api::builtin::{ENDPOINT_SLICES, ENDPOINTS, NODES, PODS};
use edge_api::keys::{
    AUTONOMY_ANNOTATION, AUTONOMY_DURATION_ANNOTATION, BINDING_ANNOTATION, EDGE_WORKER_LABEL,
    ORIGINAL_NOT_READY_TOLERATION_ANNOTATION, ORIGINAL_UNREACHABLE_TOLERATION_ANNOTATION,
};
use jiff::Timestamp;
use machinery::json::items;
use machinery::reconcile::{Action, Next, Plan};
use machinery::{ApiResource, meta};
use pools_plan::admission::{Lookups, Operation, Request, WEBHOOKS};
use pools_plan::autonomy::monitor::{self, Monitor, Settings};
use pools_plan::autonomy::{Autonomy, binding, lifecycle};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::node_pools::{apply_plan, property_config};
use crate::objects::merged;

const TAINTS: [&str; 2] = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];
const ORIGINAL_TOLERATION_ANNOTATIONS: [&str; 2] = [
    ORIGINAL_NOT_READY_TOLERATION_ANNOTATION,
    ORIGINAL_UNREACHABLE_TOLERATION_ANNOTATION,
];

fn edge_node(annotations: Value) -> Value {
    json!({"metadata": {"name": "n", "labels": {EDGE_WORKER_LABEL: "true"}, "annotations": annotations}})
}

fn node_with_autonomy_duration(duration: &str) -> Value {
    edge_node(json!({AUTONOMY_DURATION_ANNOTATION: duration}))
}

fn toleration(key: &str, seconds: Option<i64>) -> Value {
    merged(
        json!({"key": key, "operator": "Exists", "effect": "NoExecute"}),
        json!({"tolerationSeconds": seconds}),
    )
}

fn pod(tolerations: &[Value]) -> Value {
    json!({"metadata": {"namespace": "shop", "name": "p", "uid": "u"}, "spec": {"nodeName": "n", "tolerations": tolerations}})
}

fn default_pod() -> Value {
    pod(&TAINTS.map(|key| toleration(key, Some(300))))
}

fn plan_now<'a>(node: &Value, pods: impl IntoIterator<Item = &'a Value>) -> Plan {
    binding::plan(node, pods, Timestamp::UNIX_EPOCH)
}

fn pod_after_binding(node: &Value, pod: &Value) -> Value {
    let projected = Some(binding::project(pod.clone())).filter(|it| it["spec"]["nodeName"] == "n");
    apply_plan(&PODS, pod, plan_now(node, projected.as_ref()))
}

/// Returns, for each taint, the seconds after which Kubernetes evicts the Pod; `None` means never.
fn eviction_delays(pod: &Value) -> [Option<i64>; 2] {
    TAINTS.map(|taint| {
        let matches = |it: &&Value| (it["key"] == taint || it["key"] == "") && it["effect"] != "NoSchedule";
        items(&pod["spec"]["tolerations"])
            .find(matches)
            .map_or(Some(0), |it| it["tolerationSeconds"].as_i64())
    })
}

#[test]
fn classifies_node_autonomy() {
    for (node, expected) in [
        (edge_node(json!({})), Autonomy::Off),
        (
            edge_node(json!({AUTONOMY_ANNOTATION: "true"})),
            Autonomy::Unlimited,
        ),
        (edge_node(json!({AUTONOMY_ANNOTATION: "false"})), Autonomy::Off),
        (
            edge_node(json!({BINDING_ANNOTATION: "true", AUTONOMY_DURATION_ANNOTATION: "5s"})),
            Autonomy::Unlimited,
        ),
        (node_with_autonomy_duration("1h30m"), Autonomy::Seconds(5400)),
        (node_with_autonomy_duration("0"), Autonomy::Unlimited),
        (node_with_autonomy_duration("-5s"), Autonomy::Unlimited),
        (node_with_autonomy_duration(""), Autonomy::Off),
        (node_with_autonomy_duration("7d"), Autonomy::Seconds(7 * 86_400)),
        (node_with_autonomy_duration("1.5d"), Autonomy::Seconds(36 * 3600)),
        (
            node_with_autonomy_duration("1d12h30m"),
            Autonomy::Seconds(36 * 3600 + 1800),
        ),
        (node_with_autonomy_duration("0d"), Autonomy::Unlimited),
        (node_with_autonomy_duration("-1d1h"), Autonomy::Unlimited),
        (node_with_autonomy_duration("7 days"), Autonomy::Invalid),
        (node_with_autonomy_duration("1h2d"), Autonomy::Invalid),
        (node_with_autonomy_duration("1d-1h"), Autonomy::Invalid),
        (node_with_autonomy_duration("1d2d"), Autonomy::Invalid),
        (node_with_autonomy_duration("d"), Autonomy::Invalid),
        (
            node_with_autonomy_duration("99999999999999999999d"),
            Autonomy::Invalid,
        ),
        (
            merged(
                node_with_autonomy_duration("0s"),
                json!({"metadata": {"labels": null}}),
            ),
            Autonomy::NotEdge,
        ),
    ] {
        assert_eq!(Autonomy::of(&node), expected, "{node}");
        let down = merged(
            node,
            json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}),
        );
        assert_eq!(lifecycle::outage_id(&down).is_none(), expected.is_on(), "{down}");
        assert_eq!(
            eviction_delays(&pod_after_binding(&down, &default_pod())) != [Some(300); 2],
            expected.is_on(),
            "{down}"
        );
        assert_eq!(
            stays_an_endpoint(&down, Some(pod_on_unreachable_node()), json!({})),
            expected.is_on(),
            "{down}"
        );
    }
}

#[test]
fn binding_sets_tolerations_and_saves_the_originals() {
    for (node, seconds) in [
        (node_with_autonomy_duration("100s"), Some(100)),
        (node_with_autonomy_duration("0s"), None),
        (edge_node(json!({BINDING_ANNOTATION: "true"})), None),
    ] {
        let pod = pod_after_binding(&node, &default_pod());
        assert_eq!(eviction_delays(&pod), [seconds; 2]);
        assert_eq!(
            ORIGINAL_TOLERATION_ANNOTATIONS.map(|key| meta::annotation(&pod, key)),
            [Some("300"); 2]
        );
    }
}

#[test]
fn a_pod_with_unlimited_tolerations_is_not_changed() {
    let unlimited_pod = pod(&TAINTS.map(|key| toleration(key, None)));
    assert!(
        !plan_now(
            &node_with_autonomy_duration("100s"),
            [&binding::project(unlimited_pod)]
        )
        .has_writes()
    );
}

#[test]
fn daemon_set_pods_and_static_pods_are_left_alone() {
    let owner =
        json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "d", "uid": "d", "controller": true});
    for metadata in [
        json!({"ownerReferences": [owner]}),
        json!({"annotations": {"kubernetes.io/config.mirror": "x"}}),
    ] {
        let pod = pod_after_binding(
            &node_with_autonomy_duration("0"),
            &merged(default_pod(), json!({"metadata": metadata})),
        );
        assert_eq!(eviction_delays(&pod), [Some(300); 2]);
    }
}

#[test]
fn an_annotation_without_effect_is_reported_and_changes_no_pod() {
    let unlabelled = |node| merged(node, json!({"metadata": {"labels": null}}));
    for (node, expected) in [
        (unlabelled(node_with_autonomy_duration("48h")), EDGE_WORKER_LABEL),
        (
            unlabelled(edge_node(json!({AUTONOMY_ANNOTATION: "true"}))),
            EDGE_WORKER_LABEL,
        ),
    ] {
        let plan = plan_now(&node, [&binding::project(default_pod())]);
        assert!(
            matches!(&plan.actions[..], [Action::Event { note, .. }] if note.contains(expected)),
            "{plan:?}"
        );
    }
    assert!(
        plan_now(&unlabelled(edge_node(json!({}))), None)
            .actions
            .is_empty()
    );
}

#[test]
fn a_duration_that_cannot_be_parsed_is_reported_and_evicts_nothing() {
    let node = node_with_autonomy_duration("1w");
    assert_eq!(
        eviction_delays(&pod_after_binding(&node, &default_pod())),
        [None; 2]
    );
    let plan = plan_now(&node, None);
    assert!(
        matches!(&plan.actions[..], [Action::Event { note, .. }] if note.contains("\"1w\"")),
        "{plan:?}"
    );
}

#[test]
fn changing_toleration_seconds_during_an_outage_resets_the_eviction_timer() {
    let outages = [
        json!({"spec": {"taints": [{"key": TAINTS[1], "effect": "NoExecute"}]}}),
        json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}}),
    ];
    for (old, new, seconds) in [
        ("1h", "7d", 604_800),
        ("", "1h", 3600),
        ("1h", "1m", 60),
        ("1h", "", 300),
    ] {
        for outage in &outages {
            let down = |duration| merged(node_with_autonomy_duration(duration), outage.clone());
            let before = pod_after_binding(&node_with_autonomy_duration(old), &default_pod());
            assert_eq!(
                plan_now(&down(old), [&binding::project(before.clone())]),
                Plan::default()
            );
            let mut pod = before.clone();
            for (second, limit, requeue_seconds) in [
                (0, None, 30),
                (29, None, 1),
                (30, Some(seconds), 0),
                (31, Some(seconds), 0),
            ] {
                let now = Timestamp::from_second(second).unwrap();
                let plan = binding::plan(&down(new), [&binding::project(pod.clone())], now);
                let next = if requeue_seconds == 0 {
                    Next::Done
                } else {
                    Next::RequeueAfter(Duration::from_secs(requeue_seconds))
                };
                assert_eq!(plan.next, next);
                pod = apply_plan(&PODS, &pod, plan);
                assert_eq!(
                    eviction_delays(&pod),
                    [limit; 2],
                    "{old} to {new}, after {second} s"
                );
            }
            assert_eq!(pod, pod_after_binding(&node_with_autonomy_duration(new), &before));
            // The outage ends in between.
            assert_eq!(
                pod,
                pod_after_binding(
                    &node_with_autonomy_duration(new),
                    &pod_after_binding(&down(new), &before)
                )
            );
        }
    }
}

#[test]
fn warns_about_replacing_the_node_lifecycle_controller_before_1_33() {
    for (minor, warns) in [
        ("30", true),
        ("32+", true),
        ("33", false),
        ("34+", false),
        ("", false),
    ] {
        let problem = lifecycle::unsupported_version_warning(&json!({"major": "1", "minor": minor}));
        assert_eq!(
            problem.map(|it| it.contains("--controllers=-nodelifecycle,*")),
            warns.then_some(true)
        );
    }
}

fn any_toleration() -> impl Strategy<Value = Value> {
    let key = prop::sample::select(&[TAINTS[0], TAINTS[1], "", "other"][..]);
    (key, prop::option::of(0..500_i64), 0..4).prop_map(|(key, seconds, effect)| match effect {
        0 => json!({"key": key, "operator": "Exists", "effect": "NoSchedule"}),
        _ => toleration(key, seconds),
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..property_config() })]

    #[test]
    fn binding_converges_and_is_undone_when_autonomy_ends(
        tolerations in prop::collection::vec(any_toleration(), 0..4),
        durations in prop::collection::vec(0..3_i64, 1..4),
    ) {
        let original = eviction_delays(&pod(&tolerations));
        let mut pod = pod(&tolerations);
        for minutes in durations {
            let node = node_with_autonomy_duration(&format!("{minutes}m"));
            pod = pod_after_binding(&node, &pod);
            let expected = original.map(|seconds| seconds.and((minutes > 0).then_some(minutes * 60)));
            prop_assert_eq!(eviction_delays(&pod), expected);
            prop_assert!(!plan_now(&node, [&binding::project(pod.clone())]).has_writes());
        }
        let plain = edge_node(json!({}));
        pod = pod_after_binding(&plain, &pod);
        prop_assert_eq!(eviction_delays(&pod), original);
        prop_assert_eq!(ORIGINAL_TOLERATION_ANNOTATIONS.map(|key| meta::annotation(&pod, key)), [None; 2]);
        prop_assert!(!plan_now(&plain, [&binding::project(pod)]).has_writes());
    }
}

/// A Pod that was ready when its node became unreachable.
fn pod_on_unreachable_node() -> Value {
    let conditions =
        json!([{"type": "Ready", "status": "False"}, {"type": "ContainersReady", "status": "True"}]);
    merged(default_pod(), json!({"status": {"conditions": conditions}}))
}

fn run_mutating_webhook(resource: &ApiResource, lookups: &Lookups, body: Value) -> Value {
    let head = json!({"apiVersion": resource.api_version(), "kind": resource.kind, "metadata": {"namespace": "shop", "name": "s"}});
    let request = Request {
        operation: Operation::Update,
        user: String::new(),
        object: merged(head, body),
        old_object: Value::Null,
        working_namespace: String::new(),
    };
    WEBHOOKS
        .iter()
        .find(|it| it.resource == *resource)
        .unwrap()
        .admit(&request, lookups)
        .unwrap()
}

/// Returns whether the webhooks, which must agree, keep a not-ready endpoint in service.
fn stays_an_endpoint(node: &Value, pod: Option<Value>, change: Value) -> bool {
    let lookups = pod.into_iter().fold(
        Lookups::default().with_object(&NODES, node.clone()),
        |all, pod| all.with_object(&PODS, pod),
    );
    let target = json!({"kind": "Pod", "namespace": "shop", "name": "p", "uid": "u"});
    let (address, other) = (
        merged(json!({"nodeName": "n", "targetRef": target}), change),
        json!({"ip": "10.0.0.9"}),
    );

    let endpoint = merged(
        address.clone(),
        json!({"conditions": {"ready": false, "serving": false}}),
    );
    let slice = run_mutating_webhook(&ENDPOINT_SLICES, &lookups, json!({"endpoints": [endpoint]}));
    let stays = slice["endpoints"][0]["conditions"]["ready"] == true;
    assert_eq!(slice["endpoints"][0]["conditions"]["serving"], stays);

    let subset = json!({"addresses": [other], "notReadyAddresses": [address]});
    let expected = if stays {
        json!({"addresses": [other, address]})
    } else {
        subset.clone()
    };
    assert_eq!(
        run_mutating_webhook(&ENDPOINTS, &lookups, json!({"subsets": [subset]}))["subsets"],
        json!([expected])
    );
    stays
}

#[test]
fn only_a_pod_that_its_kubelet_found_ready_stays_an_endpoint() {
    let node = node_with_autonomy_duration("0");
    assert!(stays_an_endpoint(
        &node,
        Some(pod_on_unreachable_node()),
        json!({})
    ));
    assert!(!stays_an_endpoint(&node, None, json!({})));
    for change in [
        json!({"status": {"conditions": [{"type": "ContainersReady", "status": "False"}]}}),
        json!({"status": {"conditions": null}}),
        json!({"spec": {"readinessGates": [{"conditionType": "example.com/warm"}]}}),
        json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
        json!({"metadata": {"uid": "successor"}}),
    ] {
        assert!(
            !stays_an_endpoint(
                &node,
                Some(merged(pod_on_unreachable_node(), change.clone())),
                json!({})
            ),
            "{change}"
        );
    }
    for change in [
        json!({"nodeName": null}),
        json!({"nodeName": "gone"}),
        json!({"targetRef": null}),
    ] {
        assert!(
            !stays_an_endpoint(&node, Some(pod_on_unreachable_node()), change.clone()),
            "{change}"
        );
    }
}

#[test]
fn a_terminating_endpoint_stays_as_it_is() {
    let lookups = Lookups::default()
        .with_object(&NODES, node_with_autonomy_duration("0"))
        .with_object(&PODS, pod_on_unreachable_node());
    let endpoints = json!([{
        "nodeName": "n", "targetRef": {"kind": "Pod", "name": "p"}, "conditions": {"ready": false, "terminating": true},
    }]);
    assert_eq!(
        run_mutating_webhook(&ENDPOINT_SLICES, &lookups, json!({"endpoints": endpoints}))["endpoints"],
        endpoints
    );
}

/// A test cluster of nodes and their heartbeats, to which the lifecycle plans are applied.
struct Cluster {
    nodes: Vec<Value>,
    is_unreachable: Vec<bool>,
    heartbeats: Vec<u32>,
    monitor: Monitor,
    now: Duration,
}

impl Cluster {
    fn of(zones: &[(&str, usize)]) -> Self {
        let nodes = zones.iter().flat_map(|&(zone, size)| {
            (0..size).map(move |index| json!({
            "metadata": {"name": format!("{zone}-{index}"), "labels": {"topology.kubernetes.io/zone": zone}},
            "spec": {"taints": [{"key": "own", "effect": "NoExecute"}]},
        }))
        });
        let nodes: Vec<Value> = nodes.collect();
        let (is_unreachable, heartbeats) = (vec![false; nodes.len()], vec![0; nodes.len()]);
        let mut cluster = Self {
            nodes,
            is_unreachable,
            heartbeats,
            monitor: Monitor::default(),
            now: Duration::ZERO,
        };
        cluster.run(5);
        cluster
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds / monitor::PERIOD.as_secs() {
            self.now += monitor::PERIOD;
            for index in (0..self.nodes.len()).filter(|&index| !self.is_unreachable[index]) {
                self.heartbeats[index] += 1;
                self.nodes[index]["status"] = json!({"conditions": [{"type": "Ready", "status": "True"}]});
            }
            let observed: Vec<_> = self
                .nodes
                .iter()
                .zip(self.heartbeats.iter().map(u32::to_string))
                .collect();
            self.monitor.observe(&Settings::default(), self.now, &observed);
            for node in &mut self.nodes {
                let health = self.monitor.health(meta::name(node));
                for step in 0.. {
                    let plan = lifecycle::plan(node, &health, Timestamp::UNIX_EPOCH);
                    if !plan.has_writes() {
                        break;
                    }
                    assert!(step < 2, "the second plan is not empty: {plan:?}");
                    *node = apply_plan(&NODES, node, plan);
                }
            }
        }
    }

    fn taints(&self, index: usize) -> Vec<String> {
        let text = |taint: &Value| format!("{}:{}", taint["key"], taint["effect"]).replace(['"'], "");
        items(&self.nodes[index]["spec"]["taints"])
            .map(|it| text(it).replace("node.kubernetes.io/", ""))
            .collect()
    }

    fn eviction_taint_count(&self) -> usize {
        (0..self.nodes.len())
            .filter(|&index| self.taints(index).contains(&"unreachable:NoExecute".to_owned()))
            .count()
    }
}

#[test]
fn an_unreachable_node_is_tainted_after_the_grace_period_until_recovery() {
    let mut cluster = Cluster::of(&[("a", 3)]);
    cluster.is_unreachable[0] = true;
    cluster.run(40);
    assert_eq!(cluster.taints(0), ["own:NoExecute"]);
    cluster.run(10);
    assert_eq!(
        cluster.taints(0),
        ["own:NoExecute", "unreachable:NoSchedule", "unreachable:NoExecute"]
    );
    assert_eq!(
        cluster.nodes[0]["status"]["conditions"][0]["reason"],
        "NodeStatusUnknown"
    );
    cluster.is_unreachable[0] = false;
    cluster.run(5);
    assert_eq!(cluster.taints(0), ["own:NoExecute"]);
}

#[test]
fn the_taint_rate_depends_on_zone_health() {
    for (size, down, tainted_in_a_minute) in [(20, 10, 6), (20, 11, 0), (60, 40, 1), (20, 20, 6), (3, 2, 2)] {
        let mut cluster = Cluster::of(&[("edge", size), ("cloud", 1)]);
        cluster.is_unreachable[..down].fill(true);
        cluster.run(45 + 60);
        assert_eq!(
            cluster.eviction_taint_count(),
            tainted_in_a_minute,
            "{down} of {size}"
        );
    }
}

#[test]
fn no_node_is_tainted_for_eviction_while_all_are_down() {
    let mut cluster = Cluster::of(&[("a", 1), ("b", 1)]);
    cluster.is_unreachable[0] = true;
    cluster.run(60);
    assert_eq!(cluster.eviction_taint_count(), 1);
    cluster.is_unreachable[1] = true;
    cluster.run(120);
    assert_eq!(cluster.eviction_taint_count(), 0);
    cluster.is_unreachable[1] = false;
    cluster.run(40);
    assert_eq!(
        cluster.eviction_taint_count(),
        0,
        "the other node gets a new grace period"
    );
    cluster.run(15);
    assert_eq!(cluster.eviction_taint_count(), 1);
}

#[test]
fn conditions_and_a_cordon_become_taints() {
    let mut cluster = Cluster::of(&[("a", 2)]);
    cluster.is_unreachable[0] = true;
    cluster.nodes[0]["spec"]["unschedulable"] = json!(true);
    cluster.nodes[0]["status"]["conditions"] =
        json!([{"type": "Ready", "status": "False"}, {"type": "DiskPressure", "status": "True"}]);
    cluster.run(5);
    let expected = [
        "own:NoExecute",
        "not-ready:NoSchedule",
        "disk-pressure:NoSchedule",
        "unschedulable:NoSchedule",
        "not-ready:NoExecute",
    ];
    assert_eq!(cluster.taints(0), expected);
    cluster.run(45);
    assert_eq!(
        cluster.taints(0),
        [
            "own:NoExecute",
            "unschedulable:NoSchedule",
            "unreachable:NoSchedule",
            "unreachable:NoExecute"
        ]
    );
}
