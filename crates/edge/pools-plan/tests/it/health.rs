//! The health report of sites.

use std::sync::Arc;

use edge_api::health::{PROBLEMS_ANNOTATION, Problem, UNSERVED_POOLS_ANNOTATION};
use edge_api::keys::{NODE_POOL_LABEL, POOL_NAME_LABEL, TOPOLOGY_KEYS_ANNOTATION};
use edge_api::raven::GATEWAY_LABEL;
use jiff::SignedDuration;
use machinery::meta;
use machinery::reconcile::Action;
use pools_plan::health::{self, Reporter, Snapshot};
use pools_plan::{app_set, static_set};
use serde_json::{Value, json};

use crate::objects::merged;

fn node(name: &str, pool: &str, ready: &str) -> Arc<Value> {
    let metadata = json!({"name": name, "labels": {NODE_POOL_LABEL: pool, GATEWAY_LABEL: pool}});
    Arc::new(json!({"metadata": metadata, "status": {"conditions": [{"type": "Ready", "status": ready}]}}))
}

fn object(name: &str, fields: Value) -> Value {
    merged(
        json!({"metadata": {"namespace": "shop", "name": name, "uid": name}}),
        fields,
    )
}

fn owner(kind: &str, name: &str) -> Value {
    json!([{"apiVersion": "v1", "kind": kind, "name": name, "uid": name, "controller": true}])
}

fn failed(condition_type: &str, reason: &str) -> Value {
    json!({"status": {"conditions": [{"type": condition_type, "status": "False", "reason": reason, "message": "why"}]}})
}

/// The pools `a` and `b`, each with one ready node.
struct Sites {
    snapshot: Snapshot,
    reporter: Reporter,
    writes: usize,
}

impl Sites {
    fn new() -> Self {
        let nodes = vec![node("a-1", "a", "True"), node("b-1", "b", "True")];
        Self {
            snapshot: Snapshot {
                nodes,
                ..Snapshot::default()
            },
            reporter: Reporter::default(),
            writes: 0,
        }
    }

    /// Gives the set `till` a Deployment of two replicas, with these numbers of existing and ready pods.
    fn deploy(&mut self, pool: &str, (existing, ready): (u32, u32), pod_status: &Value) {
        let deployment = json!({
            "metadata": {"labels": {POOL_NAME_LABEL: pool}, "ownerReferences": owner("YurtAppSet", "till")}, "spec": {"replicas": 2},
            "status": {"replicas": existing, "updatedReplicas": 2, "readyReplicas": ready, "availableReplicas": ready},
        });
        let pod = json!({"metadata": {"ownerReferences": owner("ReplicaSet", "till-x-5d4f")}, "status": pod_status});
        self.snapshot.app_sets = vec![object("till", failed("AppReady", "NotAllWorkloadsReady")).into()];
        self.snapshot.workloads = vec![app_set::project_workload(object("till-x", deployment)).into()];
        self.snapshot.pods = vec![health::project_pod(object("p", pod)).into()];
    }

    /// Runs the reporter for some seconds, and returns what it has published.
    fn problems_after(&mut self, seconds: u32) -> Vec<Problem> {
        for _ in 0..seconds {
            self.snapshot.now += SignedDuration::from_secs(1);
            for action in self.reporter.plan(&self.snapshot).actions {
                if let Action::Apply { object, .. } = action {
                    (self.snapshot.lease, self.writes) = (Some(object.into()), self.writes + 1);
                }
            }
        }
        let lease = self.snapshot.lease.as_ref().unwrap();
        serde_json::from_str(meta::annotation(lease, PROBLEMS_ANNOTATION).unwrap()).unwrap()
    }

    fn after(&mut self, seconds: u32) -> String {
        let line = |it: &Problem| {
            format!(
                "{:?}({}) {}: {}",
                it.subject.reason,
                it.subject.name,
                it.pools.join(","),
                it.message
            )
        };
        Vec::from_iter(self.problems_after(seconds).iter().map(line)).join("; ")
    }
}

fn container(state: &Value, restarts: u32) -> Value {
    json!({"containerStatuses": [{"ready": false, "restartCount": restarts, "state": state}]})
}

fn waiting(reason: &str) -> Value {
    container(&json!({"waiting": {"reason": reason}}), 0)
}

