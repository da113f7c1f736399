//! A cluster task's observed state, and the PediaCluster status built from it. Pure.

use std::collections::BTreeMap;

use jiff::Timestamp;
use machinery::conditions;
use query::Gvr;
use search_api::{PediaClusterStatus, ResourceStatus, SyncCondition, SyncDetails};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::select::{is_mistyped, qualified_name};

/// The maximum length of a member's error message, in characters.
const MAX_MESSAGE_CHARS: usize = 512;
/// The maximum number of resources named in `ResourcesSynced`.
const MAX_NAMED_RESOURCES: usize = 10;
/// A longer list of the resources that are not synchronized is reported as `*`.
const MAX_UNSYNCHRONIZED_BYTES: usize = 64 << 10;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SyncReport {
    pub(super) apiserver: String,
    pub(super) cluster_id: String,
    pub(super) version: String,
    /// The last health check's result; `None` before the first.
    pub(super) health: Option<Result<(), String>>,
    /// The selected resources; `None` before the first discovery.
    pub(super) resources: Option<BTreeMap<Gvr, ResourceReport>>,
    pub(super) unserved_resources: Vec<String>,
    /// The names and patterns in filters that match nothing.
    pub(super) unmatched_patterns: Vec<String>,
    pub(super) unsynchronized: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ResourceReport {
    pub(super) kind: String,
    pub(super) namespaced: bool,
    pub(super) state: SyncState,
    pub(super) details: SyncDetails,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SyncState {
    Pending,
    Listing,
    Watching,
    /// The cluster is unhealthy.
    Paused,
    Failed(String),
    StorageFailed(String),
}

impl SyncState {
    /// Status, reason and message, in Clusterpedia's spelling.
    fn condition_fields(&self) -> (&'static str, &'static str, &str) {
        match self {
            Self::Pending => ("Pending", "", ""),
            Self::Listing | Self::Watching => ("Syncing", "", ""),
            Self::Paused => ("Stop", "Pause", ""),
            Self::Failed(message) => ("Error", "ResourceWatchFailed", message),
            Self::StorageFailed(message) => ("Stop", "StorageExpection", message),
        }
    }
}

/// The result of validating a spec. `Ok` holds a warning, which is empty if there is none. `Err` holds the reason and
/// the message of the failure.
pub(super) type Validation = Result<String, (&'static str, String)>;

/// Builds a PediaCluster's status. There is no report if no task is running.
pub(super) fn status(
    cluster: &Value,
    shard: &str,
    validation: &Validation,
    report: Option<&SyncReport>,
    now: Timestamp,
) -> Value {
    let old = &cluster["status"];
    let mut status = if old.is_object() { old.clone() } else { json!({}) };
    status["shardingName"] = json!(shard);
    let empty_report = SyncReport::default();
    let observed = report.unwrap_or(&empty_report);
    for (field, value) in [
        ("apiserver", &observed.apiserver),
        ("clusterId", &observed.cluster_id),
        ("version", &observed.version),
    ] {
        if !value.is_empty() {
            status[field] = json!(value);
        }
    }
    if observed.resources.is_some() {
        status["unmatched"] = json!(truncate_message(
            &[&observed.unserved_resources[..], &observed.unmatched_patterns]
                .concat()
                .join(",")
        ));
        let resource_names = observed.unsynchronized.join(" ");
        status["unsynchronizedResources"] = json!(if resource_names.len() > MAX_UNSYNCHRONIZED_BYTES {
            "*"
        } else {
            &resource_names
        });
    }
    // Stored objects stay searchable while the cluster is unreachable.
    let resources = observed
        .resources
        .clone()
        .unwrap_or_else(|| paused_resources(old));
    status["syncResources"] = group_statuses(&resources, old, now);
    let mut merged = PediaClusterStatus::view(old).conditions().as_slice().to_vec();
    merged.retain(|condition| condition["type"] != "ClusterSynchroInitialized");
    for (kind, condition_status, reason, message) in condition_states(validation, report, &resources) {
        let condition = json!({
            "type": kind, "status": condition_status, "reason": reason, "message": truncate_message(&message),
            "lastTransitionTime": conditions::time(now),
        });
        merged = conditions::merge(&merged, condition);
    }
    status["conditions"] = merged.into();
    status
}

fn truncate_message(message: &str) -> String {
    message.chars().take(MAX_MESSAGE_CHARS).collect()
}

/// A condition's type, status, reason and message.
type ConditionState = (&'static str, &'static str, &'static str, String);

fn condition_states(
    validation: &Validation,
    report: Option<&SyncReport>,
    resources: &BTreeMap<Gvr, ResourceReport>,
) -> [ConditionState; 5] {
    let validated = match validation {
        Ok(warning) => ("Validated", "True", "Validated", warning.clone()),
        Err((reason, message)) => ("Validated", "False", *reason, message.clone()),
    };
    let (_, _, validation_reason, validation_message) = &validated;
    let health = report.and_then(|report| report.health.as_ref());
    let running = match (report.map(|report| report.resources.is_some()), health) {
        (None, _) => (
            "SynchroRunning",
            "False",
            *validation_reason,
            validation_message.clone(),
        ),
        (Some(true), _) => ("SynchroRunning", "True", "Running", String::new()),
        (Some(false), Some(Err(error))) => ("SynchroRunning", "False", "InitialFailed", error.clone()),
        (Some(false), _) => ("SynchroRunning", "False", "WaitInit", String::new()),
    };
    let healthy = match health {
        None => ("ClusterHealthy", "Unknown", "MonitorStop", String::new()),
        Some(Ok(())) => (
            "ClusterHealthy",
            "True",
            "Healthy",
            "cluster health responded with ok".to_owned(),
        ),
        Some(Err(error)) => ("ClusterHealthy", "False", "NotReachable", error.clone()),
    };
    let ready = match [&validated, &running, &healthy]
        .into_iter()
        .find(|(_, status, ..)| *status != "True")
    {
        None => ("Ready", "True", "Ready", String::new()),
        Some((kind, status, reason, _)) => (
            "Ready",
            "False",
            "NotReady",
            format!("{kind} condition is {status}, reason is {reason}"),
        ),
    };
    let synced = match report.filter(|_| matches!(ready, (_, "True", ..))) {
        // A validation warning makes `ResourcesSynced` false, even though the other resources are synchronized.
        // Clients that wait for this condition must see that the sync is incomplete.
        Some(_) if !validation_message.is_empty() => (
            "ResourcesSynced",
            "False",
            "Incomplete",
            validation_message.clone(),
        ),
        Some(report) => synced_condition(resources, &report.unserved_resources),
        None => ("ResourcesSynced", "False", "NotReady", String::new()),
    };
    [validated, running, healthy, synced, ready]
}

fn synced_condition(
    resources: &BTreeMap<Gvr, ResourceReport>,
    unserved_resources: &[String],
) -> ConditionState {
    let join_names = |resource_names: &[String]| {
        resource_names[..resource_names.len().min(MAX_NAMED_RESOURCES)].join(", ")
    };
    let failed = resources
        .iter()
        .filter(|(_, it)| matches!(it.state, SyncState::Failed(_) | SyncState::StorageFailed(_)));
    let resource_names: Vec<String> = failed
        .clone()
        .map(|(gvr, _)| qualified_name(&gvr.resource, &gvr.group))
        .collect();
    let mistyped_names: Vec<String> = unserved_resources
        .iter()
        .filter(|name| is_mistyped(name))
        .cloned()
        .collect();
    let unstored = resources.iter().flat_map(|(gvr, resource)| {
        let name = |object| format!("{} {object}", qualified_name(&gvr.resource, &gvr.group));
        resource.details.unstored_objects.iter().map(name)
    });
    let unstored: Vec<String> = unstored.collect();
    let (status, reason, message) = match failed.map(|(_, it)| it.state.condition_fields()).next() {
        Some((_, reason, message)) => (
            "False",
            reason,
            format!(
                "not synchronized: {}; first error: {message}",
                join_names(&resource_names)
            ),
        ),
        None if resources.values().any(|it| it.state != SyncState::Watching) => {
            ("False", "Listing", String::new())
        }
        None if !unstored.is_empty() => (
            "False",
            "ObjectsNotStored",
            format!(
                "objects not stored (too large, nested deeper than 128 levels, or invalid name or UID): {}",
                join_names(&unstored)
            ),
        ),
        None if !mistyped_names.is_empty() => (
            "False",
            "UnknownResource",
            format!(
                "unknown Kubernetes resources: {}; write the core group as \"\", and a group without its version",
                join_names(&mistyped_names)
            ),
        ),
        None if unserved_resources.is_empty() => ("True", "Synced", String::new()),
        None => (
            "True",
            "Synced",
            format!("not served by the cluster: {}", join_names(unserved_resources)),
        ),
    };
    ("ResourcesSynced", status, reason, message)
}

/// The resources of a status, each with its sync condition.
pub(crate) fn resource_sync_conditions(status: &Value) -> impl Iterator<Item = (Gvr, &Value, &Value)> {
    let groups = PediaClusterStatus::view(status).sync_resources().iter();
    groups.flat_map(|group| {
        group.resources().iter().flat_map(move |resource| {
            resource.sync_conditions().iter().map(move |condition| {
                let gvr = Gvr {
                    group: group.group().to_owned(),
                    version: condition.version().to_owned(),
                    resource: resource.name().to_owned(),
                };
                (gvr, resource.json(), condition.json())
            })
        })
    })
}

pub(super) fn paused_resources(status: &Value) -> BTreeMap<Gvr, ResourceReport> {
    let paused = |resource: &Value, condition: &Value| ResourceReport {
        kind: ResourceStatus::view(resource).kind().to_owned(),
        namespaced: ResourceStatus::view(resource).namespaced(),
        state: SyncState::Paused,
        details: SyncDetails::deserialize(condition).unwrap_or_default(),
    };
    resource_sync_conditions(status)
        .map(|(gvr, resource, condition)| (gvr, paused(resource, condition)))
        .collect()
}

fn group_statuses(resources: &BTreeMap<Gvr, ResourceReport>, old: &Value, now: Timestamp) -> Value {
    let old: BTreeMap<Gvr, _> = resource_sync_conditions(old)
        .map(|(gvr, _, condition)| (gvr, SyncCondition::view(condition)))
        .collect();
    let mut groups: BTreeMap<&str, BTreeMap<&str, (&ResourceReport, Vec<Value>)>> = BTreeMap::new();
    for (gvr, resource) in resources {
        let (status, reason, message) = resource.state.condition_fields();
        let since = old
            .get(gvr)
            .filter(|old| old.status() == status)
            .map(|old| json!(old.last_transition_time()));
        let mut condition = json!({
            "version": gvr.version, "storageVersion": gvr.version, "status": status,
            "lastTransitionTime": since.unwrap_or_else(|| conditions::time(now).into()),
        });
        for (field, value) in json!(resource.details).as_object().into_iter().flatten() {
            condition[field] = value.clone();
        }
        if !reason.is_empty() {
            (condition["reason"], condition["message"]) = (json!(reason), json!(truncate_message(message)));
        }
        if resource.state == SyncState::Listing {
            condition["initialListPhase"] = json!(true);
        }
        let group = groups.entry(&gvr.group).or_default();
        let (_, conditions) = group.entry(&gvr.resource).or_insert((resource, Vec::new()));
        conditions.push(condition);
    }
    let resource = |(name, (resource, conditions)): (&str, (&ResourceReport, Vec<Value>))| json!({"name": name, "kind": resource.kind, "namespaced": resource.namespaced, "syncConditions": conditions});
    groups.into_iter().map(|(group, by_name)| json!({"group": group, "resources": by_name.into_iter().map(resource).collect::<Value>()})).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(health: Result<(), &str>, state: Option<SyncState>) -> SyncReport {
        let pods = Gvr {
            group: String::new(),
            version: "v1".into(),
            resource: "pods".into(),
        };
        let resource = |state| ResourceReport {
            kind: "Pod".into(),
            namespaced: true,
            state,
            details: SyncDetails::default(),
        };
        let resources = state.map(|state| [(pods, resource(state))].into());
        SyncReport {
            health: Some(health.map_err(str::to_owned)),
            resources,
            ..SyncReport::default()
        }
    }

    fn reasons(status: &Value) -> String {
        let conditions = status["conditions"].as_array().unwrap().iter();
        conditions
            .map(|it| it["reason"].as_str().unwrap())
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn conditions_reflect_the_report_and_are_idempotent() {
        let invalid = Err(("InvalidConfig", "bad".to_owned()));
        for (report, expected) in [
            (None, "InvalidConfig InvalidConfig MonitorStop NotReady NotReady"),
            (
                Some(SyncReport::default()),
                "Validated WaitInit MonitorStop NotReady NotReady",
            ),
            (
                Some(report(Err("down"), None)),
                "Validated InitialFailed NotReachable NotReady NotReady",
            ),
            (
                Some(report(Err("down"), Some(SyncState::Paused))),
                "Validated Running NotReachable NotReady NotReady",
            ),
            (
                Some(report(Ok(()), Some(SyncState::Listing))),
                "Validated Running Healthy Listing Ready",
            ),
            (
                Some(report(Ok(()), Some(SyncState::Failed("403".into())))),
                "Validated Running Healthy ResourceWatchFailed Ready",
            ),
            (
                Some(report(Ok(()), Some(SyncState::Watching))),
                "Validated Running Healthy Synced Ready",
            ),
        ] {
            let validation = if report.is_some() {
                Ok(String::new())
            } else {
                invalid.clone()
            };
            let first = status(
                &json!({}),
                "",
                &validation,
                report.as_ref(),
                Timestamp::UNIX_EPOCH,
            );
            assert_eq!(reasons(&first), expected);
            assert_eq!(
                status(
                    &json!({"status": first}),
                    "",
                    &validation,
                    report.as_ref(),
                    Timestamp::MAX
                ),
                first
            );
        }
    }

    #[test]
    fn an_unsatisfiable_selection_is_not_synced() {
        for (warning, unserved_resources, expected) in [
            ("Warning: not found", "", "Incomplete"),
            ("", "deploymnets.apps", "UnknownResource"),
            ("", "pods.core", "UnknownResource"),
            ("", "deployments.apps/v1", "UnknownResource"),
            ("", "pod", "Synced"),
            ("", "cronjobs.batch", "Synced"),
            ("", "widgets.example.com", "Synced"),
        ] {
            let report = SyncReport {
                unserved_resources: unserved_resources
                    .split_terminator(' ')
                    .map(str::to_owned)
                    .collect(),
                ..report(Ok(()), Some(SyncState::Watching))
            };
            let status = status(
                &json!({}),
                "",
                &Ok(warning.into()),
                Some(&report),
                Timestamp::UNIX_EPOCH,
            );
            assert_eq!(
                reasons(&status),
                format!("Validated Running Healthy {expected} Ready"),
                "{unserved_resources}"
            );
        }
    }

    #[test]
    fn an_unreachable_cluster_keeps_its_resources_after_a_restart() {
        let plan = |old, report: SyncReport| {
            status(
                &json!({"status": old}),
                "",
                &Ok(String::new()),
                Some(&report),
                Timestamp::UNIX_EPOCH,
            )
        };
        let status = plan(
            plan(Value::Null, report(Ok(()), Some(SyncState::Watching))),
            report(Err("down"), None),
        );
        let resource_reasons: Vec<_> = resource_sync_conditions(&status)
            .map(|(gvr, _, condition)| (gvr.resource, condition["reason"].clone()))
            .collect();
        assert_eq!(resource_reasons, [("pods".to_owned(), json!("Pause"))]);
    }
}
