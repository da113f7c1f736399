//! Interprets one cluster's reported status, and explains why an object is unavailable.

use std::collections::BTreeMap;

use fleet_api::apps::{Description, DescriptionPhase, ManifestStatus, ManifestStatusView};
use fleet_api::cause::{self, Message, Reason};
use fleet_api::resolver;
use fleet_api::{annotations, reasons};
use jiff::Timestamp;
use machinery::json::items;
use machinery::workload::{Counts, desired_replicas};
use machinery::{meta, resource};
use serde_json::Value;

use super::{health, jobs};
use crate::feed::Feed;
use crate::rows::{Content, DescriptionState};

const NOT_APPLIED: &str = "is not applied";
const NOT_REPORTED: &str = "has no reported status";

/// Replica counts, keyed by the field names of `replicaStatus`.
pub(super) type ReplicaNumbers = BTreeMap<&'static str, i64>;

/// The status of one object in one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(crate) struct FeedReport {
    /// Whether the cluster is not meant to have the object: it is an attachment, or in other directories only.
    pub(super) is_absent: bool,
    /// Why the object is unavailable, worded so that clusters with the same problem share the text.
    pub(super) cause: Option<String>,
    /// Whether the object was not delivered, although the cluster has applied everything that it received.
    pub(super) undelivered: bool,
    /// Whether the object is unavailable only because the cluster reports no status for it.
    pub(super) is_unreported: bool,
    /// Whether the object's controller has given up.
    pub(super) has_failed: bool,
    /// Whether the cause is a refused update of an object that is available otherwise.
    pub(super) is_refused: bool,
    pub(super) numbers: ReplicaNumbers,
}

impl FeedReport {
    pub(super) fn is_available(&self) -> bool {
        self.cause.is_none()
    }

    /// Marks an available workload unavailable if it has fewer ready replicas than were delivered. Its status alone
    /// does not show pods that are not yet created or cannot be created.
    pub(super) fn require_replicas(&mut self, desired: impl FnOnce() -> Option<i64>) {
        if self.cause.is_some() || !self.numbers.contains_key("observedGeneration") {
            return;
        }
        let ready = self.numbers.get("readyReplicas").copied().unwrap_or(0);
        if let Some(desired) = desired().filter(|desired| ready < *desired) {
            self.cause = Some(format!("has {ready} of {desired} replicas ready"));
        }
    }

    /// Returns the report for an object without a status, which is available unless it has a `cause`.
    fn unreported(cause: Option<&str>) -> Self {
        Self {
            is_unreported: cause.is_some(),
            ..Self::without_numbers(cause)
        }
    }

    pub(crate) fn without_numbers(cause: Option<&str>) -> Self {
        Self {
            cause: cause.map(str::to_owned),
            ..Self::default()
        }
    }
}

/// What a Description says about itself as a whole. The texts omit the cluster namespace, so that clusters share them.
#[derive(Debug, Hash)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(crate) struct Notices {
    /// Why its current spec is not applied.
    unapplied: Option<Message>,
    /// Whether the status is for an earlier generation.
    is_outdated: bool,
    /// Tombolo's agent reports every object. Clusternet's, which writes no conditions, reports some or none.
    lists_every_object: bool,
    /// The overrides that were dropped.
    pub(super) dropped: Vec<String>,
    /// The warnings from the cluster's API server, and those about objects that overrides moved.
    pub(super) warnings: Vec<String>,
    pub(super) drift: Option<String>,
    /// The dropped objects whose deletion has not started.
    pub(super) pruning: Option<String>,
    /// Whether its deployer has no `helm` binary.
    pub(super) lacks_helm: bool,
    /// Whether its deployer waits for Flux to stop.
    pub(crate) awaits_flux: bool,
    /// Whether an object that a step waits for, or a Job that runs for each revision, has failed.
    pub(crate) has_failed_step: bool,
    /// The latest [end](jobs::end) of such Jobs.
    pub(crate) jobs_end: Option<Timestamp>,
    /// What its deletion waits for.
    pub(super) deletion: Option<Message>,
}

