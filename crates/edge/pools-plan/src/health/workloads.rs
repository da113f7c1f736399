//! Finds the pools in which a YurtAppSet, YurtStaticSet or PlatformAdmin is not ready.

use std::collections::BTreeMap;

use edge_api::health::{Reason, Subject, UNSERVED_POOLS_ANNOTATION};
use edge_api::platform_admin::{GENERATED_LABEL, PlatformAdmin};
use machinery::json::{items, text};
use machinery::meta;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{Finding, Pools, Snapshot};
use crate::app_set::{ObservedWorkload, WorkloadProgress};
use crate::static_set;
use crate::template::join_truncated;
use crate::upgrade::{condition, is_condition_true, node_of};

/// The reasons of false conditions that are no failure, or that another check covers.
const OTHER_REASONS: [&str; 11] = [
    "NotAllWorkloadsReady",
    "NoWorkloadFound",
    "InProgress",
    "Paused",
    "AwaitingOTA",
    "ComponentProvisioning",
    "ConfigmapProvisioning",
    "NoNodePools",
    "NoFindPools",
    // A set may be delivered to all clusters, also to those that have nothing for it.
    "NoStaticPod",
    "",
];

/// Whether a projected workload is incomplete, so that its pods may say why.
pub fn needs_pods(workload: &Value) -> bool {
    WorkloadProgress::deserialize(&workload["progress"]).is_ok_and(|it| it != WorkloadProgress::Complete)
}

/// Projects a pod to its workload and its failure.
pub fn project_pod(pod: Value) -> Value {
    let workload = meta::controller(&pod).map(|owner| match owner.name.rsplit_once('-') {
        Some((deployment, _)) if owner.kind == "ReplicaSet" => deployment.to_owned(),
        Some(_) | None => owner.name,
    });
    let metadata = json!({"namespace": meta::namespace(&pod), "name": meta::name(&pod)});
    json!({"metadata": metadata, "workload": workload, "failure": failure(&pod)})
}

/// Returns why a pod fails. The states that a back-off cycles through have one name.
fn failure(pod: &Value) -> Option<&str> {
    let status = &pod["status"];
    if meta::is_deleting(pod) || matches!(text(&status["phase"]), "Failed" | "Succeeded") {
        return None;
    }
    let containers = items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]));
    let failed = containers.filter(|it| it["ready"] != true).find_map(|container| {
        match text(&container["state"]["waiting"]["reason"]) {
            "" if container["restartCount"].as_u64() > Some(0)
                && container["state"]["terminated"].is_object() =>
            {
                Some("CrashLoopBackOff")
            }
            "" | "ContainerCreating" | "PodInitializing" => None,
            "ErrImagePull" => Some("ImagePullBackOff"),
            reason => Some(reason),
        }
    });
    failed.or(Some(text(&condition(pod, "PodScheduled")["reason"])).filter(|it| *it == "Unschedulable"))
}

/// Returns the failure that an object's controller reports.
fn failed_condition(kind: &str, object: &Value) -> Option<Finding> {
    let failed = items(&object["status"]["conditions"])
        .find(|it| it["status"] == "False" && !OTHER_REASONS.contains(&text(&it["reason"])))?;
    let message = format!("{}: {}", text(&failed["reason"]), text(&failed["message"]));
    Some(finding(kind, object, "", message))
}

fn finding(kind: &str, object: &Value, pool: &str, message: impl Into<String>) -> Finding {
    Finding::new(Subject::of(Reason::NotReadyInPool, kind, object), pool, message)
}

/// Reports a YurtAppSet that selects none of the cluster's pools, and so runs no pod.
fn empty_selection(set: &Value, pools: &Pools<'_>) -> Option<Finding> {
    let found = condition(set, "PoolFound");
    let is_intended = meta::annotation(set, UNSERVED_POOLS_ANNOTATION).map(str::trim) == Some("*");
    (found["status"] == "False" && pools.names().next().is_some() && !is_intended).then(|| {
        let subject = Subject::of(Reason::NoPoolSelected, "YurtAppSet", set);
        Finding::new(subject, "", text(&found["message"]))
    })
}

