//! Computes a cluster's liveness and initialization conditions and taints from its objects and the time. Pure.

use std::time::Duration;

use distribution::{Action, Next, Plan};
use fleet_api::clusters::ManagedCluster;
use fleet_api::{annotations, clusters, reasons, transitions};
use jiff::Timestamp;
use machinery::{conditions, meta};
use serde_json::{Value, json};

use super::deregister;
use super::init::{Init, InitState, init_state};

/// The heartbeat period of a cluster that reports none.
const DEFAULT_HEARTBEAT: Duration = Duration::from_secs(180);
const MAX_MISSED_HEARTBEATS: u32 = 3;
/// Longer heartbeat periods are clamped to this.
const MAX_HEARTBEAT_SECS: u64 = 24 * 3_600;

/// The input of [`plan`].
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub cluster: &'a Value,
    pub now: Timestamp,
    /// How long ago the hub first saw the cluster's latest heartbeat. It is measured on the hub, because the member's
    /// clock may be wrong.
    pub heartbeat_age: Duration,
    pub init: Init<'a>,
}

/// Plans the updates to a ManagedCluster.
pub fn plan(view: &View<'_>) -> Plan {
    let View {
        cluster,
        now,
        heartbeat_age,
        init,
    } = *view;
    let mut plan = Plan::default();
    let liveness = check_liveness(cluster, now, heartbeat_age);
    let init_state = init_state(cluster, init);
    let conditions = conditions(cluster, &liveness, &init_state, now);
    if let Some(patch) = status_patch(cluster, &liveness, &conditions) {
        plan.push(Action::Patch {
            resource: clusters::MANAGED_CLUSTERS,
            target: distribution::Target::from_object(cluster),
            subresource: Some("status"),
            patch,
        });
    }
    if let Some(patch) = spec_patch(cluster, &init_state, &conditions, now) {
        plan.push(Action::patch(&clusters::MANAGED_CLUSTERS, cluster, patch));
    }
    plan.next = match liveness {
        Liveness::Alive { remaining } => Next::RequeueAfter(remaining),
        Liveness::TimedOut { .. } => Next::Done,
    };
    plan
}

/// Returns the timestamp of a cluster's latest heartbeat, which is only used to tell heartbeats apart.
pub(crate) fn last_heartbeat(cluster: &Value) -> Option<&str> {
    let time = ManagedCluster::view(cluster).status().last_observed_time();
    time.filter(|time| !time.is_empty())
}

/// Whether the cluster sent a heartbeat in time.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Liveness {
    /// Check again after `remaining`.
    Alive { remaining: Duration },
    /// The grace period has passed.
    TimedOut { reason: &'static str, message: String },
}

fn check_liveness(cluster: &Value, now: Timestamp, heartbeat_age: Duration) -> Liveness {
    let heartbeat = match fleet_api::view::unsigned::<u64>(
        ManagedCluster::view(cluster)
            .status()
            .heartbeat_frequency_seconds(),
    ) {
        Some(seconds) if seconds > 0 => Duration::from_secs(seconds.min(MAX_HEARTBEAT_SECS)),
        Some(_) | None => DEFAULT_HEARTBEAT,
    };
    let grace = heartbeat * MAX_MISSED_HEARTBEATS;
    let reported = last_heartbeat(cluster).is_some();
    let age = if reported {
        heartbeat_age
    } else {
        let Ok(created) = meta::creation_timestamp(cluster).parse::<Timestamp>() else {
            return Liveness::Alive { remaining: grace };
        };
        Duration::try_from(now.duration_since(created)).unwrap_or(Duration::ZERO)
    };
    if age <= grace {
        return Liveness::Alive {
            remaining: grace - age + Duration::from_secs(1),
        };
    }
    let (reason, message) = if reported {
        (
            reasons::CLUSTER_STATUS_UNKNOWN,
            "agent stopped posting cluster status",
        )
    } else {
        (
            reasons::CLUSTER_STATUS_NEVER_UPDATED,
            "agent never posted cluster status",
        )
    };
    Liveness::TimedOut {
        reason,
        message: format!("{message} (limit {}s)", grace.as_secs()),
    }
}

