//! What one cluster says of the objects it was given, and why one of them is not available.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::{annotations, apps, reasons};
use machinery::json::items;
use machinery::{meta, resource};
use serde_json::Value;

use super::health;
use crate::feed::{Feed, HELM_CHART};
use crate::moves::{self, Tally};

/// Why a cluster does not have the latest edit.
pub(super) const OUTDATED: &str = "the latest generation is not applied yet";
const NOT_APPLIED: &str = "is not applied";
const NOT_REPORTED: &str = "has no reported status";

/// Numbers of replicas, as a map of the fields of `replicaStatus`.
pub(super) type Numbers = BTreeMap<&'static str, i64>;

/// One object in one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Row {
    /// Why it is not available, in words that several clusters can share; `None` if it is.
    pub(super) why: Option<String>,
    /// Whether the cluster, which has applied all that it was given, was not given it.
    pub(super) undelivered: bool,
    /// Its replicas.
    pub(super) numbers: Numbers,
}

impl Row {
    pub(super) fn is_available(&self) -> bool {
        self.why.is_none()
    }

    /// Whether it is unavailable only because the cluster has no status of it.
    pub(super) fn is_unseen(&self) -> bool {
        matches!(self.why.as_deref(), Some(NOT_APPLIED | NOT_REPORTED))
    }

    /// Makes an available workload unavailable if it has fewer replicas than its cluster was sent. Its status alone does
    /// not show pods that are not created yet, or cannot be.
    pub(super) fn require_replicas(&mut self, feed: &Feed, tallies: &[&Tally]) {
        if self.why.is_some() || !self.numbers.contains_key("observedGeneration") {
            return;
        }
        let ready = self.numbers.get("readyReplicas").copied().unwrap_or(0);
        let wanted = tallies.iter().find_map(|it| it.required_replicas(feed));
        if let Some(wanted) = wanted.filter(|wanted| ready < *wanted) {
            self.why = Some(format!("has {ready} of {wanted} replicas ready"));
        }
    }

    fn silent(why: Option<&str>) -> Self {
        Self {
            why: why.map(str::to_owned),
            ..Self::default()
        }
    }
}

/// What one cluster says.
pub(super) struct Report {
    /// By kind, API group, namespace and name.
    rows: BTreeMap<(String, String, String, String), Row>,
    /// How many objects are delivered, if the agent may not report each of them.
    unlisted: Option<usize>,
    /// Why not everything is applied as it is wanted now; `None` if it is.
    pub(super) unapplied: Option<String>,
    /// Whether what it says is about an earlier generation of a Description.
    pub(super) is_outdated: bool,
    /// The overrides that were dropped.
    pub(super) dropped: Vec<String>,
    /// What its API server warned of.
    pub(super) warnings: Vec<String>,
}

impl Report {
    /// Of the Descriptions in a cluster's namespace.
    pub(super) fn of(descriptions: &[&Arc<Value>]) -> Self {
        let own = descriptions.iter().filter(|it| !meta::is_deleting(it));
        let own: Vec<&Arc<Value>> = own.copied().collect();
        let mut rows = BTreeMap::new();
        for description in &own {
            let applied = is_success(description);
            for entry in description["status"]["manifestStatuses"]
                .as_array()
                .into_iter()
                .flatten()
            {
                rows.insert(identity(&Feed::from_value(entry)), row(entry, description));
            }
            for chart in description["spec"]["charts"].as_array().into_iter().flatten() {
                let chart = Feed {
                    kind: HELM_CHART.to_owned(),
                    api_version: apps::HELM_CHARTS.api_version(),
                    ..Feed::from_value(chart)
                };
                let why = (!applied).then_some("is not deployed");
                // Clusternet's agent reports no chart by itself.
                rows.entry(identity(&chart)).or_insert_with(|| Row::silent(why));
            }
        }
        let generic = || own.iter().filter(|it| it["spec"]["deployer"] != "Helm");
        let count = |it: &&Arc<Value>| it["spec"]["raw"].as_array().map_or(0, Vec::len);
        // Agents of ours report each object. Clusternet's, which write no conditions, report some or none.
        let unlisted = generic()
            .any(|it| !it["status"]["conditions"].is_array())
            .then(|| generic().map(count).sum());
        let unapplied = if own.is_empty() {
            Some("nothing is delivered yet".to_owned())
        } else {
            own.iter().find_map(|it| unapplied(it))
        };
        let dropped = own.iter().flat_map(|it| {
            let lines = meta::annotation(it, annotations::DROPPED_OVERRIDES)
                .unwrap_or_default()
                .lines();
            lines.map(|line| without_namespace(it, line))
        });
        let warnings = own.iter().filter_map(|it| {
            let warnings = health::with_status(&it["status"], reasons::WARNINGS, "True")?;
            Some(warnings["message"].as_str()?.to_owned())
        });
        Self {
            rows,
            unlisted,
            unapplied,
            is_outdated: own.iter().any(|it| is_outdated(it)),
            dropped: dropped.collect(),
            warnings: warnings.collect(),
        }
    }

