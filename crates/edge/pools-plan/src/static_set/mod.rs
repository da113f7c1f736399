//! The YurtStaticSet controller: upgrades a static pod on the nodes that have it. It never adds the pod to other
//! nodes.

pub(crate) mod admission;
mod manifest;
mod rbac;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;

use edge_api::YURT_STATIC_SETS;
use edge_api::builtin::PODS;
use edge_api::keys::{POD_NEED_UPGRADE_CONDITION, STATIC_POD_HASH_ANNOTATION, UPGRADE_CONFIRMED_ANNOTATION};
use edge_api::static_set::YurtStaticSet;
use edge_api::view::unsigned;
use jiff::Timestamp;
use machinery::reconcile::{Action, Plan};
use machinery::{conditions, meta};
use serde_json::{Value, json};

pub use self::manifest::config_map_name;
pub use self::rbac::{ROLES, RbacObjects};
pub use self::worker::WorkerImage;
use crate::template::{format_causes, join_truncated};
use crate::upgrade::{
    self, Strategy, condition, is_condition_true, is_controlled_by, new_condition, node_of,
};

const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
/// The condition type.
const UPGRADED: &str = "Upgraded";

/// The inputs of one reconcile of a set.
#[derive(Clone, Copy)]
pub struct Snapshot<'a> {
    pub set: &'a Value,
    pub config_map: Option<&'a Value>,
    /// The set's RBAC objects, if they can be read.
    pub rbac_objects: Option<&'a RbacObjects>,
    /// The pods of the set's namespace, after [`project_pod`].
    pub pods: &'a [Arc<Value>],
    /// Returns whether the named node exists and is ready.
    pub is_node_ready: &'a dyn Fn(&str) -> bool,
    pub image: Option<WorkerImage<'a>>,
    pub now: Timestamp,
}

/// Projects a pod for the informer cache. Almost all fields are dropped unless it is a mirror pod or a worker.
pub fn project_pod(mut pod: Value) -> Value {
    let has_hash = meta::annotation(&pod, STATIC_POD_HASH_ANNOTATION).is_some();
    if !has_hash && !is_mirror(&pod) {
        return json!({"metadata": {"name": meta::name(&pod), "namespace": meta::namespace(&pod)}});
    }
    let metadata = &pod["metadata"];
    let comparable = (!has_hash).then(|| json!({"metadata": {"labels": metadata["labels"], "annotations": metadata["annotations"]}, "spec": pod["spec"]}));
    let keys = [
        MIRROR_ANNOTATION,
        STATIC_POD_HASH_ANNOTATION,
        UPGRADE_CONFIRMED_ANNOTATION,
    ];
    let mut projected = upgrade::project_pod(&mut pod, &keys);
    projected["unhashed"] = json!(comparable);
    let terminated = &pod["status"]["containerStatuses"][0]["state"]["terminated"];
    if pod["status"]["phase"] == "Failed"
        && terminated.is_object()
        && terminated["reason"] != "ContainerStatusUnknown"
    {
        let message = terminated["message"]
            .as_str()
            .and_then(|text| text.lines().last());
        projected["failure"] =
            json!(message.map_or_else(|| format!("exit code {}", terminated["exitCode"]), str::to_owned));
    }
    projected
}

pub(crate) fn is_mirror(pod: &Value) -> bool {
    meta::annotation(pod, MIRROR_ANNOTATION).is_some()
}

/// The name of the set that a mirror pod or a worker belongs to, if such a set exists.
pub fn set_of(pod: &Value) -> Option<String> {
    if is_mirror(pod) {
        return Some(
            meta::name(pod)
                .strip_suffix(node_of(pod))?
                .strip_suffix('-')?
                .to_owned(),
        );
    }
    meta::controller(pod)
        .filter(|owner| owner.kind == "YurtStaticSet")
        .map(|owner| owner.name)
}

/// The static pod and the workers on one node.
#[derive(Default)]
struct NodePods<'a> {
    mirror: Option<&'a Value>,
    is_current: bool,
    workers: Vec<&'a Value>,
}