/// Returns the desired conditions. An unchanged condition keeps its timestamps.
fn conditions(cluster: &Value, liveness: &Liveness, init_state: &InitState, now: Timestamp) -> Vec<Value> {
    let mut conditions = ManagedCluster::view(cluster)
        .status()
        .conditions()
        .as_slice()
        .to_vec();
    let mut set = |kind: &str, status: &str, reason: &str, message: &str| {
        let new = json!({
            "type": kind, "status": status, "reason": reason, "message": message,
            "lastTransitionTime": conditions::time(now),
        });
        conditions = conditions::merge(&conditions, new);
    };
    if let Liveness::TimedOut { reason, message } = liveness {
        set(reasons::READY, "Unknown", reason, message);
    }
    let (status, reason, message) = match init_state {
        InitState::Disabled => ("True", reasons::CLUSTER_INIT_DISABLED, "cluster init is disabled"),
        InitState::Waiting { message, .. } => ("False", reasons::CLUSTER_INIT_WAITING, message.as_str()),
        InitState::Done { .. } => (
            "True",
            reasons::CLUSTER_INIT_DONE,
            "the init workload is deployed",
        ),
        InitState::AlreadyInitialized => return conditions,
    };
    set(reasons::CLUSTER_INIT, status, reason, message);
    conditions
}

fn status_patch(cluster: &Value, liveness: &Liveness, conditions: &[Value]) -> Option<Value> {
    let status = ManagedCluster::view(cluster).status();
    let mut patch = json!({});
    if !status.conditions().is_present() || status.conditions().as_slice() != conditions {
        patch["conditions"] = json!(conditions);
    }
    if matches!(liveness, Liveness::TimedOut { .. }) {
        for (field, value) in [
            ("healthz", status.healthz()),
            ("livez", status.livez()),
            ("readyz", status.readyz()),
        ] {
            if value == Some(true) {
                patch[field] = json!(false);
            }
        }
    }
    (patch != json!({})).then(|| with_precondition(cluster, json!({"status": patch})))
}

/// Returns the patch for the taints, the init workload, the finalizer, the identity labels and the readiness history.
fn spec_patch(
    cluster: &Value,
    init_state: &InitState,
    conditions: &[Value],
    now: Timestamp,
) -> Option<Value> {
    let mut patch = json!({});
    let spec = ManagedCluster::view(cluster).spec();
    let current = spec.taints().as_slice();
    let desired = taints(current, conditions);
    if desired != current {
        patch["spec"] = json!({"taints": desired});
    }
    if let InitState::Waiting { base: Some(base), .. } | InitState::Done { base } = init_state
        && spec.cluster_init_base_name().is_none()
    {
        patch["spec"]["clusterInitBaseName"] = json!(base);
    }
    if !meta::is_deleting(cluster) && !meta::has_finalizer(cluster, deregister::FINALIZER) {
        let finalizers: Vec<&str> = meta::finalizers(cluster).chain([deregister::FINALIZER]).collect();
        patch["metadata"]["finalizers"] = json!(finalizers);
    }
    for (key, value) in clusters::identity_labels(cluster) {
        if !meta::is_deleting(cluster) && meta::label(cluster, key) != Some(value) {
            patch["metadata"]["labels"][key] = json!(value);
        }
    }
    if let Some(ready) = conditions.iter().find(|it| it["type"] == reasons::READY)
        && let Some(history) =
            transitions::updated_annotation(cluster, ready["status"] == "True", &conditions::time(now))
    {
        patch["metadata"]["annotations"][annotations::READY_TRANSITIONS] = json!(history);
    }
    (patch != json!({})).then(|| with_precondition(cluster, patch))
}

/// Returns the taints that the conditions require. Other taints are kept.
fn taints(current: &[Value], conditions: &[Value]) -> Vec<Value> {
    let mut taints = current.to_vec();
    let find = |kind: &str| conditions.iter().find(|condition| condition["type"] == kind);
    match find(reasons::READY) {
        Some(ready) if ready["status"] != "True" => {
            let value = ready["reason"].as_str().unwrap_or_default();
            add_taint(&mut taints, reasons::TAINT_UNSCHEDULABLE, value);
        }
        Some(_) => remove_taint(&mut taints, reasons::TAINT_UNSCHEDULABLE),
        None => {}
    }
    match find(reasons::CLUSTER_INIT) {
        Some(init) if init["status"] != "True" => {
            add_taint(
                &mut taints,
                reasons::TAINT_INITIALIZATION,
                reasons::CLUSTER_INIT_WAITING,
            );
        }
        Some(_) => remove_taint(&mut taints, reasons::TAINT_INITIALIZATION),
        None => {}
    }
    taints
}

