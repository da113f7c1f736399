//! Whether an applied object has to be applied again, and how often that may happen. Pure.
//!
//! A server normalizes what it stores (`1000m` becomes `1`, `false` is left out, webhooks mutate), so a live object may
//! differ from its template for good. Drift is therefore a change of its [`fingerprint`] since the last write.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use api::annotations;
use jiff::Timestamp;
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use crate::desired::{self, Desired};
use crate::fields;
use crate::outcome::Problem;
use crate::plan::ObjectId;

/// Repairs in a row that are made at once.
const FREE_REPAIRS: u32 = 3;
/// The pause before the next one; it doubles.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_mins(5);
/// A repair that holds this long ends the fight.
const TRUCE: Duration = Duration::from_mins(2);
/// Before fields that the member dropped are sent again: it may know them by then.
const DROPPED_RETRY: Duration = Duration::from_mins(1);

/// Holds a digest of our entry of `managedFields` in a [`view`].
const OWNED_FIELDS: &str = "ownedFields";
/// Is `true` in a [`view`] of an object that the deployer has written by server-side apply only.
pub(crate) const SERVER_SIDE_ONLY: &str = "serverSideOnly";
/// Is `true` in a [`view`] of a Secret whose last applied configuration holds its values.
pub(crate) const EXPOSES_VALUES: &str = "exposesValues";

/// What the watches keep of an object: neither the last applied configuration nor `managedFields`, which together are
/// larger than the rest.
pub(crate) fn view(live: Value) -> Value {
    let mut live = desired::unmark_copy(live);
    if desired::exposes_values(&live) {
        live["metadata"][EXPOSES_VALUES] = json!(true);
    }
    let managed = meta::ensure_metadata(&mut live).remove("managedFields");
    let managed = managed.unwrap_or_default();
    if let Some(ours) = items(&managed).find(|entry| fields::is_our_apply(entry)) {
        // Clusternet's agent rewrites the last applied configuration even when the hub pushes. That is no drift.
        let mut owned = ours["fieldsV1"].clone();
        if let Some(Value::Object(all)) = owned.pointer_mut("/f:metadata/f:annotations") {
            all.remove(&format!("f:{}", annotations::LAST_APPLIED));
        }
        live["metadata"][OWNED_FIELDS] = json!(hash_of(&owned));
        live["metadata"][SERVER_SIDE_ONLY] = json!(!items(&managed).any(fields::is_client_side));
    }
    if let Some(all) = live["metadata"]
        .get_mut("annotations")
        .and_then(Value::as_object_mut)
    {
        all.remove(annotations::LAST_APPLIED);
    }
    live
}

/// A digest of a value that is stable within this process.
pub(crate) fn hash_of(value: &Value) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.to_string().hash(&mut hasher);
    hasher.finish()
}

/// The fields of a template that a live object does not have as written, with the values that it has instead. What
/// others added does not count, nor do ignored fields.
pub(crate) fn differences<'a>(desired: &Desired, live: &'a Value) -> Vec<(String, Option<&'a Value>)> {
    let carried = fields::ignored(&desired.object).next().map(|_| {
        let mut object = desired.object.clone();
        fields::carry_over(&mut object, live);
        object
    });
    let mut found = Vec::new();
    compare(
        carried.as_ref().unwrap_or(&desired.object),
        Some(live),
        &mut String::new(),
        &mut found,
    );
    // Versions of one kind are the same object.
    found.retain(|(path, _)| path != ".apiVersion");
    found
}

fn compare<'a>(
    wanted: &Value,
    live: Option<&'a Value>,
    path: &mut String,
    found: &mut Vec<(String, Option<&'a Value>)>,
) {
    use std::fmt::Write as _;
    let length = path.len();
    match (wanted, live) {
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
                write!(path, "[{index}]").expect("a string takes every write");
                compare(value, Some(other), path, found);
                path.truncate(length);
            }
        }
        _ if Some(wanted) == live => {}
        _ => found.push((path.clone(), live)),
    }
}

