//! The status of a Source, and its Events.

use std::sync::Arc;

use fleet_api::kstatus::Health;
use fleet_api::reasons::{READY, ROLLED_BACK, ROLLING_BACK, ROLLOUT_FAILED};
use fleet_api::revisions::{self, Name};
use fleet_api::rollouts::Rollout;
use fleet_api::sources::{
    self, AttemptedRevision, FETCH, FORCE, Pending, SOURCES, SYNCED, Source, SourceStatus,
};
use jiff::Timestamp;
use machinery::json::text;
use machinery::reconcile::{Action, Target as ObjectTarget};
use machinery::{conditions, meta};
use serde_json::{Value, json};

use super::AppliedCommit;
use crate::fetch::refs::Target;

const MAX_MESSAGE_CHARS: usize = 2_000;
const MAX_WARNINGS: usize = 10;
const MAX_PROBLEMS: usize = 100;

/// Why the condition `Synced` is false. A variant's name is the condition's reason, and so part of the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    Suspended,
    Excluded,
    InvalidSpec,
    InvalidSecret,
    NamespaceFrozen,
    FetchFailed,
    RefNotFound,
    ForcePushed,
    Unverified,
    RenderFailed,
    Held,
    WaitingForRoot,
    WaitingForDependency,
    ApplyFailed,
    Modified,
    Deleting,
}

impl Reason {
    pub(crate) fn with(self, message: impl AsRef<str>) -> Unsynced {
        let all = Vec::from_iter(message.as_ref().split("\nerror: ").map(str::to_owned));
        Unsynced {
            reason: self,
            message: one_line(&all.join("; "), MAX_MESSAGE_CHARS),
            problems: if all.len() > 1 {
                abbreviate(&all, MAX_PROBLEMS, "problems")
            } else {
                Vec::new()
            },
            pending: None,
            target: None,
        }
    }
}

/// Why the hub does not have a Source's newest commit.
#[derive(Debug, Clone)]
pub(crate) struct Unsynced {
    pub(crate) reason: Reason,
    pub(crate) message: String,
    /// The parts of the message, if it has several. They are complete where the message is cut off.
    pub(super) problems: Vec<String>,
    /// The other Source that it waits for.
    pub(crate) pending: Option<Pending>,
    /// The commit that it is about, if any.
    pub(crate) target: Option<Target>,
}

impl Unsynced {
    /// Names the commit in the message.
    pub(crate) fn at(self, target: &Target) -> Self {
        Self {
            pending: self.pending,
            target: Some(target.clone()),
            problems: self.problems,
            ..self.reason.with(format!("{}: {}", target.name(), self.message))
        }
    }
}

/// Returns the start of a text, without control characters.
pub(crate) fn one_line(text: &str, limit: usize) -> String {
    text.chars()
        .map(|it| if it.is_control() { ' ' } else { it })
        .take(limit)
        .collect()
}

/// Returns a revision's warnings as the status holds them.
pub(crate) fn warnings(all: &[String]) -> Vec<String> {
    abbreviate(all, MAX_WARNINGS, "warnings")
}

fn abbreviate(all: &[String], limit: usize, noun: &str) -> Vec<String> {
    let more = all.len().saturating_sub(limit);
    let listed = all.iter().take(limit).map(|it| one_line(it, MAX_MESSAGE_CHARS));
    listed
        .chain((more > 0).then(|| format!("{more} more {noun}; `tombolo plan` prints all")))
        .collect()
}

/// Returns the health of a Subscription or its Rollout with the condition that explains it. What either reports about an
/// earlier revision counts as progress, without a condition.
fn health<'a>(object: &'a Value, subscription: &Value) -> (Health, Option<&'a Value>) {
    let ready = conditions::condition(object, READY).filter(|it| it["status"] == "False");
    let is_outdated = if meta::kind(object) == meta::kind(subscription) {
        let is_about_objects = Health::of(object) == Health::Ready
            || Health::of(object) == Health::Stalled
                && ready.is_some_and(|it| it["reason"] == fleet_api::reasons::NOT_AVAILABLE);
        is_about_objects && !revisions::is_observed(subscription)
    } else {
        let status = Rollout::view(object).status();
        let target = status.target_version().and_then(|it| status.revision_of(it));
        let is_earlier = target
            .zip(Name::current(subscription))
            .is_some_and(|(target, newest)| target.number < newest.number);
        ready.is_some_and(|it| {
            [ROLLOUT_FAILED, ROLLING_BACK, ROLLED_BACK]
                .iter()
                .any(|reason| it["reason"] == *reason)
        }) && (is_earlier || revisions::Request::of(subscription).is_some())
    };
    if is_outdated {
        (Health::Reconciling, None)
    } else {
        (Health::of(object), ready)
    }
}

