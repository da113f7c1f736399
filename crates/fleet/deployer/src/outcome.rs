//! Builds a Description's status from the state of its objects. Pure.

use fleet_api::apps::{Description, DescriptionPhase, ManifestStatusView};
use fleet_api::cause::{self, Cause};
use fleet_api::reasons::{PAUSED, PRUNING, WARNINGS};
use fleet_api::run::{RUN, WAITING_FOR_JOB, WAITING_FOR_STEP, When};
use jiff::Timestamp;
use k8s_client::ObjectKey;
use machinery::json::{items, list};
use machinery::{conditions, meta};
use serde_json::{Value, json};

use crate::finished;
use crate::plan::{self, ObjectId};
pub use crate::problem::Problem;

/// The maximum length of the status reason, in bytes.
const REASON_LIMIT: usize = 8 << 10;

/// The observed state of an object in the member.
#[derive(Debug, Clone, PartialEq)]
pub enum ObjectState {
    /// It exists and belongs to the Description.
    Owned(Value),
    /// It belongs to another Description and matches this one's desired state.
    Shared(Value),
    /// It has run and was cleaned up. Holds its last `observedStatus`.
    CleanedUp(Value),
    /// A Job that waits for its turn, or that is skipped. Holds its `observedStatus`.
    NotRun(Value),
    /// It is optional, and the member does not serve its kind.
    Unserved,
    /// It does not exist, or has another owner.
    NotOwned,
    /// It could not be read.
    Unknown,
}

impl ObjectState {
    /// Returns the state of a live object from the point of view of `description`.
    pub fn from_live(live: Value, description: Option<&ObjectKey>) -> Self {
        if description.is_some() && plan::owner(&live).as_ref() == description {
            Self::Owned(live)
        } else {
            Self::NotOwned
        }
    }

    /// Returns the state of a Job that waits for its turn.
    pub(crate) fn waiting(when: When) -> Self {
        Self::NotRun(json!({RUN: when.as_str()}))
    }

    pub(crate) fn observed_status(&self, id: &ObjectId, description: &Value) -> Option<Value> {
        match self {
            Self::Owned(live) | Self::Shared(live) => Some(finished::observed_status(live)),
            Self::CleanedUp(status) | Self::NotRun(status) => Some(status.clone()),
            Self::Unserved => Some(json!({})),
            Self::NotOwned => None,
            Self::Unknown => last_seen(description, id).cloned(),
        }
    }

    /// Returns the state for the result of a get request.
    pub fn from_response<E>(response: Result<Option<Value>, E>, description: &ObjectKey) -> Self {
        match response {
            Ok(Some(live)) => Self::from_live(live, Some(description)),
            Ok(None) => Self::NotOwned,
            Err(_) => Self::Unknown,
        }
    }
}

/// An object and its observed state.
#[derive(Debug, Clone, PartialEq)]
pub struct Observed {
    pub id: ObjectId,
    pub state: ObjectState,
}

/// Returns the entries of `manifestStatuses`. An entry has an `observedStatus` (empty for kinds without a status) if
/// the object is owned or shared. An object that cannot be read keeps its last reported status.
pub fn manifest_statuses(observed: &[Observed], description: &Value) -> Vec<Value> {
    observed
        .iter()
        .map(|Observed { id, state }| {
            let mut entry = id.to_json();
            if let Some(status) = state.observed_status(id, description) {
                entry["observedStatus"] = status;
            }
            // The generation lets the hub tell whether the status reflects what was applied.
            let generation = match state {
                ObjectState::Owned(live) | ObjectState::Shared(live)
                    if machinery::json::items(&live["status"]["conditions"])
                        .chain([&live["status"]])
                        .any(|it| it["observedGeneration"].is_i64()) =>
                {
                    json!(meta::generation(live))
                }
                ObjectState::Owned(_)
                | ObjectState::Shared(_)
                | ObjectState::CleanedUp(_)
                | ObjectState::NotRun(_)
                | ObjectState::Unserved
                | ObjectState::NotOwned => Value::Null,
                ObjectState::Unknown => {
                    last_entry(description, id).map_or(Value::Null, |it| json!(it.generation()))
                }
            };
            if !generation.is_null() {
                entry["generation"] = generation;
            }
            entry
        })
        .collect()
}

