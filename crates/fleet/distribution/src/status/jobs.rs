//! Reads the `observedStatus` of Jobs, for what must wait until they have completed.

use fleet_api::apps::{Description, ManifestStatus, ManifestStatusView};
use fleet_api::run::{ACTIVE_DEADLINE, RESULT_UNKNOWN, RUN, SKIPPED};
use jiff::{SignedDuration, Timestamp};
use machinery::json::items;
use serde_json::Value;

use super::health;

/// Returns whether nothing needs to wait for a Job any longer.
pub fn is_done(status: &Value) -> bool {
    let is_true = |kind| health::with_status(status, kind, "True").is_some();
    status[RUN] == SKIPPED || is_true("Complete") || is_true("Suspended")
}

/// Returns how a Job that [runs for each revision](fleet_api::run) has failed.
pub fn failure(status: &Value) -> Option<String> {
    status.get(RUN)?;
    health::job_failure(status).or_else(|| {
        (status[RESULT_UNKNOWN] == true).then(|| "was deleted before its result was seen".to_owned())
    })
}

/// Returns when such a Job has completed, or else when its `activeDeadlineSeconds` end, if it has any and has not failed.
pub(crate) fn end(status: &Value) -> Option<Timestamp> {
    let seconds = status[ACTIVE_DEADLINE]
        .as_i64()
        .filter(|_| failure(status).is_none())?;
    let time = |field: &str| status[field].as_str()?.parse::<Timestamp>().ok();
    time("completionTime").or_else(|| {
        time("startTime")?
            .checked_add(SignedDuration::from_secs(seconds))
            .ok()
    })
}

/// Returns whether a Description reports a Job, also of a chart, that is not [done](is_done).
pub(crate) fn any_unfinished(description: &Value) -> bool {
    let is_unfinished =
        |it: ManifestStatusView<'_>| fleet_api::run::is_job(it.json()) && !is_done(it.observed_status());
    let mut entries = Description::view(description).status().manifest_statuses().iter();
    entries.any(|it| {
        is_unfinished(it)
            || items(&it.observed_status()["workloads"])
                .map(ManifestStatus::view)
                .any(is_unfinished)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_job_ends_when_it_completes_or_at_its_deadline() {
        let failed = json!([{"type": "Failed", "status": "True"}]);
        for (more, expected) in [
            (json!({}), Some("2027-01-01T01:00:00Z")),
            (
                json!({"completionTime": "2027-01-01T00:20:00Z"}),
                Some("2027-01-01T00:20:00Z"),
            ),
            (json!({"conditions": failed}), None),
            (json!({ACTIVE_DEADLINE: null}), None),
            (json!({ACTIVE_DEADLINE: i64::MAX}), None),
        ] {
            let mut status =
                json!({RUN: "before", ACTIVE_DEADLINE: 3600, "startTime": "2027-01-01T00:00:00Z"});
            machinery::patch::merge_patch(&mut status, &more);
            assert_eq!(
                end(&status).map(|it| it.to_string()).as_deref(),
                expected,
                "{more}"
            );
        }
    }
}