/// Adds a `NoSchedule` taint, or updates the value of the existing one.
fn add_taint(taints: &mut Vec<Value>, key: &str, value: &str) {
    let desired = json!({"key": key, "value": value, "effect": "NoSchedule"});
    match taints.iter_mut().find(|taint| is_taint(taint, key)) {
        Some(current) if current["value"] == value => {}
        Some(current) => *current = desired,
        None => taints.push(desired),
    }
}

fn remove_taint(taints: &mut Vec<Value>, key: &str) {
    taints.retain(|taint| !is_taint(taint, key));
}

/// A taint is identified by its key and effect.
fn is_taint(taint: &Value, key: &str) -> bool {
    taint["key"] == key && taint["effect"] == "NoSchedule"
}

/// Adds a resource version precondition, because a merge patch replaces whole lists.
fn with_precondition(cluster: &Value, mut patch: Value) -> Value {
    if !patch["metadata"].is_object() {
        patch["metadata"] = json!({});
    }
    if !meta::resource_version(cluster).is_empty() {
        patch["metadata"]["resourceVersion"] = json!(meta::resource_version(cluster));
    }
    patch
}

#[cfg(test)]
mod tests {
    use fleet_api::labels;

    use super::*;

    const NOW: &str = "2026-01-01T12:00:00Z";

    fn ago(seconds: i64) -> String {
        let now: Timestamp = NOW.parse().unwrap();
        (now - jiff::SignedDuration::from_secs(seconds)).to_string()
    }

    /// Builds a ManagedCluster. The arguments are seconds: its age, its last heartbeat's age and its heartbeat period.
    fn cluster(created: i64, reported: Option<i64>, heartbeat: Option<u64>) -> Value {
        let mut object =
            json!({"metadata": {"name": "c", "creationTimestamp": ago(created)}, "spec": {}, "status": {}});
        if let Some(reported) = reported {
            object["status"] = json!({"lastObservedTime": ago(reported), "readyz": true, "livez": true, "healthz": true,
                "conditions": [{"type": "Ready", "status": "True", "reason": "ManagedClusterReady"}]});
        }
        if let Some(heartbeat) = heartbeat {
            object["status"]["heartbeatFrequencySeconds"] = json!(heartbeat);
        }
        object
    }

    fn plan_at(cluster: &Value, at: &str) -> Plan {
        let now: Timestamp = at.parse().unwrap();
        let reported = last_heartbeat(cluster).and_then(|time| time.parse().ok());
        let age = reported.map(|reported: Timestamp| now.duration_since(reported));
        plan_with_age(cluster, at, age.map_or(0, |age| age.as_secs()))
    }

    fn plan_with_age(cluster: &Value, at: &str, heartbeat_age: i64) -> Plan {
        plan(&View {
            cluster,
            now: at.parse().unwrap(),
            heartbeat_age: Duration::from_secs(heartbeat_age.try_into().unwrap_or(0)),
            init: Init::Off,
        })
    }

    #[test]
    fn tolerates_member_clock_skew() {
        for skew in [-86_400, -600, 0, 600, 86_400] {
            let object = cluster(9_000, Some(skew), Some(60));
            for (age, timed_out) in [(0, false), (179, false), (181, true)] {
                let status = after_actions(&object, plan_with_age(&object, NOW, age).actions);
                let unknown = ready(&status).is_some_and(|(status, _)| status == "Unknown");
                assert_eq!(unknown, timed_out, "skew {skew} s, age {age} s");
            }
        }
    }

    fn after_actions(cluster: &Value, actions: Vec<Action>) -> Value {
        let mut object = cluster.clone();
        for action in actions {
            if let Action::Patch { patch, .. } = action {
                machinery::patch::merge_patch(&mut object, &patch);
            }
        }
        object
    }

    /// Applies the plan as a server would.
    fn after(cluster: &Value, at: &str) -> Value {
        after_actions(cluster, plan_at(cluster, at).actions)
    }

    fn ready(object: &Value) -> Option<(String, String)> {
        let conditions = object["status"]["conditions"].as_array()?;
        let ready = conditions.iter().find(|it| it["type"] == "Ready")?;
        Some((
            ready["status"].as_str()?.to_owned(),
            ready["reason"].as_str()?.to_owned(),
        ))
    }

