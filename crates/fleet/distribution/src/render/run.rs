//! Decides when a cluster runs the [Jobs of a revision](fleet_api::run) again.

use fleet_api::annotations::SYNC;
use fleet_api::apps::Description;
use fleet_api::clusters::ManagedCluster;
use fleet_api::run::{self, ROLLBACK, RUN, RUN_ID};
use machinery::meta;
use serde_json::Value;

use crate::render::pack::Item;
use crate::sync;

/// The revision that a Base is rendered from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Revision {
    /// Without a history there is none, and each change of the Description counts as a revision.
    pub number: Option<u64>,
    /// Whether `rollout undo` has made it.
    pub is_restored: bool,
    /// Whether a Rollout is taking its clusters back to it.
    pub is_rolling_back: bool,
}

/// Returns whether any of a cluster's objects is such a Job.
///
/// # Errors
/// Why the Jobs would not run as they ask.
pub(super) fn check(items: &[Item<'_>], has_charts: bool, cluster: Option<&Value>) -> Result<bool, String> {
    let mut job = None;
    for Item { object, .. } in items {
        let when = object
            .run
            .as_ref()
            .map_err(|problem| format!("{}: {problem}", object.feed))?;
        job = job.or(when.map(|_| &object.feed));
    }
    let Some(job) = job else {
        return Ok(false);
    };
    let is_supported = |it: &Value| {
        sync::deployer_of(it) == sync::Deployer::Hub || ManagedCluster::view(it).has_feature(run::FEATURE)
    };
    if has_charts {
        Err(format!(
            "{job}: annotation {RUN} does not order HelmCharts; use a hook of the chart, or a Subscription that depends on another"
        ))
    } else if cluster.is_some_and(is_supported) {
        Ok(true)
    } else {
        Err(format!(
            "{job}: the cluster's agent does not support the annotation {RUN}; upgrade it"
        ))
    }
}

/// Returns the [`RUN_ID`] of a Description that is created, or whose `current` spec is replaced.
pub(super) fn next_id(current: Option<&Value>, revision: Revision) -> String {
    let generation = current.map_or(0, meta::generation) + 1;
    let id = current.and_then(|it| meta::annotation(it, RUN_ID));
    let before = id.and_then(|it| it.split('.').next()?.parse::<u64>().ok());
    let (number, is_same) = (
        revision.number.unwrap_or(0),
        revision.number.is_some() && before == revision.number,
    );
    let is_earlier = revision.number.is_some() && revision.number < before;
    // A cluster that gets the application for the first time has nothing to roll back.
    let is_rollback =
        current.is_some() && (revision.is_rolling_back || is_earlier || revision.is_restored && !is_same);
    match id {
        _ if is_rollback => format!("{number}.{ROLLBACK}"),
        Some(id) if is_same => id.to_owned(),
        Some(_) | None => format!("{number}.{generation}"),
    }
}

/// Returns a new [`RUN_ID`] if the Subscription asks for a sync, and one of the Jobs has not succeeded.
pub(super) fn retry_id(subscription: &Value, description: &Value) -> Option<String> {
    let request =
        meta::annotation(subscription, SYNC).filter(|it| Some(*it) != meta::annotation(description, SYNC))?;
    let (revision, _) = meta::annotation(description, RUN_ID)?.split_once('.')?;
    let mut statuses = Description::view(description).status().manifest_statuses().iter();
    let has_failed = statuses.any(|it| crate::status::jobs::failure(it.observed_status()).is_some());
    (has_failed && !run::is_rollback(description))
        .then(|| format!("{revision}.{:x}", clock::fnv1a(request.bytes())))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_new_revision_that_is_no_rollback_runs_again() {
        // `r` is restored by an undo, and `b` is being rolled back to.
        for (current, number, flag, expected) in [
            (None, Some(1), ' ', "1.1"),
            (None, Some(3), 'r', "3.1"),
            (None, Some(1), 'b', "1.1"),
            (Some(""), Some(2), ' ', "2.8"),
            (Some(""), Some(1), 'b', "1.rollback"),
            (Some("1.1"), Some(1), ' ', "1.1"),
            (Some("1.1"), Some(1), 'b', "1.rollback"),
            (Some("1.1"), Some(2), ' ', "2.8"),
            (Some("2.5"), Some(1), ' ', "1.rollback"),
            (Some("2.5"), Some(3), 'r', "3.rollback"),
            (Some("3.1"), Some(3), 'r', "3.1"),
            (Some("1.rollback"), Some(1), ' ', "1.rollback"),
            (Some("1.rollback"), Some(2), ' ', "2.8"),
            (Some("0.7"), None, ' ', "0.8"),
        ] {
            let description =
                current.map(|id| json!({"metadata": {"generation": 7, "annotations": {RUN_ID: id}}}));
            let revision = Revision {
                number,
                is_restored: flag == 'r',
                is_rolling_back: flag == 'b',
            };
            assert_eq!(
                next_id(description.as_ref(), revision),
                expected,
                "{current:?} {revision:?}"
            );
        }
    }
}