impl Notices {
    pub(crate) fn from_description(description: &Value) -> Self {
        let conditions = Description::view(description).status().conditions();
        let message =
            |kind| health::with_status(&description["status"], kind, "True").map(|it| &it["message"]);
        let lines = |key| meta::annotation(description, key).unwrap_or_default().lines();
        let warnings = message(reasons::WARNINGS).and_then(Value::as_str).into_iter();
        let statuses = || {
            Description::view(description)
                .status()
                .manifest_statuses()
                .iter()
                .map(|it| it.observed_status())
        };
        Self {
            // Without a run, an outdated status is about the Jobs of an earlier version.
            has_failed_step: (!is_outdated(description)
                || meta::annotation(description, fleet_api::run::RUN_ID).is_some())
                && statuses().any(|it| jobs::failure(it).is_some())
                || !is_outdated(description)
                    && conditions.iter().any(|it| {
                        it["reason"] == fleet_api::run::STEP_FAILED
                            || it["reason"] == fleet_api::reasons::TEST_FAILED
                    }),
            jobs_end: statuses().filter_map(jobs::end).max(),
            unapplied: unapplied(description),
            is_outdated: is_outdated(description),
            lists_every_object: conditions.is_present(),
            dropped: lines(annotations::DROPPED_OVERRIDES)
                .map(|it| without_namespace(description, it))
                .collect(),
            warnings: warnings
                .chain(lines(annotations::MOVED_OBJECTS))
                .map(str::to_owned)
                .collect(),
            drift: message(reasons::DRIFTED).map(|it| machinery::json::text(it).to_owned()),
            pruning: message(reasons::PRUNING).map(|it| machinery::json::text(it).to_owned()),
            awaits_flux: conditions
                .iter()
                .any(|it| it["reason"] == fleet_api::flux::RUNNING),
            lacks_helm: conditions
                .iter()
                .any(|it| it["reason"] == reasons::CHARTS_NOT_EXECUTED),
            deletion: super::deletion::description_cause(description),
        }
    }
}

/// The status that one cluster reports.
pub(super) struct ClusterReport<'a> {
    /// Its Descriptions that are not terminating.
    pub(super) descriptions: Vec<&'a DescriptionState>,
    /// The number of delivered objects, if the agent might not report each of them.
    unlisted: Option<usize>,
    /// Why the current content is not fully applied, or `None` if it is.
    pub(super) unapplied: Option<Message>,
    /// Why Descriptions failed.
    pub(super) refusal: Option<Message>,
    /// Whether the status is for an earlier generation of a Description.
    pub(super) is_outdated: bool,
}

impl<'a> ClusterReport<'a> {
    /// Builds the report from the Descriptions in a cluster namespace.
    pub(super) fn new(descriptions: impl Iterator<Item = &'a DescriptionState>) -> Self {
        let own = Vec::from_iter(descriptions.filter(|it| !it.is_deleting));
        let generic = || own.iter().filter(|it| !it.is_helm);
        let unlisted = generic()
            .any(|it| !it.notices.lists_every_object)
            .then(|| generic().map(|it| it.content.count).sum());
        let unapplied = if own.is_empty() {
            Some(Reason::NothingDelivered.into())
        } else {
            own.iter().find_map(|it| it.notices.unapplied.clone())
        };
        let refused = own.iter().filter(|it| !it.is_success);
        Self {
            unlisted,
            unapplied,
            refusal: refused
                .filter_map(|it| it.notices.unapplied.clone())
                .reduce(Message::and),
            is_outdated: own.iter().any(|it| it.notices.is_outdated),
            descriptions: own,
        }
    }

    /// Returns a feed's status. `objects` is the number of feeds that are not charts. An unreported feed is available
    /// if it is not a workload and was applied. If the agent does not list every object, it counts as applied once all
    /// objects are delivered.
    pub(super) fn feed_report(&self, feed: &Feed, objects: usize) -> FeedReport {
        if let Some(object) = self.descriptions.iter().rev().find_map(|it| it.object(feed)) {
            return object.report.clone();
        }
        let has_directory = self.descriptions.iter().any(|it| it.has_directory);
        let is_listed = || self.descriptions.iter().any(|it| it.may_list(feed));
        if !resolver::is_object(feed) || has_directory && !is_listed() {
            return FeedReport {
                is_absent: true,
                ..FeedReport::default()
            };
        }
        let undelivered = match self.unlisted {
            _ if self.unapplied.is_some() => None,
            Some(delivered) if !feed.is_chart() => (delivered < objects && !has_directory)
                .then(|| format!("might not be delivered: only {delivered} of {objects} object(s) are")),
            Some(_) | None => Some(cause::NOT_DELIVERED.to_owned()),
        };
        if undelivered.is_some() {
            return FeedReport {
                cause: undelivered,
                undelivered: true,
                ..FeedReport::default()
            };
        }
        let available = self.unapplied.is_none() && !has_replicas(feed);
        FeedReport::unreported((!available).then_some(NOT_REPORTED))
    }

