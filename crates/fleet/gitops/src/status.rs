//! The status of a Source. Pure.

use std::time::Duration;

use fleet_api::kstatus::Health;
use fleet_api::reasons::READY;
use fleet_api::sources::{self, FETCH, FORCE, Revision, SUSPENDED, SYNCED, Source};
use jiff::Timestamp;
use machinery::{conditions, meta};
use serde_json::{Value, json};

use crate::handover::{WAITING, WAITING_FOR_DEPENDENCY};

/// For this long after an apply, the conditions of the Subscription and its Rollout may be about the previous revision.
const REPORT_DELAY: Duration = Duration::from_secs(2);
const MAX_MESSAGE_CHARS: usize = 2_000;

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

/// Returns how long the reports about a revision cannot be trusted yet.
pub(crate) fn remaining_delay(revision: &Value, now: Timestamp) -> Option<Duration> {
    let elapsed = now.duration_since(Revision::view(revision).applied_at().parse().ok()?);
    REPORT_DELAY.checked_sub(elapsed.try_into().ok()?)
}

/// Returns the status. `delivery` holds the Subscription, or null if it is missing, and its Rollouts.
pub(crate) fn desired(
    source: &Value,
    revision: &Value,
    unsynced: Option<&Unsynced>,
    delivery: &[&Value],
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
    let worst = delivery
        .iter()
        .map(|it| (Health::of(it), *it))
        .max_by_key(|it| it.0);
    let (health, cause) = match worst {
        _ if [WAITING, WAITING_FOR_DEPENDENCY].contains(&reason) => (Health::Reconciling, &synced),
        _ if ![SYNCED, SUSPENDED].contains(&reason) => (Health::Stalled, &synced),
        _ if remaining_delay(revision, now).is_some() => (Health::Reconciling, &progressing),
        Some((Health::Ready, _)) if reason == SUSPENDED => (Health::Stalled, &synced),
        Some((Health::Ready, _)) => (Health::Ready, &synced),
        Some((health, object)) if !object.is_null() => (
            health,
            conditions::condition(object, READY)
                .filter(|it| it["status"] == "False")
                .unwrap_or(&progressing),
        ),
        _ => (Health::Reconciling, &synced),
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
