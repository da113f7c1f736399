//! Upgrades of DaemonSets whose own strategy is `OnDelete`: a rolling update that skips nodes which are not ready, and
//! over-the-air upgrades that a node's owner starts.

pub mod preheat;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use edge_api::builtin::PODS;
use edge_api::keys::{MAX_UNAVAILABLE_ANNOTATION, POD_NEED_UPGRADE_CONDITION, UPDATE_STRATEGY_ANNOTATION};
use jiff::Timestamp;
use machinery::meta;
use machinery::reconcile::{Action, Next, Plan};
use machinery::workload::Counts;
use serde_json::{Value, json};

use crate::template;
use crate::upgrade::{
    self, Strategy, condition, is_condition_true, is_controlled_by, new_condition, node_of,
};

const HASH_LABEL: &str = "controller-revision-hash";
const GENERATION_LABEL: &str = "pod-template-generation";
const GENERATION_ANNOTATION: &str = "deprecated.daemonset.template.generation";
/// The prefix of the revision in the messages of `PodNeedUpgrade` and `PodImageReady`. The edge proxy parses it.
const REVISION_PREFIX: &str = "controllerrevision: ";
/// The maximum number of deletions in one plan.
const MAX_DELETIONS_PER_PLAN: usize = 250;

/// Returns whether a DaemonSet requests an upgrade strategy, even an unknown one.
pub fn is_managed(set: &Value) -> bool {
    meta::annotation(set, UPDATE_STRATEGY_ANNOTATION).is_some() && !meta::is_deleting(set)
}

/// Projects a DaemonSet for the informer cache. It keeps only its name unless it [is managed](is_managed).
pub fn project_set(set: Value) -> Value {
    if is_managed(&set) {
        return crate::project::strip_managed_fields(set);
    }
    json!({"metadata": {"name": meta::name(&set), "namespace": meta::namespace(&set)}})
}

/// Projects a DaemonSet's pod for the informer cache.
pub fn project_pod(mut pod: Value) -> Value {
    upgrade::project_pod(&mut pod, &[HASH_LABEL, GENERATION_LABEL])
}

/// Projects a DaemonSet's ControllerRevision for the informer cache, replacing its template with a digest.
pub fn project_revision(mut revision: Value) -> Value {
    let digest = template_digest(&revision["data"]);
    revision["data"] = json!(digest);
    crate::project::strip_managed_fields(revision)
}

fn template_digest(owner: &Value) -> String {
    let pod_template = &owner["spec"]["template"];
    template::digest(&template::canonical_pod(
        &json!({"metadata": pod_template["metadata"], "spec": pod_template["spec"]}),
    ))
}

/// The hash that Kubernetes' DaemonSet controller gave the current template, if it has saved a ControllerRevision for
/// that template.
fn current_hash<'a>(set: &Value, revisions: &'a [Arc<Value>]) -> Option<&'a str> {
    let digest = template_digest(set);
    let matching = revisions
        .iter()
        .filter(|revision| is_controlled_by(revision, set) && revision["data"] == digest);
    meta::label(
        matching.max_by_key(|revision| revision["revision"].as_i64())?,
        HASH_LABEL,
    )
}

/// The inputs of one reconcile of a DaemonSet.
#[derive(Clone, Copy)]
pub struct Snapshot<'a> {
    pub set: &'a Value,
    /// The ControllerRevisions that the DaemonSet selects, after [`project_revision`].
    pub revisions: &'a [Arc<Value>],
    /// The pods that the DaemonSet selects, after [`project_pod`].
    pub pods: &'a [Arc<Value>],
    /// The uids of pods that were deleted, though `pods` may not show it yet.
    pub deleted_uids: &'a BTreeSet<String>,
    /// Returns whether the named node exists and is ready.
    pub is_node_ready: &'a dyn Fn(&str) -> bool,
    pub now: Timestamp,
}

