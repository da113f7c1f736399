//! Jobs and Pods run once: one that finished and was cleaned up is not created again until its template changes. Pure.
//!
//! The durable record is the Description's status, where the `observedStatus` of such an object carries the hash of the
//! template that it ran from.

use fleet_api::annotations::APPLIED_HASH;
use fleet_api::run::{ACTIVE_DEADLINE, RESULT_UNKNOWN, RUN, RUN_ID, When};
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use crate::desired::Desired;
use crate::plan::ObjectId;

/// Whether objects of this kind can finish.
pub(crate) fn runs_once(id: &ObjectId) -> bool {
    id.is("batch", "Job") || id.is("", "Pod")
}

/// Whether the status of such an object is final. A failed Pod's is not: it may have been evicted.
pub(crate) fn is_final(status: &Value) -> bool {
    let is_terminal =
        |it: &Value| (it["type"] == "Complete" || it["type"] == "Failed") && it["status"] == "True";
    status["phase"] == "Succeeded" || items(&status["conditions"]).any(is_terminal)
}

/// Returns the `observedStatus` of a live object, which is empty for kinds without a status.
pub(crate) fn observed_status(live: &Value) -> Value {
    let mut status = Some(&live["status"])
        .filter(|it| it.is_object())
        .map_or(json!({}), Value::clone);
    if let Some(hash) =
        meta::annotation(live, APPLIED_HASH).filter(|_| runs_once(&ObjectId::from_object(live)))
    {
        status[APPLIED_HASH] = json!(hash);
    }
    if let Some(when) = When::of(live) {
        status[RUN] = json!(when.as_str());
        if let Some(id) = meta::annotation(&live["spec"]["template"], RUN_ID) {
            status[RUN_ID] = json!(id);
        }
        if let Some(seconds) = live["spec"].get("activeDeadlineSeconds") {
            status[ACTIVE_DEADLINE] = seconds.clone();
        }
    }
    status
}

/// The known history of an object that is absent from the member.
#[derive(Debug, Default)]
pub(crate) struct History<'a> {
    /// The `observedStatus` that was reported last.
    pub(crate) reported: Option<&'a Value>,
    /// Whether this process has applied the current template.
    pub(crate) applied: bool,
    /// The last `observedStatus` that the watch saw.
    pub(crate) watched: Option<&'a Value>,
    /// Whether the watch has run without gaps since the object was last known to exist.
    pub(crate) gapless: bool,
}

/// Returns the last status of an absent object that must not be recreated. The status is not final if a Job with
/// `ttlSecondsAfterFinished` was deleted while unwatched. Such a Job has most likely run, with an unknown result.
pub(crate) fn cleaned_up(desired: &Desired, history: &History<'_>) -> Option<Value> {
    let is_current = |status: &&Value| status[APPLIED_HASH] == desired.hash.as_str();
    let (reported, watched) = (
        history.reported.filter(is_current),
        history.watched.filter(is_current),
    );
    if !runs_once(&desired.id) || (reported.is_none() && !history.applied) {
        return None;
    }
    if let Some(status) = watched
        .into_iter()
        .chain(reported)
        .find(|status| is_final(status))
    {
        return Some(status.clone());
    }
    let was_interrupted = watched.is_some() && history.gapless;
    let has_ttl = desired.object["spec"]["ttlSecondsAfterFinished"].is_number();
    (has_ttl && !was_interrupted).then(|| match When::of(&desired.object) {
        Some(when) => {
            let mut status = json!({APPLIED_HASH: desired.hash, RUN: when.as_str(), RESULT_UNKNOWN: true});
            if let Some(id) = meta::annotation(&desired.object["spec"]["template"], RUN_ID) {
                status[RUN_ID] = json!(id);
            }
            status
        }
        None => json!({APPLIED_HASH: desired.hash}),
    })
}

#[cfg(test)]
mod tests {
    use k8s_client::ObjectKey;

    use super::*;

    #[test]
    fn recreates_only_unfinished_jobs() {
        // Reported and watched status: `-` none, `r` running, `c` complete, `f` failed, `o` complete from another
        // template.
        for (ttl, reported, watched, gapless, expected) in [
            (true, '-', '-', true, "create"),
            (true, '-', 'c', true, "create"),
            (true, 'o', 'o', true, "create"),
            (false, 'c', '-', false, "final"),
            (false, 'f', '-', false, "final"),
            (true, 'r', 'c', true, "final"),
            (true, 'r', 'r', true, "create"),
            (true, 'r', 'r', false, "unknown"),
            (true, 'r', '-', true, "unknown"),
            (false, 'r', '-', false, "create"),
        ] {
            let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "j"},
                "spec": {"ttlSecondsAfterFinished": ttl.then_some(0)}});
            let desired = Desired::new(job, &ObjectKey::new("edge", "app"));
            let terminal = |hash: &str, kind: &str| json!({APPLIED_HASH: hash, "conditions": [{"type": kind, "status": "True"}]});
            let status = |state| match state {
                'r' => Some(json!({APPLIED_HASH: desired.hash, "active": 1})),
                'c' => Some(terminal(&desired.hash, "Complete")),
                'f' => Some(terminal(&desired.hash, "Failed")),
                'o' => Some(terminal("other", "Complete")),
                _ => None,
            };
            let states = (status(reported), status(watched));
            let history = History {
                reported: states.0.as_ref(),
                applied: false,
                watched: states.1.as_ref(),
                gapless,
            };
            let actual = cleaned_up(&desired, &history)
                .map_or("create", |it| if is_final(&it) { "final" } else { "unknown" });
            assert_eq!(actual, expected, "{ttl} {reported} {watched} {gapless}");
        }
    }
}
