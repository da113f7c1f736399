//! The status of a Source. Pure.

use std::sync::Arc;

use fleet_api::kstatus::Health;
use fleet_api::reasons::{READY, ROLLED_BACK, ROLLING_BACK, ROLLOUT_FAILED};
use fleet_api::revisions::{self, Name};
use fleet_api::rollouts::Rollout;
use fleet_api::sources::{self, FETCH, FORCE, Revision, SUSPENDED, SYNCED, Source};
use jiff::Timestamp;
use machinery::{conditions, meta};
use serde_json::{Value, json};

use crate::handover::{WAITING, WAITING_FOR_DEPENDENCY};

const MAX_MESSAGE_CHARS: usize = 2_000;
const MAX_WARNINGS: usize = 10;

/// Why the hub does not have a Source's newest revision.
#[derive(Debug, Clone)]
pub(crate) struct Unsynced {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Unsynced {
    pub(crate) fn new(reason: &'static str, message: impl AsRef<str>) -> Self {
        Self {
            reason,
            message: one_line(&message.as_ref().replace("\nerror: ", "; "), MAX_MESSAGE_CHARS),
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
    let more = all.len().saturating_sub(MAX_WARNINGS);
    let listed = all
        .iter()
        .take(MAX_WARNINGS)
        .map(|it| one_line(it, MAX_MESSAGE_CHARS));
    listed
        .chain((more > 0).then(|| format!("{more} more warnings; `tombolo plan` prints all")))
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

/// Returns the status. Without a `subscription` that has the last apply, the Source is not ready.
pub(crate) fn desired(
    source: &Value,
    revision: &Value,
    unsynced: Option<&Unsynced>,
    subscription: Option<&Value>,
    rollouts: &[Arc<Value>],
    now: Timestamp,
) -> Value {
    let generation = meta::generation(source);
    let applied = format!("applied {}", sources::describe(Revision::view(revision)));
    let (status, reason, message) =
        unsynced.map_or(("True", SYNCED, &applied), |it| ("False", it.reason, &it.message));
    let synced = json!({
        "type": SYNCED, "status": status, "reason": reason, "message": message,
        "observedGeneration": generation, "lastTransitionTime": conditions::time(now),
    });
    let progressing = json!({"reason": "Progressing", "message": applied});
    let worst = subscription.and_then(|subscription| {
        let all = [subscription].into_iter().chain(rollouts.iter().map(|it| &**it));
        all.map(|it| health(it, subscription))
            .max_by_key(|it| (it.0, it.1.is_some()))
    });
    let (health, cause) = match worst {
        _ if [WAITING, WAITING_FOR_DEPENDENCY].contains(&reason) => (Health::Reconciling, &synced),
        _ if ![SYNCED, SUSPENDED].contains(&reason) => (Health::Stalled, &synced),
        Some((Health::Ready, _)) if reason == SUSPENDED => (Health::Stalled, &synced),
        Some((Health::Ready, _)) => (Health::Ready, &synced),
        Some((health, cause)) => (health, cause.unwrap_or(&progressing)),
        None if reason == SUSPENDED => (Health::Reconciling, &synced),
        None if Source::view(source).targets_hub() => (Health::Ready, &synced),
        None => (Health::Reconciling, &progressing),
    };
    let mut all = conditions::merge(
        Source::view(source).status().conditions().as_slice(),
        synced.clone(),
    );
    health.set(&mut all, cause, generation, now);
    json!({
        "observedGeneration": generation, "revision": revision, "conditions": all,
        "lastHandledFetch": meta::annotation(source, FETCH), "lastHandledForce": meta::annotation(source, FORCE),
    })
}
