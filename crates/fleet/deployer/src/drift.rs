//! Detects drift of applied objects and rate-limits its repair. Pure.
//!
//! A server normalizes what it stores (`1000m` becomes `1`, `false` is omitted, webhooks mutate), so a live object may
//! differ from its template permanently. Drift is therefore a change of its [`fingerprint`] since the last write.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use fleet_api::annotations;
use jiff::Timestamp;
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use crate::desired::{self, Desired};
use crate::fields::{self, foreign};
use crate::outcome::Problem;
use crate::plan::ObjectId;

/// The number of consecutive repairs made without delay.
const IMMEDIATE_REPAIRS: u32 = 3;
/// The delay before the next repair. It doubles each time.
const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_mins(5);
/// If a repair is not reverted for this long, the conflict ends and the backoff is reset.
const CONFLICT_RESET: Duration = Duration::from_mins(2);
/// The delay before resending fields that the member dropped. Its schema may include them by then.
const DROPPED_RETRY: Duration = Duration::from_mins(1);

/// Holds a digest of our entry of `managedFields` in a [`view`].
const OWNED_FIELDS: &str = "ownedFields";
/// Is `true` in a [`view`] of an object that the deployer has written by server-side apply only.
pub(crate) const SERVER_SIDE_ONLY: &str = "serverSideOnly";
/// Is `true` in a [`view`] of a Secret whose last applied configuration holds its values.
pub(crate) const EXPOSES_VALUES: &str = "exposesValues";

/// Returns the projection of an object that the watches cache. It omits the last applied configuration and
/// `managedFields`, which together are larger than the rest.
pub(crate) fn view(live: Value) -> Value {
    let mut live = desired::unmark_copy(live);
    if desired::exposes_values(&live) {
        live["metadata"][EXPOSES_VALUES] = json!(true);
    }
    if let Some(added) = foreign::kubectl_entries(&live) {
        live["metadata"][foreign::KUBECTL_ENTRIES] = added;
    }
    let managed = meta::ensure_metadata(&mut live).remove("managedFields");
    let mut managed = managed.unwrap_or_default();
    let has_argocd = items(&managed).any(fields::argocd::is_argocd);
    if has_argocd {
        live["metadata"][fields::argocd::HAS_WRITTEN] = json!(true);
    }
    let ours = items(&managed).position(fields::is_our_apply);
    if let Some(ours) = ours {
        live["metadata"][SERVER_SIDE_ONLY] = json!(
            !has_argocd && !items(&managed).any(|it| fields::is_client_side(it) || fields::flux::is_flux(it))
        );
        // Clusternet's agent rewrites the last applied configuration even when the hub pushes. That is not drift.
        let mut owned = managed[ours]["fieldsV1"].take();
        if let Some(Value::Object(all)) = owned.pointer_mut("/f:metadata/f:annotations") {
            all.remove(&format!("f:{}", annotations::LAST_APPLIED));
        }
        live["metadata"][OWNED_FIELDS] = json!(hash_of(&owned));
    }
    if let Some(all) = live["metadata"]
        .get_mut("annotations")
        .and_then(Value::as_object_mut)
    {
        all.remove(annotations::LAST_APPLIED);
    }
    live
}

/// Returns a hash of a value that is stable within this process.
pub(crate) fn hash_of(value: &Value) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Returns the template's fields whose live values differ, with those values. Ignored fields and fields that others
/// added do not count.
pub(crate) fn differences<'a>(desired: &Desired, live: &'a Value) -> Vec<(String, Option<&'a Value>)> {
    let merged = fields::ignored(&desired.object).next().map(|_| {
        let mut object = desired.object.clone();
        fields::carry_over(&mut object, live);
        object
    });
    let mut found = Vec::new();
    compare(
        merged.as_ref().unwrap_or(&desired.object),
        Some(live),
        &mut String::new(),
        &mut found,
    );
    // Versions of one kind are the same object.
    found.retain(|(path, _)| path != ".apiVersion");
    found
}

