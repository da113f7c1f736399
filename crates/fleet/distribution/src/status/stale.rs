//! Withdraws a Subscription's claim to be applied and available until the controllers have reconciled it again.

use fleet_api::kstatus::Health;
use fleet_api::reasons::{APPLIED, AVAILABLE, STALE};
use jiff::Timestamp;
use machinery::{conditions, meta};
use serde_json::{Value, json};

use super::causes;

/// Returns the status patch that turns `Applied` and `Available` from `True` to `Unknown`, if either is `True`.
pub fn mark_stale(subscription: &Value, message: &str, now: Timestamp) -> Option<Value> {
    let status = fleet_api::apps::Subscription::view(subscription).status();
    let mut all = Vec::from_iter(status.conditions().iter().cloned());
    let mut cause = None;
    for condition in &mut all {
        if let Some(kind @ (APPLIED | AVAILABLE)) = condition["type"].as_str()
            && condition["status"] == "True"
        {
            let unknown = causes::condition(kind, "Unknown", STALE, message, now);
            machinery::patch::merge_patch(condition, &unknown);
            cause = Some(unknown);
        }
    }
    let cause = cause?;
    // `Stalled` and `Reconciling` have a more specific cause.
    if conditions::condition(subscription, fleet_api::reasons::READY).is_some_and(|it| it["status"] == "True")
    {
        let generation = status.observed_generation().unwrap_or_default();
        Health::Reconciling.set(&mut all, &cause, generation, now);
    }
    Some(
        json!({"metadata": {"resourceVersion": meta::resource_version(subscription)}, "status": {"conditions": all}}),
    )
}