/// Returns the worst [`health`] of a Subscription and its Rollouts.
pub(crate) fn delivery<'a>(
    subscription: &'a Value,
    rollouts: &'a [Arc<Value>],
) -> (Health, Option<&'a Value>) {
    let worse = |a, b| std::cmp::max_by_key(a, b, |it: &(Health, Option<_>)| (it.0, it.1.is_some()));
    rollouts
        .iter()
        .map(|it| health(it, subscription))
        .fold(health(subscription, subscription), worse)
}

/// Returns the write for a Source that is still Ready although its application is not, because its reconcile waits for a
/// slow repository.
pub(crate) fn revoke_ready(
    source: &Value,
    subscription: &Value,
    rollouts: &[Arc<Value>],
    now: Timestamp,
) -> Option<Action> {
    let (view, (health, cause)) = (Source::view(source), delivery(subscription, rollouts));
    let cause = cause.filter(|_| Health::of(source) == Health::Ready && !view.is_parent())?;
    let mut conditions = view.status().conditions().as_slice().to_vec();
    health.set(&mut conditions, cause, meta::generation(source), now);
    Some(Action::Patch {
        resource: SOURCES,
        target: ObjectTarget::from_object(source),
        subresource: Some("status"),
        patch: json!({"metadata": {"resourceVersion": meta::resource_version(source)}, "status": {"conditions": conditions}}),
    })
}

/// Returns the worst health of a root's applications, with a condition that explains it. Each comes with its Source, unless
/// that has yet to report on what the root has built.
pub(crate) fn summary(applications: &[(&str, Option<Arc<Value>>)]) -> (Health, Value) {
    let health = |it: &Option<Arc<Value>>| it.as_deref().map_or(Health::Reconciling, Health::of);
    let unready = Vec::from_iter(applications.iter().filter(|it| health(&it.1) != Health::Ready));
    let Some((name, worst)) = unready
        .iter()
        .rev()
        .max_by_key(|it| (health(&it.1), it.1.is_some()))
    else {
        return match applications {
            [] => (
                Health::Reconciling,
                json!({"reason": "Progressing", "message": "it selects no cluster"}),
            ),
            _ => (Health::Ready, Value::Null),
        };
    };
    let progressing = json!({"reason": "Progressing", "message": "it is being applied"});
    let cause = worst
        .as_deref()
        .and_then(|it| conditions::condition(it, READY))
        .filter(|it| it["status"] == "False")
        .unwrap_or(&progressing);
    let message = format!(
        "{} of {} application(s) are not ready; {name}: {}",
        unready.len(),
        applications.len(),
        text(&cause["message"])
    );
    (
        health(worst),
        json!({"reason": cause["reason"], "message": one_line(&message, MAX_MESSAGE_CHARS)}),
    )
}

/// What a Source's status is computed from.
pub(crate) struct Report<'a> {
    pub(crate) source: &'a Value,
    pub(crate) applied: Option<&'a AppliedCommit>,
    pub(crate) unsynced: Option<&'a Unsynced>,
    /// Its Subscription, if that is known to have the last apply. Without it, the Source is not ready.
    pub(crate) subscription: Option<&'a Value>,
    pub(crate) rollouts: &'a [Arc<Value>],
    /// For a root, the [`summary`] of its applications.
    pub(crate) applications: Option<(Health, Value)>,
    pub(crate) now: Timestamp,
}