fn compare<'a>(
    desired: &Value,
    live: Option<&'a Value>,
    path: &mut String,
    found: &mut Vec<(String, Option<&'a Value>)>,
) {
    use std::fmt::Write as _;
    let length = path.len();
    match (desired, live) {
        (Value::Null, None) => {}
        // Servers drop empty lists and maps.
        (Value::Array(list), None) if list.is_empty() => {}
        (Value::Object(map), None | Some(Value::Object(_))) => {
            for (key, value) in map {
                path.extend([".", key]);
                compare(value, live.and_then(|live| live.get(key)), path, found);
                path.truncate(length);
            }
        }
        (Value::Array(list), Some(Value::Array(other))) if list.len() == other.len() => {
            for (index, (value, other)) in list.iter().zip(other).enumerate() {
                write!(path, "[{index}]").expect("writing to a String cannot fail");
                compare(value, Some(other), path, found);
                path.truncate(length);
            }
        }
        _ if Some(desired) == live => {}
        _ => found.push((path.clone(), live)),
    }
}

/// Describes the change that a write reverted and who made it. Returns `None` if the write changed nothing.
pub(crate) fn describe_conflict(desired: &Desired, before: Option<&Value>, after: &Value) -> Option<String> {
    let Some(before) = before else {
        return Some("another writer keeps deleting it".to_owned());
    };
    if meta::resource_version(before) == meta::resource_version(after) {
        return None;
    }
    if let Some((manager, paths)) = fields::overwritten_fields(before, after) {
        return Some(format!(
            "field manager {manager:?} keeps changing {}",
            format_paths(paths)
        ));
    }
    // A removed field has no manager, so compare the values instead.
    let remaining = differences(desired, after);
    let reverted = differences(desired, before)
        .into_iter()
        .filter(|it| !remaining.contains(it));
    let paths = format_paths(reverted.map(|(path, _)| path).collect());
    Some(match fields::last_other_manager(before) {
        Some(manager) => {
            format!("another writer (last seen: field manager {manager:?}) keeps removing {paths}")
        }
        None => format!("another writer keeps removing {paths}"),
    })
}

pub(crate) fn format_paths(mut paths: Vec<String>) -> String {
    paths.truncate(5);
    if paths.is_empty() {
        "fields of the template".to_owned()
    } else {
        paths.join(", ")
    }
}

/// Returns a hash that changes when another writer changes a field of the template. Such a write also removes the field
/// from our `managedFields` entry, which reveals what the values do not: an addition to an atomic map or list item.
fn fingerprint(desired: &Desired, view: &Value) -> u64 {
    let has_ignored = fields::ignored(&desired.object).next().is_some();
    // Writing an ignored field also removes it from that entry.
    let owned = (!has_ignored).then_some(&view["metadata"][OWNED_FIELDS]);
    hash_of(&json!([meta::uid(view), owned, differences(desired, view)]))
}

/// The state kept for an object between passes, until its template changes.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Record {
    /// [`Desired::hash`].
    pub(crate) hash: String,
    fingerprint: u64,
    /// When it was last written, or first seen.
    written: Timestamp,
    /// The warnings that the member returned for that write.
    pub(crate) warnings: Vec<String>,
    /// The number of times its watch had listed when the object was last seen.
    pub(crate) list_count: Option<usize>,
    conflict: Option<Conflict>,
    /// The fingerprint of the entry, and the object's resource version, when the two were last found in sync.
    verified: Option<(u64, String)>,
}

/// A conflict with another writer that keeps reverting our writes.
#[derive(Debug, Clone, PartialEq)]
struct Conflict {
    /// The number of consecutive repairs.
    repairs: u32,
    /// Describes the other writer and its last change.
    summary: String,
    /// When the next repair is due, if it is delayed.
    due: Option<Timestamp>,
}