    #[test]
    fn missed_heartbeats_set_ready_to_unknown() {
        let unknown = |reason: &str| Some(("Unknown".to_owned(), reason.to_owned()));
        let healthy = Some(("True".to_owned(), "ManagedClusterReady".to_owned()));
        for (case, object, expected) in [
            ("new, within grace", cluster(60, None, Some(60)), None),
            (
                "never reported",
                cluster(190, None, Some(60)),
                unknown("ClusterStatusNeverUpdated"),
            ),
            (
                "stopped reporting",
                cluster(9_000, Some(240), Some(60)),
                unknown("ClusterStatusUnknown"),
            ),
            ("reporting", cluster(9_000, Some(30), Some(60)), healthy.clone()),
            (
                "default period exceeded",
                cluster(9_000, Some(600), None),
                unknown("ClusterStatusUnknown"),
            ),
            ("9 minutes by default", cluster(9_000, Some(530), None), healthy),
        ] {
            let after = after(&object, NOW);
            assert_eq!(ready(&after), expected, "{case}");
            let timed_out = ready(&after).is_some_and(|(status, _)| status == "Unknown");
            assert_eq!(
                timed_out,
                after["spec"]["taints"]
                    .as_array()
                    .is_some_and(|it| !it.is_empty()),
                "{case}"
            );
            if timed_out {
                assert_ne!(after["status"]["readyz"], true, "{case}");
                assert_eq!(
                    after["spec"]["taints"][0]["value"].as_str(),
                    ready(&after).map(|it| it.1).as_deref()
                );
            }
        }
    }

    #[test]
    fn restores_the_identity_labels() {
        let mut object = cluster(9_000, Some(30), Some(60));
        object["spec"]["clusterId"] = json!("id-c");
        object["metadata"]["labels"] = json!({labels::CLUSTER_NAME: "member-1", "region": "north"});
        let after = after(&object, NOW);
        assert_eq!(
            after["metadata"]["labels"],
            json!({labels::CLUSTER_NAME: "c", labels::CLUSTER_ID: "id-c", "region": "north"})
        );
        assert!(!plan_at(&after, NOW).has_writes());
    }

    #[test]
    fn writes_nothing_once_up_to_date() {
        let timed_out = after(&cluster(9_000, Some(600), Some(60)), NOW);
        let again = plan_at(&timed_out, NOW);
        assert_eq!(again, Plan::default());
        let later = plan_at(&timed_out, "2026-01-01T13:00:00Z");
        assert!(!later.has_writes(), "time alone changes nothing");
        let alive = after(&cluster(9_000, Some(30), Some(60)), NOW);
        let again = plan_at(&alive, NOW);
        assert!(!again.has_writes());
        assert_eq!(again.next, Next::RequeueAfter(Duration::from_secs(151)));
    }

    #[test]
    fn removes_both_taints_and_keeps_foreign_ones() {
        let mut object = cluster(9_000, Some(30), Some(60));
        let foreign = json!({"key": reasons::TAINT_UNSCHEDULABLE, "value": "x", "effect": "NoExecute"});
        object["spec"]["taints"] = json!([
            {"key": reasons::TAINT_UNSCHEDULABLE, "value": "ClusterStatusUnknown", "effect": "NoSchedule"},
            foreign,
            {"key": reasons::TAINT_INITIALIZATION, "value": "ClusterInitWaiting", "effect": "NoSchedule"},
        ]);
        assert_eq!(after(&object, NOW)["spec"]["taints"], json!([foreign]));
        assert!(
            !plan_at(&after(&object, NOW), NOW).has_writes(),
            "no patch once the taints are gone"
        );
    }

    #[test]
    fn updates_the_value_of_an_existing_taint() {
        let taint = |value: &str, effect: &str| json!({"key": reasons::TAINT_UNSCHEDULABLE, "value": value, "effect": effect});
        let mut object = cluster(9_000, Some(600), Some(60));
        object["spec"]["taints"] = json!([
            taint("x", "NoExecute"),
            taint("ClusterStatusNeverUpdated", "NoSchedule")
        ]);
        assert_eq!(
            after(&object, NOW)["spec"]["taints"],
            json!([
                taint("x", "NoExecute"),
                taint("ClusterStatusUnknown", "NoSchedule")
            ]),
            "only the NoSchedule taint changes"
        );
    }

    #[test]
    fn keeps_the_time_of_the_last_transition() {
        let mut object = after(&cluster(190, None, Some(60)), NOW);
        assert_eq!(object["status"]["conditions"][0]["lastTransitionTime"], NOW);
        object["status"]["lastObservedTime"] = json!(ago(200));
        let changed = after(&object, "2026-01-01T12:30:00Z");
        assert_eq!(ready(&changed).unwrap().1, "ClusterStatusUnknown");
        assert_eq!(changed["status"]["conditions"][0]["lastTransitionTime"], NOW);
    }
}