/// Marks the outdated pods (OTA), or deletes the next of them (rolling update).
pub fn plan(snapshot: &Snapshot<'_>) -> Plan {
    let Snapshot { set, now, .. } = *snapshot;
    let name = meta::annotation(set, UPDATE_STRATEGY_ANNOTATION).unwrap_or_default();
    let Some(strategy) = Strategy::parse(name) else {
        return invalid_strategy_plan(
            set,
            format!("annotation {UPDATE_STRATEGY_ANNOTATION} is {name:?}; use OTA or AdvancedRollingUpdate"),
        );
    };
    if set["spec"]["updateStrategy"]["type"] != "OnDelete" {
        return invalid_strategy_plan(
            set,
            format!(
                "annotation {UPDATE_STRATEGY_ANNOTATION} has no effect unless spec.updateStrategy.type is OnDelete"
            ),
        );
    }
    let Some(hash) = current_hash(set, snapshot.revisions) else {
        let next = Next::Blocked("the DaemonSet controller has not saved the template yet".to_owned());
        return Plan {
            next,
            ..Plan::default()
        };
    };
    let generation = meta::annotation(set, GENERATION_ANNOTATION);
    let is_current = |pod: &Value| {
        meta::label(pod, HASH_LABEL) == Some(hash)
            || (generation.is_some() && meta::label(pod, GENERATION_LABEL) == generation)
    };
    let owned_pods = snapshot
        .pods
        .iter()
        .map(Arc::as_ref)
        .filter(|pod| is_controlled_by(pod, set));
    let is_ota = strategy == Strategy::Ota;
    // If the strategy is no longer OTA, visit only the pods that still have an upgrade offer, to withdraw it.
    let pods_to_mark = owned_pods.clone().filter(|pod| {
        !meta::is_deleting(pod) && (is_ota || is_condition_true(pod, POD_NEED_UPGRADE_CONDITION))
    });
    let message = format!("{REVISION_PREFIX}{hash}");
    let upgrade_condition = |pod| {
        new_condition(
            POD_NEED_UPGRADE_CONDITION,
            is_ota && !is_current(pod),
            "",
            &message,
            now,
        )
    };
    let mut plan: Plan = pods_to_mark
        .filter_map(|pod| upgrade::set_pod_condition(pod, upgrade_condition(pod)))
        .collect();
    if !is_ota {
        let rolling = plan_rolling_update(snapshot, owned_pods, is_current);
        plan.actions.extend(rolling.actions);
        plan.next = rolling.next;
    }
    plan
}

fn invalid_strategy_plan(set: &Value, why: String) -> Plan {
    Plan {
        actions: vec![Action::warning(set, "InvalidUpdateStrategy", why.clone())],
        next: Next::Blocked(why),
    }
}

/// Deletes the outdated pods that are down, and as many others as `maxUnavailable` allows.
fn plan_rolling_update<'a>(
    snapshot: &Snapshot<'_>,
    owned_pods: impl Iterator<Item = &'a Value>,
    is_current: impl Fn(&Value) -> bool,
) -> Plan {
    let Snapshot { set, now, .. } = *snapshot;
    let mut nodes: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
    for pod in owned_pods {
        let pods = nodes.entry(node_of(pod)).or_default();
        if !meta::is_deleting(pod) && !snapshot.deleted_uids.contains(meta::uid(pod)) {
            pods.push(pod);
        }
    }
    let desired = Counts::from_daemon_set_status(&set["status"]).total;
    let desired = desired.and_then(|it| usize::try_from(it).ok());
    let total = desired.unwrap_or_default().max(nodes.len());
    let max_unavailable = json!(meta::annotation(set, MAX_UNAVAILABLE_ANNOTATION));
    let Some(limit) = upgrade::max_unavailable(&max_unavailable, total) else {
        return invalid_strategy_plan(
            set,
            format!(
                "annotation {MAX_UNAVAILABLE_ANNOTATION} is {max_unavailable}; use a number or a percentage \
                 of at most 100"
            ),
        );
    };
    // Count the nodes whose old pod is gone and whose new pod does not exist yet.
    let mut unavailable = total - nodes.len();
    let (mut unavailable_outdated, mut candidates, mut requeue_seconds) =
        (Vec::new(), Vec::new(), None::<u64>);
    for (_, pods) in nodes.iter().filter(|(node, _)| (snapshot.is_node_ready)(node)) {
        let [pod] = pods[..] else {
            unavailable += 1;
            continue;
        };
        match (is_current(pod), seconds_until_available(set, pod, now)) {
            (true, Some(0)) => {}
            (false, Some(0)) => candidates.push(pod),
            (true, seconds) => {
                unavailable += 1;
                requeue_seconds = requeue_seconds.into_iter().chain(seconds).min();
            }
            (false, _) => {
                unavailable += 1;
                unavailable_outdated.push(pod);
            }
        }
    }
    candidates.truncate(limit.saturating_sub(unavailable));
    let mut plan = Plan::default();
    for pod in unavailable_outdated
        .into_iter()
        .chain(candidates)
        .take(MAX_DELETIONS_PER_PLAN)
    {
        plan.push(Action::delete(&PODS, pod));
        plan.push(Action::normal(
            set,
            "SuccessfulDelete",
            format!("Deleted pod: {}", meta::name(pod)),
        ));
    }
    plan.next = requeue_seconds.map_or(Next::Done, |seconds| {
        Next::RequeueAfter(Duration::from_secs(seconds))
    });
    plan
}

/// Returns the seconds until a ready pod has been ready for `minReadySeconds`. `None` if it is not ready.
fn seconds_until_available(set: &Value, pod: &Value, now: Timestamp) -> Option<u64> {
    if !is_condition_true(pod, "Ready") {
        return None;
    }
    let wait = set["spec"]["minReadySeconds"].as_i64().unwrap_or_default();
    let since = condition(pod, "Ready")["lastTransitionTime"]
        .as_str()
        .and_then(|it| it.parse::<Timestamp>().ok());
    let remaining = since
        .filter(|_| wait > 0)
        .map_or(0, |since| since.as_second() + wait - now.as_second());
    Some(remaining.max(0).unsigned_abs())
}