impl NodePods<'_> {
    fn is_ready(&self) -> bool {
        self.mirror.is_some_and(|pod| is_condition_true(pod, "Ready"))
    }

    /// Offers an OTA upgrade. An offer is withdrawn when the strategy changes.
    fn offer_upgrade(&self, is_ota: bool, now: Timestamp) -> Option<Action> {
        let pod = self
            .mirror
            .filter(|pod| is_ota || is_condition_true(pod, POD_NEED_UPGRADE_CONDITION))?;
        let offer = new_condition(
            POD_NEED_UPGRADE_CONDITION,
            is_ota && !self.is_current,
            "",
            "",
            now,
        );
        upgrade::set_pod_condition(pod, offer)
    }
}

/// Reconciles the ConfigMap, upgrades or marks the static pods, and writes the status.
pub fn plan(snapshot: &Snapshot<'_>) -> Plan {
    let Snapshot { set: stored, now, .. } = *snapshot;
    // The set may have been stored without the webhooks.
    let mut set = stored.clone();
    admission::set_defaults(&mut set);
    let problems = admission::validation_errors(&set);
    if !problems.is_empty() {
        return plan_status(
            stored,
            reported_counts(stored),
            new_condition(UPGRADED, false, "InvalidSpec", &format_causes(&problems), now),
        );
    }
    let (hash, write) = manifest::plan(&set, snapshot.config_map);
    if write.is_some() {
        // Start or offer an upgrade only once its manifest is in the ConfigMap.
        return Plan::from_iter(write);
    }
    let mut by_node: BTreeMap<&str, NodePods> = BTreeMap::new();
    for pod in snapshot
        .pods
        .iter()
        .filter(|pod| set_of(pod).is_some_and(|name| name == meta::name(&set)))
    {
        if is_controlled_by(pod, &set) {
            by_node.entry(node_of(pod)).or_default().workers.push(pod);
        } else if is_mirror(pod) && !meta::is_deleting(pod) {
            let pods = by_node.entry(node_of(pod)).or_default();
            (pods.mirror, pods.is_current) = (Some(pod.as_ref()), manifest::is_current(pod, &set, &hash));
        }
    }
    let mut plan = Plan::default();
    let failures = reconcile_workers(&by_node, &hash, &mut plan);
    let upgrade_strategy = YurtStaticSet::view(&set).spec().upgrade_strategy();
    let is_ota = Strategy::parse(upgrade_strategy.r#type()) == Some(Strategy::Ota);
    let waiting = by_node
        .iter()
        .filter(|(_, pods)| is_ota && pods.mirror.is_some() && !pods.is_current);
    let waiting: Vec<&str> = waiting.map(|(node, _)| *node).collect();
    // Grant access first, so that a node which sees the offer can read the manifest.
    plan.actions.extend(
        snapshot
            .rbac_objects
            .into_iter()
            .flat_map(|live| rbac::plan(stored, live, &waiting)),
    );
    let offers = by_node
        .values()
        .filter_map(|pods| pods.offer_upgrade(is_ota, now));
    plan.actions.extend(offers);
    if let Some(image) = snapshot.image.filter(|_| !is_ota && failures.is_empty()) {
        let limit = upgrade::max_unavailable(upgrade_strategy.max_unavailable(), by_node.len()).unwrap_or(1);
        plan.actions.extend(
            next_nodes_to_upgrade(&by_node, limit, snapshot.is_node_ready).map(|node| Action::Create {
                resource: PODS,
                object: worker::new_pod(&set, node, &hash, image),
            }),
        );
    }
    let count = |predicate: &dyn Fn(&NodePods) -> bool| {
        by_node.values().filter(|pods| predicate(pods)).count() as u64
    };
    let counts = [
        count(&|_| true),
        count(&|pods| pods.is_ready()),
        count(&|pods| pods.is_current),
    ];
    let outdated = by_node
        .iter()
        .filter(|(_, pods)| !pods.is_current || !pods.workers.is_empty());
    let upgraded = match join_truncated(outdated.map(|(node, _)| format!("{node:?}"))).as_str() {
        _ if !failures.is_empty() => {
            let message = format!(
                "the upgrade has stopped; change the template, or delete the worker to retry: {}",
                join_truncated(failures)
            );
            new_condition(UPGRADED, false, "WorkerFailed", &message, now)
        }
        _ if by_node.is_empty() => new_condition(
            UPGRADED,
            false,
            "NoStaticPod",
            "no node runs a static pod of this name in this namespace",
            now,
        ),
        "" => new_condition(UPGRADED, true, "AllNodesUpgraded", "", now),
        _ if !is_ota && snapshot.image.is_none() => new_condition(
            UPGRADED,
            false,
            "NoWorkerImage",
            "start the controllers with --image or --node-servant-image",
            now,
        ),
        nodes => new_condition(
            UPGRADED,
            false,
            if is_ota { "AwaitingOTA" } else { "InProgress" },
            &format!("nodes left: {nodes}"),
            now,
        ),
    };
    plan.actions.extend(plan_status(stored, counts, upgraded).actions);
    plan
}

/// Confirms successful upgrades to their workers, deletes finished workers, and returns a message for each failed one.
fn reconcile_workers(by_node: &BTreeMap<&str, NodePods>, hash: &str, plan: &mut Plan) -> Vec<String> {
    let mut failures = Vec::new();
    for (node, pods) in by_node {
        for worker in pods.workers.iter().filter(|worker| !meta::is_deleting(worker)) {
            let is_outdated = meta::annotation(worker, STATIC_POD_HASH_ANNOTATION) != Some(hash);
            let has_ended = matches!(worker["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
            if let (false, Some(why)) = (is_outdated, worker["failure"].as_str()) {
                failures.push(format!("pod {:?} on node {node:?}: {why}", meta::name(worker)));
            } else if is_outdated || has_ended {
                // A worker that failed before its container ran has changed nothing, and is replaced.
                plan.push(Action::delete(&PODS, worker));
            } else if pods.is_current
                && pods.is_ready()
                && meta::annotation(worker, UPGRADE_CONFIRMED_ANNOTATION).is_none()
            {
                let patch = json!({"metadata": {"annotations": {UPGRADE_CONFIRMED_ANNOTATION: hash}}});
                plan.push(Action::patch(&PODS, worker, patch));
            }
        }
    }
    failures
}

/// Returns the nodes on which to start an upgrade worker now. An existing worker counts against `limit` even if its
/// node is not ready, because the upgrade may be what took the node down.
fn next_nodes_to_upgrade<'a>(
    by_node: &BTreeMap<&'a str, NodePods>,
    limit: usize,
    is_node_ready: &dyn Fn(&str) -> bool,
) -> impl Iterator<Item = &'a str> {
    let (mut upgrading, mut waiting) = (0, Vec::new());
    for (node, pods) in by_node {
        if !pods.workers.is_empty() || (pods.is_current && !pods.is_ready() && is_node_ready(node)) {
            upgrading += 1;
        } else if !pods.is_current && is_node_ready(node) {
            waiting.push((pods.is_ready(), *node));
        }
    }
    // Sort pods that are not ready first, because upgrading them does not reduce availability.
    waiting.sort_unstable();
    waiting
        .into_iter()
        .take(limit.saturating_sub(upgrading))
        .map(|(_, node)| node)
}

/// Returns the numbers of all, ready and upgraded pods in a set's status.
fn reported_counts(set: &Value) -> [u64; 3] {
    let status = YurtStaticSet::view(set).status();
    [
        status.total_number(),
        status.ready_number(),
        status.upgraded_number(),
    ]
    .map(|count| unsigned(count).unwrap_or_default())
}

fn plan_status(set: &Value, [total, ready, upgraded]: [u64; 3], mut new: Value) -> Plan {
    let text = |field: &str| new[field].as_str().unwrap_or_default();
    let is_new_problem = ["InvalidSpec", "WorkerFailed"].contains(&text("reason"))
        && condition(set, UPGRADED)["reason"] != new["reason"];
    let warning = is_new_problem.then(|| Action::warning(set, text("reason"), text("message")));
    new["observedGeneration"] = json!(meta::generation(set));
    let stored = YurtStaticSet::view(set).status();
    let status = json!({
        "totalNumber": total, "readyNumber": ready, "upgradedNumber": upgraded, "observedGeneration": meta::generation(set),
        "conditions": conditions::merge(stored.conditions().as_slice(), new),
    });
    let write = (*stored.json() != status).then(|| Action::patch_status(&YURT_STATIC_SETS, set, status));
    write.into_iter().chain(warning).collect()
}