pub(super) fn check_app_sets(snapshot: &Snapshot, pools: &Pools<'_>, found: &mut Vec<Finding>) {
    const KIND: &str = "YurtAppSet";
    // A PlatformAdmin reports on the sets that it generates.
    let sets = snapshot
        .app_sets
        .iter()
        .filter(|it| meta::label(it, GENERATED_LABEL).is_none());
    let sets = BTreeMap::from_iter(sets.map(|it| (meta::uid(it), it)));
    found.extend(sets.values().filter_map(|set| failed_condition(KIND, set)));
    found.extend(sets.values().filter_map(|set| empty_selection(set, pools)));
    let failures = BTreeMap::from_iter(snapshot.pods.iter().filter_map(|pod| {
        Some((
            (meta::namespace(pod), text(&pod["workload"])),
            pod["failure"].as_str()?,
        ))
    }));
    for object in snapshot.workloads.iter().filter(|it| needs_pods(it)) {
        let Ok(workload) = ObservedWorkload::deserialize(&**object) else {
            continue;
        };
        let Some(set) = workload.owner.as_deref().and_then(|uid| sets.get(uid)) else {
            continue;
        };
        let is_serving = workload.replicas.ready() >= workload.replicas.desired();
        let state = match workload.replicas.ready() {
            _ if is_serving => "the old pods serve, but the new ones are not ready",
            0 => "no pod is ready",
            _ => "some pods are not ready",
        };
        let cause = (!is_serving && !pools.has_nodes(&workload.pool))
            .then_some("the pool has no nodes")
            .or(failures
                .get(&(meta::namespace(object), meta::name(object)))
                .copied())
            .or((workload.progress == WorkloadProgress::Stalled).then_some("ProgressDeadlineExceeded"));
        match cause {
            Some(cause) => found.push(finding(KIND, set, &workload.pool, format!("{state}: {cause}"))),
            None if is_serving => {}
            None => found.push(finding(KIND, set, &workload.pool, state).may_be_starting()),
        }
    }
}

pub(super) fn check_static_sets(snapshot: &Snapshot, pools: &Pools<'_>, found: &mut Vec<Finding>) {
    const KIND: &str = "YurtStaticSet";
    let unready = snapshot.static_pods.iter();
    let unready =
        Vec::from_iter(unready.filter(|it| static_set::is_mirror(it) && !is_condition_true(it, "Ready")));
    for set in &snapshot.static_sets {
        found.extend(failed_condition(KIND, set));
        let mut by_pool = BTreeMap::<_, Vec<_>>::new();
        for pod in unready
            .iter()
            .filter(|it| meta::namespace(it) == meta::namespace(set))
        {
            if static_set::set_of(pod).is_some_and(|name| name == meta::name(set))
                && let Some(pool) = pools.of_node(node_of(pod))
            {
                by_pool.entry(pool).or_default().push(node_of(pod));
            }
        }
        for (pool, nodes) in by_pool {
            let message = format!("its pod is not ready on {}", join_truncated(nodes));
            found.push(finding(KIND, set, pool, message).may_be_starting());
        }
    }
}

pub(super) fn check_platforms(snapshot: &Snapshot, found: &mut Vec<Finding>) {
    const KIND: &str = "PlatformAdmin";
    for admin in &snapshot.platform_admins {
        found.extend(failed_condition(KIND, admin));
        for pool in PlatformAdmin::view(admin)
            .status()
            .pools()
            .iter()
            .filter(|it| !it.ready())
        {
            let message = format!("not ready: {}", join_truncated(pool.unready_components().iter()));
            found.push(finding(KIND, admin, pool.name(), message).may_be_starting());
        }
    }
}
