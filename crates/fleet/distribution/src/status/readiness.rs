//! Summarizes a Subscription's conditions for kstatus.

use fleet_api::kstatus::Health;
use fleet_api::reasons::{
    APPLIED, AVAILABLE, CAPACITY_RESERVED, INVALID_DEPENDENCIES, PRUNING, SCHEDULED_CONDITION,
};
use machinery::meta;
use serde_json::{Value, json};

use super::{View, status_patch};
use crate::action::Action;

/// Adds the summary to `conditions`, and returns the generation that it is about.
pub(super) fn set(view: &View<'_>, conditions: &mut Vec<Value>, has_failed: bool) -> i64 {
    let find = |kind: &str, status: &str| {
        conditions
            .iter()
            .find(|it| it["type"] == kind && it["status"] == status)
            .cloned()
    };
    let mut generation = view
        .generation
        .unwrap_or_else(|| meta::generation(view.subscription));
    let (health, cause) = if let Some(cause) = find(SCHEDULED_CONDITION, "False") {
        generation = cause["observedGeneration"].as_i64().unwrap_or(generation);
        let is_waiting = cause["reason"] == CAPACITY_RESERVED;
        (
            if is_waiting {
                Health::Reconciling
            } else {
                Health::Stalled
            },
            cause,
        )
    } else if let Some(cause) = find(INVALID_DEPENDENCIES, "True") {
        (Health::Reconciling, cause)
    } else if let Some(cause) = find(AVAILABLE, "False").or_else(|| find(APPLIED, "False")) {
        (
            if has_failed {
                Health::Stalled
            } else {
                Health::Reconciling
            },
            cause,
        )
    } else if let Some(cause) = find(PRUNING, "True") {
        (Health::Reconciling, cause)
    } else if let Some(cause) = find(AVAILABLE, "True") {
        (Health::Ready, cause)
    } else {
        return generation;
    };
    health.set(conditions, &cause, generation, view.now);
    generation
}

/// Returns the write that reports why a Subscription has never been scheduled.
pub(super) fn unscheduled(view: &View<'_>) -> Option<Action> {
    let current = view.subscription["status"]["conditions"].as_array()?;
    let mut conditions = current.clone();
    let generation = set(view, &mut conditions, false);
    (conditions != *current).then(|| {
        status_patch(
            view.subscription,
            &json!({"conditions": conditions, "observedGeneration": generation}),
        )
    })
}