#[test]
fn a_failing_workload_is_reported_at_once_and_a_starting_one_later() {
    let unschedulable = failed("PodScheduled", "Unschedulable")["status"].take();
    for (pool, counts, pod, is_immediate, message) in [
        (
            "a",
            (2, 0),
            waiting("CrashLoopBackOff"),
            true,
            "no pod is ready: CrashLoopBackOff",
        ),
        (
            "a",
            (2, 0),
            container(&json!({"terminated": {"exitCode": 1}}), 3),
            true,
            "no pod is ready: CrashLoopBackOff",
        ),
        (
            "a",
            (2, 1),
            unschedulable,
            true,
            "some pods are not ready: Unschedulable",
        ),
        (
            "a",
            (3, 2),
            waiting("ErrImagePull"),
            true,
            "the old pods serve, but the new ones are not ready: ImagePullBackOff",
        ),
        (
            "new",
            (2, 0),
            json!({}),
            true,
            "no pod is ready: the pool has no nodes",
        ),
        (
            "a",
            (2, 0),
            waiting("ContainerCreating"),
            false,
            "no pod is ready",
        ),
        // A quota refuses the second pod.
        ("a", (1, 1), json!({}), false, "some pods are not ready"),
    ] {
        let mut sites = Sites::new();
        sites.deploy(pool, counts, &pod);
        assert_eq!(sites.after(5).is_empty(), !is_immediate, "{message}");
        assert_eq!(sites.after(30), format!("NotReadyInPool(till) {pool}: {message}"));
        sites.deploy(pool, (3, 2), &waiting("ContainerCreating"));
        assert_eq!(
            sites.after(1) + &sites.after(60),
            "",
            "a rolling update is no problem"
        );
    }
}

#[test]
fn each_kind_is_reported_with_its_pool_until_that_goes_offline() {
    let mut sites = Sites::new();
    sites.deploy("a", (2, 0), &json!({}));
    let mirror = json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": "x"}}, "spec": {"nodeName": "a-1"}});
    let pools =
        json!([{"name": "a", "ready": false, "unreadyComponents": ["redis"]}, {"name": "b", "ready": true}]);
    let snapshot = &mut sites.snapshot;
    snapshot.static_sets = vec![object("dns", failed("Upgraded", "AwaitingOTA")).into()];
    snapshot.static_pods = vec![static_set::project_pod(object("dns-a-1", mirror)).into()];
    snapshot.platform_admins = vec![object("edgex", json!({"status": {"pools": pools}})).into()];
    snapshot.gateways = [
        ("a", "TunnelElected", "NoCandidate"),
        ("b", "TunnelElected", "Disabled"),
        ("c", "ProxyElected", "NoCandidate"),
    ]
    .map(|(name, condition_type, reason)| object(name, failed(condition_type, reason)).into())
    .into();
    snapshot.nodes.push(node("a-2", "a", "False"));
    let expected = [
        "PoolNodesNotReady() a: a-2",
        "RegionWithoutEndpoint(a) a: tunnel: why",
        "NotReadyInPool(edgex) a: not ready: redis",
        "NotReadyInPool(till) a: no pod is ready",
        "NotReadyInPool(dns) a: its pod is not ready on a-1",
    ];
    assert_eq!(sites.after(40), expected.join("; "));
    sites.snapshot.nodes = vec![node("a-1", "a", "Unknown")];
    assert_eq!(sites.after(5), "PoolOffline() a: no node reports");
}

#[test]
fn a_set_that_has_no_workload_reports_its_controllers_error() {
    let mut sites = Sites::new();
    sites.snapshot.app_sets = vec![object("till", failed("AppDispatched", "RenderFailed")).into()];
    assert_eq!(sites.after(5), "NotReadyInPool(till) : RenderFailed: why");
}

#[test]
fn a_set_that_selects_no_pool_is_reported_unless_that_is_expected() {
    for (has_pools, unserved, expected) in [
        (true, "", "NoPoolSelected(till) : why"),
        (true, "a", "NoPoolSelected(till) : why"),
        (true, "*", ""),
        (false, "", ""),
    ] {
        let mut sites = Sites::new();
        let set = json!({"metadata": {"annotations": {UNSERVED_POOLS_ANNOTATION: unserved}}});
        sites.snapshot.pools = vec![object("empty", json!({})).into()];
        sites.snapshot.nodes.retain(|_| has_pools);
        sites.snapshot.app_sets =
            vec![object("till", merged(set, failed("PoolFound", "NoFindPools"))).into()];
        assert_eq!(sites.after(5), expected);
    }
}

#[test]
fn a_region_needs_an_agent_on_one_active_endpoint_of_each_type() {
    for (started, expected) in [
        (
            &[][..],
            "RegionWithoutEndpoint(a) a: tunnel: no agent has started on a-1",
        ),
        (
            &["a-2", "a-3"],
            "RegionWithoutEndpoint(a) a: tunnel: no agent has started on a-1",
        ),
        (
            &["a-1"],
            "RegionWithoutEndpoint(a) a: proxy: no agent has started on a-2, a-3",
        ),
        (&["a-1", "a-3"], ""),
    ] {
        let endpoints = [("a-1", "tunnel"), ("a-2", "proxy"), ("a-3", "proxy")]
            .map(|(node, endpoint_type)| json!({"nodeName": node, "type": endpoint_type}));
        let gateway = json!({"spec": {"endpoints": endpoints}, "status": {"activeEndpoints": endpoints}});
        let mut sites = Sites::new();
        sites.snapshot.gateways = vec![object("a", gateway).into()];
        sites.snapshot.agent_leases = started.iter().map(|it| object(it, json!({})).into()).collect();
        assert_eq!(sites.after(5), "", "the agents may be starting");
        assert_eq!(sites.after(30), expected);
    }
}