/// Edits the entry of an object that is not deleted yet. A Job's run belongs to an earlier revision, and must not fail this one.
pub(crate) fn mark_dropped(entry: &mut Value) {
    if distribution::status::jobs::failure(fleet_api::apps::ManifestStatus::view(entry).observed_status())
        .is_some()
    {
        meta::ensure_map(entry, "observedStatus").remove(RUN);
    }
}

/// Returns an object's last reported status, or `None` if it was absent or not owned then, or was never observed.
pub fn last_seen<'a>(description: &'a Value, id: &ObjectId) -> Option<&'a Value> {
    Some(last_entry(description, id)?.observed_status()).filter(|status| status.is_object())
}

/// Returns an object's last reported entry of `manifestStatuses`.
pub(crate) fn last_entry<'a>(description: &'a Value, id: &ObjectId) -> Option<ManifestStatusView<'a>> {
    let mut entries = Description::view(description).status().manifest_statuses().iter();
    entries.find(|entry| {
        entry.json()["name"] == id.key.name
            && ObjectId::from_json(entry.json()).is_some_and(|other| other.is_same_object(id))
    })
}

/// The stage of a pass that a Description's status reports.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Progress<'a> {
    /// Objects that were not recorded yet are about to be applied.
    Started,
    /// A step waits, for this reason.
    Waiting(&'a Cause),
    /// Every object was attempted, with these problems.
    Done(&'a [Problem]),
    /// The Description is being deleted, and these problems block it.
    Removing(&'a [Problem]),
}

/// Returns the new status of a Description, which equals the old one if nothing changed.
pub fn status(description: &Value, progress: Progress<'_>, manifests: Vec<Value>, now: Timestamp) -> Value {
    let old = Description::view(description).status();
    let generation = meta::generation(description);
    let (phase, condition, condition_reason, causes) = match progress {
        Progress::Started => (DescriptionPhase::Pending, "Unknown", "Applying", Vec::new()),
        Progress::Waiting(cause) => {
            let is_job = cause.object.as_ref().is_some_and(|it| it.kind == "Job");
            let reason = if is_job { WAITING_FOR_JOB } else { WAITING_FOR_STEP };
            (
                DescriptionPhase::Pending,
                "Unknown",
                reason,
                within_limit([cause.clone()]),
            )
        }
        Progress::Done([]) => (DescriptionPhase::Success, "True", "Applied", Vec::new()),
        Progress::Done(problems) => (
            DescriptionPhase::Failure,
            "False",
            problems[0].reason(),
            causes_of(problems),
        ),
        Progress::Removing(problems) => (
            DescriptionPhase::Uninstalling,
            "False",
            problems.first().map_or("Removing", Problem::reason),
            causes_of(problems),
        ),
    };
    let mut new = json!({
        "type": "Applied",
        "status": condition,
        "reason": condition_reason,
        "observedGeneration": generation,
        "lastTransitionTime": conditions::time(now),
    });
    cause::set(&mut new, &[causes.into()]);
    let reason = new["message"].clone();
    let old_conditions = Vec::from_iter(old.conditions().iter().filter(|it| it["type"] != PAUSED).cloned());
    let mut status = json!({
        "phase": phase,
        "reason": reason,
        "observedGeneration": generation,
        "conditions": conditions::merge(&old_conditions, new),
    });
    if !manifests.is_empty() || old.manifest_statuses().is_present() {
        status["manifestStatuses"] = Value::Array(manifests);
    }
    status
}

/// What does not block applying. Each is a condition that is present only while it is true.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    pub(crate) warnings: Vec<String>,
    /// The dropped objects whose deletion has not started.
    pub(crate) unpruned: Vec<ObjectId>,
}

impl Notices {
    pub(crate) fn set(&self, status: &mut Value, now: Timestamp) {
        let unpruned = Vec::from_iter(self.unpruned.iter().map(|id| format!("{id} is not deleted yet")));
        for (kind, reason, messages) in [
            (WARNINGS, "MemberWarnings", &self.warnings),
            (PRUNING, PRUNING, &unpruned),
        ] {
            let all = &status["conditions"];
            status["conditions"] = if messages.is_empty() {
                items(all).filter(|it| it["type"] != kind).cloned().collect()
            } else {
                let new = json!({
                    "type": kind, "status": "True", "reason": reason, "message": cause::join_within(messages, REASON_LIMIT),
                    "observedGeneration": status["observedGeneration"], "lastTransitionTime": conditions::time(now),
                });
                conditions::merge(list(all), new).into()
            };
        }
    }
}

fn causes_of(problems: &[Problem]) -> Vec<Cause> {
    within_limit(problems.iter().map(Cause::from))
}

fn within_limit(causes: impl IntoIterator<Item = Cause>) -> Vec<Cause> {
    let truncate = |text: &str| text.chars().take(REASON_LIMIT).collect();
    let mut causes = Vec::from_iter(causes.into_iter().map(|it| it.edit(truncate)));
    cause::keep_within(&mut causes, REASON_LIMIT);
    causes
}

/// Returns the merge patch for the status subresource, or `None` if the status is up to date. A hub whose CRD lacks
/// Tombolo's additional fields drops them, so they alone do not cause a write.
pub fn status_patch(description: &Value, status: Value) -> Option<Value> {
    let old = &description["status"];
    let has_conditions = old.get("conditions").is_some();
    let storable = if has_conditions {
        status.clone()
    } else {
        without_generations(status.clone())
    };
    let differs = ["phase", "reason", "manifestStatuses"]
        .into_iter()
        .any(|field| empty_as_null(&old[field]) != empty_as_null(&storable[field]));
    let conditions_differ = has_conditions
        && ["conditions", "observedGeneration"]
            .into_iter()
            .any(|field| old[field] != status[field]);
    (differs || conditions_differ).then(|| json!({"status": status}))
}

/// Returns a Description as a status patch has left it, given the `response`, which may have only its metadata. Returns
/// `None` if the spec is no longer that of `cached`.
pub(crate) fn after_patch(cached: &Value, patch: &Value, mut response: Value) -> Option<Value> {
    if response.get("spec").is_some() {
        return Some(response);
    }
    if meta::uid(cached) != meta::uid(&response) || meta::generation(cached) != meta::generation(&response) {
        return None;
    }
    for field in ["apiVersion", "kind", "spec", "status"] {
        response[field] = cached[field].clone();
    }
    machinery::patch::merge_patch(&mut response, patch);
    Some(response)
}

fn without_generations(mut status: Value) -> Value {
    let entries = status["manifestStatuses"].as_array_mut();
    for entry in entries.into_iter().flatten().filter_map(Value::as_object_mut) {
        entry.remove("generation");
    }
    status
}

fn empty_as_null(value: &Value) -> &Value {
    let empty = value.as_str().is_some_and(str::is_empty) || value.as_array().is_some_and(Vec::is_empty);
    if empty { &Value::Null } else { value }
}

#[cfg(test)]
mod tests {
    use super::*;
    use machinery::Gvk;

    fn id() -> ObjectId {
        ObjectId {
            kind: Gvk::new("apps/v1", "Deployment"),
            key: ObjectKey::new("shop", "web"),
        }
    }

    #[test]
    fn an_unchanged_status_needs_no_patch() {
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let later: Timestamp = "2026-01-01T00:01:00Z".parse().unwrap();
        let observed = [Observed {
            id: id(),
            state: ObjectState::Owned(json!({"status": {"replicas": 3}})),
        }];
        let mut description = json!({"metadata": {"generation": 2}});
        for problems in [&[][..], &[Problem::Changing(id())][..]] {
            let progress = Progress::Done(problems);
            let manifests = manifest_statuses(&observed, &description);
            let first = status(&description, progress, manifests.clone(), now);
            let patch = status_patch(&description, first).expect("a change");
            machinery::patch::merge_patch(&mut description, &patch);
            let again = status(&description, progress, manifests, later);
            assert_eq!(status_patch(&description, again), None);
        }
        assert_eq!(description["status"]["phase"], "Failure");
        assert_eq!(
            description["status"]["manifestStatuses"][0]["observedStatus"]["replicas"],
            3
        );
    }

    #[test]
    fn keeps_the_last_status_while_the_state_is_unknown() {
        let mut description = json!({});
        let with_status = json!({"status": {"replicas": 3}});
        for (state, expected) in [
            (ObjectState::Unknown, None),
            (ObjectState::Owned(json!({})), Some(json!({}))),
            (ObjectState::Unknown, Some(json!({}))),
            (ObjectState::Owned(with_status), Some(json!({"replicas": 3}))),
            (ObjectState::Unknown, Some(json!({"replicas": 3}))),
            (ObjectState::NotOwned, None),
            (ObjectState::Unknown, None),
        ] {
            let observed = [Observed {
                id: id(),
                state: state.clone(),
            }];
            let entries = manifest_statuses(&observed, &description);
            description["status"]["manifestStatuses"] = json!(entries);
            assert_eq!(last_seen(&description, &id()), expected.as_ref(), "{state:?}");
        }
    }

    #[test]
    fn reports_generation_only_with_observed_generation() {
        let mut description = json!({"status": {"phase": "Success", "conditions": []}});
        let live = |generation: i64| json!({"metadata": {"generation": generation}, "status": {"observedGeneration": 4}});
        for (state, expected) in [
            (ObjectState::Owned(live(5)), json!(5)),
            (ObjectState::Unknown, json!(5)),
            (
                ObjectState::Owned(json!({"metadata": {"generation": 5}, "status": {"x": 1}})),
                Value::Null,
            ),
            (ObjectState::Unknown, Value::Null),
            (ObjectState::Owned(live(6)), json!(6)),
            (ObjectState::NotOwned, Value::Null),
        ] {
            let observed = [Observed {
                id: id(),
                state: state.clone(),
            }];
            let entries = manifest_statuses(&observed, &description);
            assert_eq!(entries[0]["generation"], expected, "{state:?}");
            description["status"]["manifestStatuses"] = json!(entries);
        }
        // A hub that drops `generation` is not patched again for that field alone.
        let status = |entry: Value| json!({"phase": "Success", "manifestStatuses": [entry]});
        let entry = json!({"kind": "Deployment", "generation": 5});
        for (old, writes) in [
            (
                json!({"status": {"phase": "Success", "manifestStatuses": [{"kind": "Deployment"}]}}),
                false,
            ),
            (
                json!({"status": {"phase": "Success", "conditions": [], "manifestStatuses": [{"kind": "Deployment"}]}}),
                true,
            ),
        ] {
            assert_eq!(
                status_patch(&old, status(entry.clone())).is_some(),
                writes,
                "{old}"
            );
        }
    }

    #[test]
    fn only_annotated_objects_are_owned() {
        let key = ObjectKey::new("edge", "app");
        let marked = json!({"metadata": {"annotations":
            {fleet_api::annotations::OWNED_BY_DESCRIPTION: plan::owner_annotation(&key)}}});
        assert_eq!(
            ObjectState::from_live(marked.clone(), Some(&key)),
            ObjectState::Owned(marked.clone())
        );
        for (response, expected) in [
            (Ok(Some(marked.clone())), ObjectState::Owned(marked.clone())),
            (Ok(Some(json!({}))), ObjectState::NotOwned),
            (Ok(None), ObjectState::NotOwned),
            (Err(()), ObjectState::Unknown),
        ] {
            assert_eq!(ObjectState::from_response(response, &key), expected);
        }
        for (live, owner) in [
            (marked.clone(), Some(ObjectKey::new("edge", "other"))),
            (marked, None),
            (json!({}), Some(key)),
            (json!({}), None),
        ] {
            assert_eq!(
                ObjectState::from_live(live, owner.as_ref()),
                ObjectState::NotOwned
            );
        }
    }

    #[test]
    fn reasons_are_bounded() {
        let problems = vec![
            Problem::Rejected {
                id: id(),
                message: "x".repeat(3_000)
            };
            10
        ];
        let text = cause::join(&causes_of(&problems));
        assert!(
            text.len() < REASON_LIMIT + 100 && text.ends_with("and 8 more"),
            "{}",
            text.len()
        );
    }

    #[test]
    fn causes_are_reported_and_not_rewritten_if_the_hub_prunes_them() {
        let problems = [Problem::Changing(id())];
        let report = |it: &Value| {
            status_patch(
                it,
                status(it, Progress::Done(&problems), Vec::new(), Timestamp::UNIX_EPOCH),
            )
        };
        let mut description = report(&json!({})).unwrap();
        assert_eq!(
            cause::Message::of_description(&description),
            Some((&problems[0]).into())
        );
        for (parent, field) in [("/status/conditions/0", "causeGroups"), ("/status", "conditions")] {
            let parent = description.pointer_mut(parent).unwrap();
            parent.as_object_mut().unwrap().remove(field).unwrap();
            assert_eq!(report(&description), None, "{field}");
        }
    }
}