    /// Marks the feeds whose update was refused, because their objects still report the earlier, healthy state. A
    /// refusal that no feed accounts for applies to all.
    pub(super) fn mark_refused(&self, feeds: &[Feed], rows: &mut [FeedReport]) {
        let Some(refusal) = &self.refusal else {
            return;
        };
        let is_named = |feed: &Feed| refusal.blames(feed);
        let text = refusal.to_string();
        let is_unexplained = !feeds.iter().any(is_named) && rows.iter().all(FeedReport::is_available);
        for (feed, row) in feeds.iter().zip(rows) {
            if row.is_available() && !row.is_absent && (is_unexplained || is_named(feed)) {
                (row.cause, row.is_refused) = (Some(text.clone()), true);
            }
        }
    }
}

/// Returns why a Description's current spec is not applied.
pub fn unapplied(description: &Value) -> Option<Message> {
    let view = Description::view(description);
    if is_outdated(description) {
        return Some(Reason::Outdated.into());
    }
    let from_phase = || match view.status().phase() {
        phase if phase == DescriptionPhase::Pending => Reason::Pending,
        phase if phase.as_str().is_empty() => Reason::Unreported,
        phase => Reason::Other(format!("the Description is in phase {}", phase.as_str())),
    };
    (!view.is_success()).then(|| reported(description).unwrap_or_else(|| from_phase().into()))
}

/// Returns the deployer's message, without the cluster namespace.
pub(super) fn reported(description: &Value) -> Option<Message> {
    Some(Message::of_description(description)?.edit(|text| without_namespace(description, text)))
}

/// Clusternet's agent reports no generation, so its status never counts as outdated.
fn is_outdated(description: &Value) -> bool {
    let observed = Description::view(description).status().observed_generation();
    observed.is_some_and(|observed| observed < meta::generation(description))
}

/// Removes the cluster namespace from a message, so that equal causes in different clusters can be grouped.
pub(super) fn without_namespace(description: &Value, text: &str) -> String {
    text.replace(&format!("{}/", meta::namespace(description)), "")
}

fn has_replicas(feed: &Feed) -> bool {
    matches!(
        (
            resource::split_api_version(&feed.api_version).0,
            feed.kind.as_str()
        ),
        ("apps", "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet") | ("batch", "Job")
    )
}

/// Parses an element of a Description's `manifestStatuses`. If the Description was not fully applied, only objects with
/// an `observedStatus`, even an empty one, are known to exist.
pub(crate) fn parse_entry(
    entry: ManifestStatusView<'_>,
    description: &Value,
    content: &Content,
) -> FeedReport {
    let feed = entry.feed();
    let status = entry.observed_status();
    if feed.is_chart() {
        return chart_report(status, description, content);
    }
    // No controller may be running for it.
    if status.is_object() && content.object(&feed).is_some_and(fleet_api::terms::is_optional) {
        return FeedReport::default();
    }
    let (group, _) = resource::split_api_version(&feed.api_version);
    let reported = reported_counts(group, &feed.kind, status);
    let counts = reported.or_zero();
    // A status does not reflect a generation that the object's controller has not observed.
    let observed = counts.observed_generation >= entry.generation().unwrap_or(1);
    let is_behind = counts.observed_generation > 0 && !observed;
    let behind = || is_behind.then(|| "has not observed its latest generation".to_owned());
    let available = match (group, feed.kind.as_str()) {
        ("apps", "Deployment" | "ReplicaSet") | ("", "ReplicationController") => {
            let all_available = counts.available >= counts.total && counts.unavailable == 0;
            let updated = feed.kind != "Deployment" || counts.updated >= counts.total;
            observed
                && all_available
                && updated
                && health::with_status(status, "ReplicaFailure", "True").is_none()
        }
        ("apps", "StatefulSet") => observed && counts.ready >= counts.total,
        ("apps", "DaemonSet") => observed && counts.available >= counts.total,
        other => {
            let pods = ["active", "succeeded", "failed"]
                .into_iter()
                .filter(|_| other == ("batch", "Job"));
            let numbers = pods
                .filter_map(|field| Some((field, status[field].as_i64()?)))
                .collect();
            let report = if status.is_object() {
                behind().map_or_else(
                    || judge(&feed, entry, description, content),
                    |it| FeedReport::without_numbers(Some(&it)),
                )
            } else {
                // A paused deployer keeps its last phase, and does not recreate a deleted object.
                let is_paused = fleet_api::pause::Confirmation::of(description).is_some();
                FeedReport::unreported(
                    (!Description::view(description).is_success() || is_paused || has_replicas(&feed))
                        .then_some(NOT_APPLIED),
                )
            };
            return FeedReport { numbers, ..report };
        }
    };
    let is_set = group == "apps" && ["StatefulSet", "DaemonSet"].contains(&feed.kind.as_str());
    let cause = (!available).then(|| {
        behind().unwrap_or_else(|| unavailable_cause(&feed, status, counts) + &health::workload_cause(status))
    });
    FeedReport {
        is_unreported: !available && !status.is_object(),
        has_failed: observed && !available && health::with_status(status, "Progressing", "False").is_some(),
        cause: cause.or_else(|| is_set.then(|| pending_update(entry, content, counts))?),
        numbers: replica_numbers(reported),
        ..FeedReport::default()
    }
}