impl Record {
    /// Creates the record of an object that matches its template.
    pub(crate) fn new(desired: &Desired, view: &Value, warnings: Vec<String>, now: Timestamp) -> Self {
        Self {
            hash: desired.hash.clone(),
            fingerprint: fingerprint(desired, view),
            written: now,
            warnings,
            list_count: None,
            conflict: None,
            verified: None,
        }
    }

    /// Carries the conflict state over from `previous`. `summary` describes what the write reverted, if it changed
    /// anything.
    pub(crate) fn after_write(mut self, previous: Option<&Self>, summary: Option<String>) -> Self {
        let Some(previous) = previous else { return self };
        let conflict = previous.active_conflict(self.written);
        self.conflict = summary.map(|summary| Conflict {
            repairs: conflict.map_or(1, |conflict| conflict.repairs.saturating_add(1)),
            summary,
            due: None,
        });
        self
    }

    /// Returns whether the object is unchanged since the last write and no dropped fields are due to be resent.
    pub(crate) fn is_in_sync(&self, desired: &Desired, view: &Value, now: Timestamp) -> bool {
        let is_retry_due = self.dropped_field_warnings().next().is_some()
            && now >= saturating_add(self.written, DROPPED_RETRY);
        !is_retry_due && self.fingerprint == fingerprint(desired, view)
    }

    /// Records that an object is in sync with its entry. A warning or conflict needs attention in each pass.
    pub(crate) fn verify(&mut self, entry: u64, view: &Value) {
        let is_quiet = self.warnings.is_empty() && self.conflict.is_none();
        self.verified = is_quiet.then(|| (entry, meta::resource_version(view).to_owned()));
    }

    /// Returns whether neither the entry nor the object has changed since they were verified.
    pub(crate) fn is_verified(&self, entry: u64, view: &Value) -> bool {
        (self.verified.as_ref()).is_some_and(|it| it.0 == entry && it.1 == meta::resource_version(view))
    }

    /// Returns the warnings about fields that the member dropped.
    fn dropped_field_warnings(&self) -> impl Iterator<Item = &String> {
        self.warnings.iter().filter(|it| it.starts_with("unknown field"))
    }

    fn active_conflict(&self, now: Timestamp) -> Option<&Conflict> {
        let conflict = self.conflict.as_ref();
        conflict
            .filter(|conflict| conflict.due.is_some() || now < saturating_add(self.written, CONFLICT_RESET))
    }

    /// Returns the time until which the repair of a drifted object is delayed, or `None` to repair it now.
    pub(crate) fn repair_backoff(&mut self, now: Timestamp) -> Option<Timestamp> {
        let excess = self
            .active_conflict(now)?
            .repairs
            .checked_sub(IMMEDIATE_REPAIRS)?;
        let delay = INITIAL_BACKOFF
            .saturating_mul(1 << excess.min(8))
            .min(MAX_BACKOFF);
        let due = *self
            .conflict
            .as_mut()?
            .due
            .get_or_insert(saturating_add(now, delay));
        (now < due).then_some(due)
    }

    /// Describes the conflict, from the first delayed repair until a repair is no longer reverted.
    fn conflict_summary(&self, now: Timestamp) -> Option<&str> {
        let conflict = self.active_conflict(now)?;
        (conflict.due.is_some() || conflict.repairs > IMMEDIATE_REPAIRS).then_some(&conflict.summary)
    }

    /// Returns the problem that remains although the object was written.
    pub(crate) fn problem(&self, id: &ObjectId, now: Timestamp) -> Option<Problem> {
        let id = id.clone();
        if let Some(summary) = self.conflict_summary(now).map(str::to_owned) {
            return Some(Problem::Contested { id, summary });
        }
        let warnings: Vec<String> = self.dropped_field_warnings().cloned().collect();
        (!warnings.is_empty()).then_some(Problem::FieldsDropped { id, warnings })
    }

    /// Lets the next repair go ahead at once.
    pub(crate) fn forget_conflict(&mut self) {
        self.conflict = None;
    }