impl Report<'_> {
    /// Returns the Source's health, and the writes that report it.
    pub(crate) fn plan(&self) -> (Health, Vec<Action>) {
        let (source, old) = (self.source, Source::view(self.source).status());
        let (generation, synced) = (meta::generation(source), self.synced());
        let (health, cause) = self.ready(&synced);
        let mut conditions = conditions::merge(old.conditions().as_slice(), synced.clone());
        health.set(&mut conditions, &cause, generation, self.now);
        let status = SourceStatus {
            observed_generation: Some(generation),
            revision: self.applied.cloned(),
            attempted_revision: self
                .unsynced
                .and_then(|it| it.target.clone())
                .map(|it| AttemptedRevision {
                    id: it.id,
                    resolved_ref: it.reference,
                }),
            // The reporter writes it.
            report: None,
            pending: self.unsynced.and_then(|it| it.pending.clone()),
            problems: self.unsynced.map(|it| it.problems.clone()).unwrap_or_default(),
            last_handled_fetch: meta::annotation(source, FETCH).map(str::to_owned),
            last_handled_force: meta::annotation(source, FORCE).map(str::to_owned),
            conditions: conditions
                .into_iter()
                .filter_map(|it| serde_json::from_value(it).ok())
                .collect(),
        };
        if serde_json::from_value(old.json().clone())
            .is_ok_and(|old: SourceStatus| SourceStatus { report: None, ..old } == status)
        {
            return (health, Vec::new());
        }
        let write = Action::Patch {
            resource: SOURCES,
            target: ObjectTarget::from_object(source),
            subresource: Some("status"),
            patch: to_patch(&status),
        };
        (health, [write].into_iter().chain(self.event(&synced)).collect())
    }

    fn synced(&self) -> Value {
        let (status, reason, message) = match self.unsynced {
            Some(cause) => ("False", format!("{:?}", cause.reason), cause.message.clone()),
            None => ("True", SYNCED.to_owned(), self.applied_message()),
        };
        json!({
            "type": SYNCED, "status": status, "reason": reason, "message": message,
            "observedGeneration": meta::generation(self.source), "lastTransitionTime": conditions::time(self.now),
        })
    }

    fn applied_message(&self) -> String {
        let commit = self
            .applied
            .map(|it| sources::describe_commit(&it.name, &it.subject, &it.author));
        format!("applied {}", commit.unwrap_or_default())
    }

    /// Returns the health, and the condition that explains it.
    fn ready(&self, synced: &Value) -> (Health, Value) {
        let progressing = json!({"reason": "Progressing", "message": self.applied_message()});
        let of_applications = self.applications.as_ref().map(|it| (it.0, Some(&it.1)));
        let delivery = of_applications.or(self.subscription.map(|it| delivery(it, self.rollouts)));
        let (health, cause) = match (self.unsynced.map(|it| it.reason), delivery) {
            (None, _) if Source::view(self.source).targets_hub() => (Health::Ready, synced),
            (None, Some((Health::Ready, _))) => (Health::Ready, synced),
            (None, None) => (Health::Reconciling, &progressing),
            (Some(Reason::Suspended), Some((Health::Ready, _))) => (Health::Stalled, synced),
            (None | Some(Reason::Suspended), Some((health, cause))) => {
                (health, cause.unwrap_or(&progressing))
            }
            (Some(Reason::Suspended | Reason::WaitingForDependency), _) => (Health::Reconciling, synced),
            (Some(_), _) => (Health::Stalled, synced),
        };
        (health, cause.clone())
    }

    /// A commit that changes nothing for this Source has no Event.
    fn event(&self, synced: &Value) -> Option<Action> {
        let (source, reason, message) = (self.source, text(&synced["reason"]), text(&synced["message"]));
        let before = conditions::condition(source, SYNCED).unwrap_or(&Value::Null);
        let last_apply = Source::view(source).status().revision().applied_at();
        match self.unsynced {
            _ if before["message"] == message => None,
            Some(_) => Some(Action::warning(source, reason, message)),
            None if before["status"] == "True"
                && self.applied.is_some_and(|it| it.applied_at == last_apply) =>
            {
                None
            }
            None => Some(Action::normal(source, reason, message)),
        }
    }
}

/// Returns the merge patch that replaces any status, so it also names the fields that are absent.
fn to_patch(status: &SourceStatus) -> Value {
    let mut patch = json!({
        "lastHandledFetch": null, "lastHandledForce": null, "problems": null, "attemptedRevision": null,
        "pending": status.pending.as_ref().map(|_| json!({"object": null})),
        "revision": status.revision.as_ref().map(|_| json!({"warnings": [], "remotes": null, "correction": null})),
    });
    machinery::patch::merge_patch(&mut patch, &json!(status));
    json!({"status": patch})
}