/// Reads the counts that a kind defines.
fn reported_counts(group: &str, kind: &str, status: &Value) -> Counts<Option<i64>> {
    match (group, kind) {
        ("apps", "DaemonSet") => Counts::from_daemon_set_status(status),
        ("apps", "StatefulSet") => Counts {
            unavailable: None,
            ..Counts::from_status(status)
        },
        _ => Counts {
            current: None,
            ..Counts::from_status(status)
        },
    }
}

fn replica_numbers(counts: Counts<Option<i64>>) -> ReplicaNumbers {
    let fields = [
        ("observedGeneration", counts.observed_generation),
        ("replicas", counts.total),
        ("updatedReplicas", counts.updated),
        ("currentReplicas", counts.current),
        ("readyReplicas", counts.ready),
        ("availableReplicas", counts.available),
        ("unavailableReplicas", counts.unavailable),
    ];
    fields
        .into_iter()
        .filter_map(|(field, count)| Some((field, count?)))
        .collect()
}

/// Judges an object without replicas by the user's rule for its kind, or else by its conditions.
fn judge(feed: &Feed, entry: ManifestStatusView<'_>, description: &Value, content: &Content) -> FeedReport {
    let status = entry.observed_status();
    let judged = super::health_checks::evaluate(feed, entry, description, content)
        .or_else(|| super::pools::judge(feed, status, entry.generation()));
    judged.unwrap_or_else(|| {
        let cause = health::problem(feed, status, fleet_api::terms::replaces_flux(description));
        let is_true = |kind| health::with_status(status, kind, "True").is_some();
        FeedReport {
            has_failed: cause.is_some() && (is_true("Failed") || is_true("Stalled")),
            cause,
            ..FeedReport::default()
        }
    })
}

/// A deployed chart is available if all workloads of its release are, and reports the sum of their replicas.
fn chart_report(status: &Value, description: &Value, content: &Content) -> FeedReport {
    let mut sum = FeedReport::default();
    for entry in items(&status["workloads"]).map(ManifestStatus::view) {
        let workload = entry.feed();
        if workload.is_chart() {
            continue;
        }
        let FeedReport { cause, numbers, .. } = parse_entry(entry, description, content);
        let ready = numbers.get("readyReplicas").copied().unwrap_or(0);
        let unmet = desired_replicas(entry.json()).filter(|desired| ready < *desired);
        let cause = if entry.observed_status().is_null() {
            Some("is missing".to_owned())
        } else {
            cause.or_else(|| Some(format!("has {ready} of {} replicas ready", unmet?)))
        };
        sum.cause = sum
            .cause
            .or_else(|| Some(format!("is not ready: {workload} {}", cause?)));
        for (field, n) in numbers
            .into_iter()
            .filter(|(field, _)| *field != "observedGeneration")
        {
            let total = sum.numbers.entry(field).or_insert(0);
            // The sum is written to a 32-bit field.
            *total = total.saturating_add(n).min(i32::MAX.into());
        }
    }
    sum
}