    /// What is said of a feed; `objects`: how many of all feeds are no charts. One that nobody reported is available if it
    /// has no status to speak of and was applied. Without a list of what was applied, it was if all have been delivered.
    pub(super) fn row(&self, feed: &Feed, objects: usize) -> Row {
        if let Some(row) = self.rows.get(&identity(feed)) {
            return row.clone();
        }
        let undelivered = match self.unlisted {
            _ if self.unapplied.is_some() => None,
            Some(delivered) if !feed.is_chart() => (delivered < objects)
                .then(|| format!("might not be delivered: only {delivered} of {objects} object(s) are")),
            Some(_) | None => Some("is not delivered".to_owned()),
        };
        if undelivered.is_some() {
            return Row {
                why: undelivered,
                undelivered: true,
                ..Row::default()
            };
        }
        let available = self.unapplied.is_none() && !has_replicas(feed);
        Row::silent((!available).then_some(NOT_REPORTED))
    }
}

fn is_success(description: &Value) -> bool {
    description["status"]["phase"] == "Success"
}

/// Why a Description is not carried out as it is now.
fn unapplied(description: &Value) -> Option<String> {
    let status = &description["status"];
    if is_outdated(description) {
        return Some(OUTDATED.to_owned());
    }
    if !is_success(description) {
        let text = |field: &str| status[field].as_str().filter(|text| !text.is_empty());
        let phase = || text("phase").map(|phase| format!("the Description is in phase {phase}"));
        let silent = || "the Description is not applied yet".to_owned();
        return Some(
            text("reason")
                .map(|reason| without_namespace(description, reason))
                .or_else(phase)
                .unwrap_or_else(silent),
        );
    }
    None
}

/// Clusternet's agent does not say which generation it reports on.
fn is_outdated(description: &Value) -> bool {
    let seen = description["status"]["observedGeneration"].as_i64();
    seen.is_some_and(|seen| seen < meta::generation(description))
}

/// A text without the cluster's own namespace, which would keep equal causes in different clusters apart.
pub(super) fn without_namespace(description: &Value, text: &str) -> String {
    text.replace(&format!("{}/", meta::namespace(description)), "")
}