#[test]
fn a_service_needs_an_endpoint_in_each_pool_that_it_does_not_exempt() {
    let (unready, missing) = (
        json!({"nodeName": "b-1", "conditions": {"ready": false}}),
        json!({}),
    );
    for (endpoint, node_status, unserved, expected) in [
        (&json!({"nodeName": "b-1"}), "True", "", ""),
        (
            &missing,
            "True",
            "a",
            "NoEndpointInPool(dns) b: none of its endpoints is in the pool",
        ),
        (&missing, "True", "x, b", ""),
        (&missing, "True", "*", ""),
        (&missing, "Unknown", "", "PoolOffline() b: no node reports"),
        (
            &unready,
            "True",
            "",
            "NoEndpointInPool(dns) b: none of its pods in the pool is ready",
        ),
        (&unready, "Unknown", "", "PoolOffline() b: no node reports"),
    ] {
        let mut sites = Sites::new();
        let annotations =
            json!({TOPOLOGY_KEYS_ANNOTATION: "openyurt.io/nodepool", UNSERVED_POOLS_ANNOTATION: unserved});
        let slice = json!({"metadata": {"labels": {"kubernetes.io/service-name": "dns"}}, "endpoints": [{"nodeName": "a-1"}, endpoint]});
        sites.snapshot.nodes[1] = node("b-1", "b", node_status);
        sites.snapshot.services = vec![
            object(
                "dns",
                json!({"metadata": {"annotations": annotations}, "spec": {"selector": {"app": "dns"}}}),
            )
            .into(),
        ];
        sites.snapshot.slices = vec![health::project_slice(object("dns-x", slice)).into()];
        assert_eq!(sites.after(40), expected);
    }
}

#[test]
fn a_new_leader_keeps_the_report_and_only_renews_it() {
    let mut sites = Sites::new();
    sites.deploy("a", (2, 0), &json!({}));
    let before = sites.problems_after(31);
    (sites.reporter, sites.writes) = (Reporter::default(), 0);
    assert_eq!(sites.problems_after(600), before);
    assert_eq!((before.len(), sites.writes), (1, 10));
}

#[test]
fn a_thousand_failing_pools_are_counted_in_a_small_report() {
    let mut sites = Sites::new();
    let at_risk = |n| {
        merged(
            Value::clone(&node(&format!("n{n}"), &format!("p{n}"), "")),
            failed("OfflineReady", "OfflineCheckFailed"),
        )
    };
    sites.snapshot.nodes = (0..1000).map(|n| at_risk(n).into()).collect();
    let problems = sites.problems_after(3);
    assert_eq!(
        problems.iter().map(|it| it.pool_count).sum::<usize>(),
        2000,
        "offline, and at risk"
    );
    assert!(json!(problems).to_string().len() < 4000);
}

#[test]
fn each_node_at_risk_is_reported_with_its_own_message() {
    let mut sites = Sites::new();
    let states = [
        ("False", "disk"),
        ("Unknown", "silent"),
        ("False", "disk"),
        ("True", "fine"),
    ];
    for (index, (status, message)) in states.into_iter().enumerate() {
        let conditions = json!([{"type": "Ready", "status": "True"}, {"type": "OfflineReady", "status": status, "message": message}]);
        let node = Value::clone(&node(&format!("n{index}"), "a", ""));
        sites
            .snapshot
            .nodes
            .push(merged(node, json!({"status": {"conditions": conditions}})).into());
    }
    assert_eq!(
        sites.after(3),
        "EdgeNodesAtRisk() a: n0, n2 may not survive a reboot while offline: disk; \
         EdgeNodesAtRisk() a: n1 may not survive a reboot while offline: silent"
    );
}

#[test]
fn a_failed_upgrade_is_reported_also_if_its_pool_is_offline() {
    let state = json!({"image": "new", "failure": {"nodeName": "a-1", "cause": "ErrImagePull"}});
    for (reason, state, expected) in [
        (
            "UpgradeFailed",
            &state,
            "; ProxyUpgradeFailed() a: new: node a-1: ErrImagePull",
        ),
        ("UpgradeFailed", &Value::Null, "; ProxyUpgradeFailed() a: why"),
        ("Waiting", &Value::Null, ""),
    ] {
        let mut sites = Sites::new();
        let pool = merged(
            object("a", failed("ProxyUpgraded", reason)),
            json!({"status": {"proxyUpgrade": state}}),
        );
        (sites.snapshot.pools, sites.snapshot.nodes) = (vec![pool.into()], vec![node("a-1", "a", "Unknown")]);
        assert_eq!(
            sites.after(3),
            format!("PoolOffline() a: no node reports{expected}")
        );
    }
}