/// Returns the pending update of a StatefulSet or DaemonSet whose pods are all ready, counted as `kubectl rollout
/// status` does. With 3 replicas and `partition: 2`, one pod must be updated.
fn pending_update(entry: ManifestStatusView<'_>, content: &Content, counts: Counts) -> Option<String> {
    let (replicas, updated) = (counts.total, counts.updated);

    if updated >= replicas.max(1) {
        return None;
    }
    // A chart's workload is not in a Description, so its entry includes the required part of its spec.
    let object = content.object(&entry.feed()).unwrap_or(entry.json());
    let strategy = &object["spec"]["updateStrategy"];
    let partition = strategy["rollingUpdate"]["partition"].as_i64().unwrap_or(0);
    // While a pod is being replaced, the status counts neither the old nor the new one.
    let to_update = desired_replicas(object)
        .unwrap_or(replicas)
        .saturating_sub(partition);
    (strategy["type"] != "OnDelete" && updated < to_update)
        .then(|| format!("has {updated} of {to_update} replicas updated"))
}

/// Returns why a workload is unavailable.
fn unavailable_cause(feed: &Feed, status: &Value, counts: Counts) -> String {
    let (replicas, updated) = (counts.total, counts.updated);
    if !status.is_object() {
        NOT_APPLIED.to_owned()
    } else if counts.observed_generation == 0 {
        "has not started".to_owned()
    } else if feed.kind == "Deployment" && (1..replicas).contains(&updated) {
        // During a surge there are more replicas than desired.
        let (old, ready) = (replicas - updated, counts.ready);
        format!("has {updated} new and {old} old replica(s), {ready} ready")
    } else if counts.ready < replicas {
        format!("has {} of {replicas} replicas ready", counts.ready)
    } else if counts.available < replicas {
        format!("has {} of {replicas} replicas available", counts.available)
    } else if updated < replicas && ["Deployment", "DaemonSet"].contains(&feed.kind.as_str()) {
        format!("has {updated} of {replicas} replicas updated")
    } else if counts.unavailable > 0 {
        format!("has {} replica(s) missing", counts.unavailable)
    } else {
        "cannot create or delete pods".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_chart_is_as_available_as_its_workloads() {
        let workload = |kind: &str, spec: Value, ready: i64, updated: i64| {
            let status = json!({"observedGeneration": 2, "replicas": 2, "readyReplicas": ready, "availableReplicas": ready,
                "updatedReplicas": updated});
            json!({"apiVersion": "apps/v1", "kind": kind, "namespace": "a", "name": "b", "generation": 2, "spec": spec,
                "observedStatus": status})
        };
        let healthy = workload("Deployment", json!({"replicas": 2}), 2, 2);
        let on_delete = json!({"replicas": 2, "updateStrategy": {"type": "OnDelete"}});
        for (second, cause, ready) in [
            (healthy.clone(), "", 4),
            (
                workload("Deployment", json!({"replicas": 2}), 1, 2),
                "Deployment a/b has 1 of 2 replicas ready",
                3,
            ),
            (
                workload("Deployment", json!({"replicas": 5}), 2, 2),
                "Deployment a/b has 2 of 5 replicas ready",
                4,
            ),
            (
                workload("StatefulSet", json!({"replicas": 2}), 2, 1),
                "StatefulSet a/b has 1 of 2 replicas updated",
                4,
            ),
            (workload("StatefulSet", on_delete, 2, 1), "", 4),
            (
                json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "namespace": "a", "name": "b"}),
                "DaemonSet a/b is missing",
                2,
            ),
        ] {
            let feed_report = chart_report(
                &json!({"workloads": [healthy, second]}),
                &json!({}),
                &crate::rows::DescriptionRow::new(&json!({})).state.content,
            );
            let found = feed_report.cause.unwrap_or_default();
            assert_eq!(
                (
                    found.trim_start_matches("is not ready: "),
                    feed_report.numbers["readyReplicas"]
                ),
                (cause, ready)
            );
        }
    }
}

#[test]
fn an_object_that_is_missing_in_a_paused_cluster_is_unavailable() {
    use serde_json::json;
    let description = json!({"status": {"phase": "Success", "conditions": [{"type": "Paused", "status": "True", "message": "id"}]}});
    let row = crate::rows::DescriptionRow::new(&description);
    for (status, is_available) in [(json!({}), true), (Value::Null, false)] {
        let entry = json!({"apiVersion": "v1", "kind": "Service", "name": "web", "observedStatus": status});
        let report = parse_entry(
            fleet_api::apps::ManifestStatus::view(&entry),
            &description,
            &row.state.content,
        );
        assert_eq!(report.is_available(), is_available);
    }
}