fn identity(feed: &Feed) -> (String, String, String, String) {
    let (group, _) = resource::split_api_version(&feed.api_version);
    (
        feed.kind.clone(),
        group.to_owned(),
        feed.namespace.clone(),
        feed.name.clone(),
    )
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

/// Reads one element of a Description's `manifestStatuses`. In one that was not carried out,
/// only what has an `observedStatus`, if an empty one, is known to be in the cluster.
pub(super) fn row(entry: &Value, description: &Value) -> Row {
    let feed = Feed::from_value(entry);
    let status = &entry["observedStatus"];
    if feed.is_chart() {
        return chart_row(status, description);
    }
    let number = |field: &str| status[field].as_i64().unwrap_or(0);
    // What an object's controller has not seen yet, its status is not about.
    let seen = number("observedGeneration") >= entry["generation"].as_i64().unwrap_or(1);
    let is_late = number("observedGeneration") > 0 && !seen;
    let late = || is_late.then(|| "has not observed its latest generation".to_owned());
    let mut numbers = Numbers::new();
    let mut copy = |fields: &[(&'static str, &str)]| {
        for (to, from) in fields {
            if let Some(n) = status[*from].as_i64() {
                numbers.insert(to, n);
            }
        }
    };
    let (group, _) = resource::split_api_version(&feed.api_version);
    let available = match (group, feed.kind.as_str()) {
        ("apps", "Deployment" | "ReplicaSet") | ("", "ReplicationController") => {
            copy(&[
                ("observedGeneration", "observedGeneration"),
                ("replicas", "replicas"),
                ("updatedReplicas", "updatedReplicas"),
                ("readyReplicas", "readyReplicas"),
                ("availableReplicas", "availableReplicas"),
                ("unavailableReplicas", "unavailableReplicas"),
            ]);
            let whole =
                number("availableReplicas") >= number("replicas") && number("unavailableReplicas") == 0;
            let updated = feed.kind != "Deployment" || number("updatedReplicas") >= number("replicas");
            seen && whole && updated && health::with_status(status, "ReplicaFailure", "True").is_none()
        }
        ("apps", "StatefulSet") => {
            copy(&[
                ("observedGeneration", "observedGeneration"),
                ("replicas", "replicas"),
                ("updatedReplicas", "updatedReplicas"),
                ("currentReplicas", "currentReplicas"),
                ("readyReplicas", "readyReplicas"),
                ("availableReplicas", "availableReplicas"),
            ]);
            seen && number("readyReplicas") >= number("replicas")
        }
        ("apps", "DaemonSet") => {
            copy(&[
                ("observedGeneration", "observedGeneration"),
                ("replicas", "desiredNumberScheduled"),
                ("updatedReplicas", "updatedNumberScheduled"),
                ("currentReplicas", "currentNumberScheduled"),
                ("readyReplicas", "numberReady"),
                ("availableReplicas", "numberAvailable"),
                ("unavailableReplicas", "numberUnavailable"),
            ]);
            seen && number("numberAvailable") >= number("desiredNumberScheduled")
        }
        other => {
            if other == ("batch", "Job") {
                copy(&[
                    ("active", "active"),
                    ("succeeded", "succeeded"),
                    ("failed", "failed"),
                ]);
            }
            let why = if status.is_object() {
                late().or_else(|| health::problem(&feed, status))
            } else {
                (!is_success(description) || has_replicas(&feed)).then(|| NOT_APPLIED.to_owned())
            };
            return Row {
                why,
                numbers,
                ..Row::default()
            };
        }
    };
    let is_set = group == "apps" && ["StatefulSet", "DaemonSet"].contains(&feed.kind.as_str());
    let why = (!available)
        .then(|| late().unwrap_or_else(|| why(&feed, status, &numbers) + &health::workload_cause(status)));
    Row {
        why: why.or_else(|| is_set.then(|| outdated(entry, description, &numbers))?),
        numbers,
        ..Row::default()
    }
}

/// A deployed chart is available if the workloads of its release are, and has the sum of their replicas.
fn chart_row(status: &Value, description: &Value) -> Row {
    let mut sum = Row::default();
    for entry in items(&status["workloads"]) {
        let workload = Feed::from_value(entry);
        if workload.is_chart() {
            continue;
        }
        let Row { why, numbers, .. } = row(entry, description);
        let ready = numbers.get("readyReplicas").copied().unwrap_or(0);
        let lacking = entry["spec"]["replicas"]
            .as_i64()
            .filter(|wanted| ready < *wanted);
        let why = if entry["observedStatus"].is_null() {
            Some("is missing".to_owned())
        } else {
            why.or_else(|| Some(format!("has {ready} of {} replicas ready", lacking?)))
        };
        sum.why = sum
            .why
            .or_else(|| Some(format!("is not ready: {workload} {}", why?)));
        for (field, n) in numbers
            .into_iter()
            .filter(|(field, _)| *field != "observedGeneration")
        {
            let total = sum.numbers.entry(field).or_insert(0);
            // The sum is written to a field of 32 bits.
            *total = total.saturating_add(n).min(i32::MAX.into());
        }
    }
    sum
}

/// What a StatefulSet or DaemonSet, whose pods are all ready, has yet to replace, as `kubectl rollout status` counts.
fn outdated(entry: &Value, description: &Value, numbers: &Numbers) -> Option<String> {
    let number = |field: &str| numbers.get(field).copied().unwrap_or(0);
    let (replicas, updated) = (number("replicas"), number("updatedReplicas"));
    // The usual case needs no decoding, which would be done for every cluster at every report.
    if updated >= replicas.max(1) {
        return None;
    }
    // The workload of a chart is in no Description, and brings what is needed of its spec.
    let object = moves::object(description, &Feed::from_value(entry)).unwrap_or_else(|| entry.clone());
    let strategy = &object["spec"]["updateStrategy"];
    let spared = strategy["rollingUpdate"]["partition"].as_i64().unwrap_or(0);
    // Between an old pod and its successor the status counts neither.
    let due = object["spec"]["replicas"]
        .as_i64()
        .unwrap_or(replicas)
        .saturating_sub(spared);
    (strategy["type"] != "OnDelete" && updated < due)
        .then(|| format!("has {updated} of {due} replicas updated"))
}

/// Why a workload is not available.
fn why(feed: &Feed, status: &Value, numbers: &Numbers) -> String {
    let number = |field: &str| numbers.get(field).copied().unwrap_or(0);
    let (replicas, updated) = (number("replicas"), number("updatedReplicas"));
    if !status.is_object() {
        NOT_APPLIED.to_owned()
    } else if number("observedGeneration") == 0 {
        "has not started".to_owned()
    } else if feed.kind == "Deployment" && (1..replicas).contains(&updated) {
        // In a surge there are more than are wanted.
        let (old, ready) = (replicas - updated, number("readyReplicas"));
        format!("has {updated} new and {old} old replica(s), {ready} ready")
    } else if number("readyReplicas") < replicas {
        format!("has {} of {replicas} replicas ready", number("readyReplicas"))
    } else if number("availableReplicas") < replicas {
        format!(
            "has {} of {replicas} replicas available",
            number("availableReplicas")
        )
    } else if updated < replicas && ["Deployment", "DaemonSet"].contains(&feed.kind.as_str()) {
        format!("has {updated} of {replicas} replicas updated")
    } else if number("unavailableReplicas") > 0 {
        format!("has {} replica(s) missing", number("unavailableReplicas"))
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
        let fine = workload("Deployment", json!({"replicas": 2}), 2, 2);
        let on_delete = json!({"replicas": 2, "updateStrategy": {"type": "OnDelete"}});
        for (second, why, ready) in [
            (fine.clone(), "", 4),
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
            let row = chart_row(&json!({"workloads": [fine, second]}), &json!({}));
            let found = row.why.unwrap_or_default();
            assert_eq!(
                (
                    found.trim_start_matches("is not ready: "),
                    row.numbers["readyReplicas"]
                ),
                (why, ready)
            );
        }
    }
}