/// What a write undid and who had done that, in words; `None` if it changed nothing.
pub(crate) fn culprit(desired: &Desired, before: Option<&Value>, after: &Value) -> Option<String> {
    let Some(before) = before else {
        return Some("another writer keeps deleting it".to_owned());
    };
    if meta::resource_version(before) == meta::resource_version(after) {
        return None;
    }
    if let Some((manager, paths)) = fields::taken_from_others(before, after) {
        return Some(format!(
            "field manager {manager:?} keeps changing {}",
            first_few(paths)
        ));
    }
    // Nobody owns a field that was removed.
    let lasting = differences(desired, after);
    let undone = differences(desired, before)
        .into_iter()
        .filter(|it| !lasting.contains(it));
    let paths = first_few(undone.map(|(path, _)| path).collect());
    Some(match fields::last_other_manager(before) {
        Some(manager) => {
            format!("another writer (last seen: field manager {manager:?}) keeps removing {paths}")
        }
        None => format!("another writer keeps removing {paths}"),
    })
}

fn first_few(mut paths: Vec<String>) -> String {
    paths.truncate(5);
    if paths.is_empty() {
        "fields of the template".to_owned()
    } else {
        paths.join(", ")
    }
}

/// Changes when another writer changes a field of the template. Who does so also takes it out of our entry of
/// `managedFields`, which shows what the values do not: an addition to an atomic map or list item.
fn fingerprint(desired: &Desired, view: &Value) -> u64 {
    let has_ignored = fields::ignored(&desired.object).next().is_some();
    // The writer of an ignored field takes it out of that entry, too.
    let owned = Some(&view["metadata"][OWNED_FIELDS]).filter(|_| !has_ignored);
    hash_of(&json!([meta::uid(view), owned, differences(desired, view)]))
}

/// What is remembered of an object between passes, as long as its template stays the same.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Record {
    /// [`Desired::hash`].
    pub(crate) hash: String,
    fingerprint: u64,
    /// When it was last written, or first seen.
    written: Timestamp,
    /// What the member warned of at that write.
    pub(crate) warnings: Vec<String>,
    /// How often its watch had listed when it was last seen.
    pub(crate) lists: Option<usize>,
    fight: Option<Fight>,
}

/// Another writer undoes our writes.
#[derive(Debug, Clone, PartialEq)]
struct Fight {
    /// How often in a row.
    repairs: u32,
    /// What it changed last, and who it is.
    culprit: String,
    /// When the next repair is due, once it is held back.
    due: Option<Timestamp>,
}

impl Record {
    /// Of an object that is as its template wants it.
    pub(crate) fn new(desired: &Desired, view: &Value, warnings: Vec<String>, now: Timestamp) -> Self {
        Self {
            hash: desired.hash.clone(),
            fingerprint: fingerprint(desired, view),
            written: now,
            warnings,
            lists: None,
            fight: None,
        }
    }

    /// The same, after a write that followed `before`. `culprit` says what that write undid, if it changed anything.
    pub(crate) fn after(mut self, before: Option<&Self>, culprit: Option<String>) -> Self {
        let Some(before) = before else { return self };
        let fight = before.fight_at(self.written);
        self.fight = culprit.map(|culprit| Fight {
            repairs: fight.map_or(1, |fight| fight.repairs.saturating_add(1)),
            culprit,
            due: None,
        });
        self
    }

    /// Whether the object is as it was after the last write, and nothing is to be sent again.
    pub(crate) fn holds(&self, desired: &Desired, view: &Value, now: Timestamp) -> bool {
        let retries = self.dropped().next().is_some() && now >= later(self.written, DROPPED_RETRY);
        !retries && self.fingerprint == fingerprint(desired, view)
    }

    /// The warnings that say that the member dropped a field.
    fn dropped(&self) -> impl Iterator<Item = &String> {
        self.warnings.iter().filter(|it| it.starts_with("unknown field"))
    }