    /// Cancels the pending repair of an object that is in sync again.
    pub(crate) fn clear_backoff(&mut self) {
        if let Some(conflict) = &mut self.conflict {
            conflict.due = None;
        }
    }
}

fn saturating_add(time: Timestamp, by: Duration) -> Timestamp {
    time.checked_add(by).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use k8s_client::ObjectKey;

    use super::*;

    fn desired() -> Desired {
        let object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
            "spec": {"replicas": 2, "paused": false, "template": {"spec": {"containers": [{"name": "c", "cpu": "1000m"}]}}}});
        Desired::new(object, &ObjectKey::new("edge", "app"))
    }

    /// Returns the object as a server would: normalized, with defaults and a status.
    fn live() -> Value {
        let mut live = desired().configuration(None);
        live["spec"] = json!({"replicas": 2, "strategy": {"type": "RollingUpdate"},
            "template": {"spec": {"containers": [{"name": "c", "cpu": "1", "imagePullPolicy": "Always"}]}}});
        live["status"] = json!({"replicas": 9});
        live["metadata"]["managedFields"] = json!([{"manager": "tombolo", "operation": "Apply", "fieldsV1": {"f:spec": {"f:replicas": {}}}}, {}]);
        live
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn only_a_change_of_our_fields_is_drift() {
        let record = Record::new(&desired(), &view(live()), Vec::new(), at(0));
        for (pointer, value, is_drift) in [
            ("/spec/replicas", json!(2), false),
            ("/spec/replicas", json!(3), true),
            ("/spec/strategy", json!({"type": "Recreate"}), false),
            ("/spec/template", json!({}), true),
            ("/spec/template/spec/containers/0/cpu", json!("2"), true),
            ("/status", json!({}), false),
            ("/metadata/labels", json!({}), true),
            ("/metadata/managedFields/1", json!({"manager": "other"}), false),
            ("/metadata/managedFields/0/fieldsV1", json!({}), true),
        ] {
            let mut live = live();
            *live.pointer_mut(pointer).unwrap() = value.clone();
            assert_eq!(
                !record.is_in_sync(&desired(), &view(live), at(1)),
                is_drift,
                "{pointer} = {value}"
            );
        }
    }

    #[test]
    fn another_writer_of_the_last_applied_configuration_causes_no_drift() {
        let with_owned = |keys: Value| {
            let mut live = live();
            live["metadata"]["managedFields"][0]["fieldsV1"]["f:metadata"] = json!({"f:annotations": keys});
            view(live)
        };
        let all = json!({"f:a": {}, format!("f:{}", annotations::LAST_APPLIED): {}});
        let record = Record::new(&desired(), &with_owned(all), Vec::new(), at(0));
        assert!(record.is_in_sync(&desired(), &with_owned(json!({"f:a": {}})), at(1)));
        assert!(!record.is_in_sync(&desired(), &with_owned(json!({})), at(1)));
    }

    #[test]
    fn repair_backoff_grows_and_resets() {
        let written = |now| Record::new(&desired(), &live(), Vec::new(), now);
        let (mut record, mut now) = (written(at(0)), at(0));
        let mut delays = Vec::new();
        for _ in 0..10 {
            let due = record.repair_backoff(now).unwrap_or(now);
            delays.push(due.as_second() - now.as_second());
            assert_eq!(record.conflict_summary(now).is_some(), due > now);
            now = due;
            assert_eq!(record.repair_backoff(now), None);
            record = written(now).after_write(Some(&record), Some("x".to_owned()));
        }
        assert_eq!(delays, [0, 0, 0, 10, 20, 40, 80, 160, 300, 300]);
        assert_eq!(record.conflict_summary(now), Some("x"));
        now = saturating_add(now, CONFLICT_RESET);
        assert_eq!(
            (record.repair_backoff(now), record.conflict_summary(now)),
            (None, None)
        );
    }
}