    fn fight_at(&self, now: Timestamp) -> Option<&Fight> {
        let fight = self.fight.as_ref();
        fight.filter(|fight| fight.due.is_some() || now < later(self.written, TRUCE))
    }

    /// The object has drifted: until when its repair is held back, if it is.
    pub(crate) fn brake(&mut self, now: Timestamp) -> Option<Timestamp> {
        let excess = self.fight_at(now)?.repairs.checked_sub(FREE_REPAIRS)?;
        let pause = FIRST_PAUSE.saturating_mul(1 << excess.min(8)).min(LONGEST_PAUSE);
        let due = *self.fight.as_mut()?.due.get_or_insert(later(now, pause));
        (now < due).then_some(due)
    }

    /// Who keeps undoing what, from the first repair that is held back until one has lasted.
    fn contested(&self, now: Timestamp) -> Option<&str> {
        let fight = self.fight_at(now)?;
        (fight.due.is_some() || fight.repairs > FREE_REPAIRS).then_some(&fight.culprit)
    }

    /// What is wrong with the object although it was written.
    pub(crate) fn problem(&self, id: &ObjectId, now: Timestamp) -> Option<Problem> {
        let id = id.clone();
        if let Some(culprit) = self.contested(now).map(str::to_owned) {
            return Some(Problem::Contested { id, culprit });
        }
        let warnings: Vec<String> = self.dropped().cloned().collect();
        (!warnings.is_empty()).then_some(Problem::FieldsDropped { id, warnings })
    }

    /// The object is as it was after the last write: no repair is waiting.
    pub(crate) fn release_brake(&mut self) {
        if let Some(fight) = &mut self.fight {
            fight.due = None;
        }
    }
}

fn later(time: Timestamp, by: Duration) -> Timestamp {
    time.checked_add(by).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use kubeio::ObjectKey;

    use super::*;

    fn desired() -> Desired {
        let object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
            "spec": {"replicas": 2, "paused": false, "template": {"spec": {"containers": [{"name": "c", "cpu": "1000m"}]}}}});
        Desired::new(object, &ObjectKey::new("edge", "app"))
    }

    /// As a server hands it out: normalized, with defaults and a status.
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
                !record.holds(&desired(), &view(live), at(1)),
                is_drift,
                "{pointer} = {value}"
            );
        }
    }

    #[test]
    fn another_writer_of_the_last_applied_configuration_causes_no_drift() {
        let owning = |keys: Value| {
            let mut live = live();
            live["metadata"]["managedFields"][0]["fieldsV1"]["f:metadata"] = json!({"f:annotations": keys});
            view(live)
        };
        let all = json!({"f:a": {}, format!("f:{}", annotations::LAST_APPLIED): {}});
        let record = Record::new(&desired(), &owning(all), Vec::new(), at(0));
        assert!(record.holds(&desired(), &owning(json!({"f:a": {}})), at(1)));
        assert!(!record.holds(&desired(), &owning(json!({})), at(1)));
    }

    #[test]
    fn repairs_slow_down_and_a_lasting_one_ends_the_fight() {
        let written = |now| Record::new(&desired(), &live(), Vec::new(), now);
        let (mut record, mut now) = (written(at(0)), at(0));
        let mut pauses = Vec::new();
        for _ in 0..10 {
            let due = record.brake(now).unwrap_or(now);
            pauses.push(due.as_second() - now.as_second());
            assert_eq!(record.contested(now).is_some(), due > now);
            now = due;
            assert_eq!(record.brake(now), None);
            record = written(now).after(Some(&record), Some("x".to_owned()));
        }
        assert_eq!(pauses, [0, 0, 0, 10, 20, 40, 80, 160, 300, 300]);
        assert_eq!(record.contested(now), Some("x"));
        now = later(now, TRUCE);
        assert_eq!((record.brake(now), record.contested(now)), (None, None));
    }
}
