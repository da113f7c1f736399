//! Reads the `observedStatus` of Jobs, for what must wait until they have completed.

use std::borrow::Cow;
use std::cell::LazyCell;

use fleet_api::apps::{Description, DescriptionPhase, ManifestStatus, ManifestStatusView};
use fleet_api::cause::Message;
use fleet_api::entry::Entry;
use fleet_api::run::{self, ACTIVE_DEADLINE, RESULT_UNKNOWN, RUN, RUN_ID, SKIPPED, When};
use jiff::{SignedDuration, Timestamp};
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use super::health;
use crate::feed::Feed;

/// Returns whether a Job has completed, or is skipped because an earlier run has.
pub fn has_run(status: &Value) -> bool {
    status[RUN] == SKIPPED || health::with_status(status, "Complete", "True").is_some()
}

/// A `failure` Job has no effect on the health of its application.
pub(super) fn is_failure_job(status: &Value) -> bool {
    status[RUN] == When::Failure.as_str()
}

/// Returns whether nothing needs to wait for a Job any longer.
pub fn is_done(status: &Value) -> bool {
    has_run(status) || is_failure_job(status) || health::with_status(status, "Suspended", "True").is_some()
}

/// Returns how a Job that [runs for each revision](fleet_api::run) has failed.
pub fn failure(status: &Value) -> Option<String> {
    status.get(RUN).filter(|_| !is_failure_job(status))?;
    health::job_failure(status).or_else(|| {
        (status[RESULT_UNKNOWN] == true).then(|| "was deleted before its result was seen".to_owned())
    })
}

/// Returns when such a Job has completed, or else when its `activeDeadlineSeconds` end, if it has any and has not failed.
pub(crate) fn end(status: &Value) -> Option<Timestamp> {
    let seconds = status[ACTIVE_DEADLINE]
        .as_i64()
        .filter(|_| failure(status).is_none() && !is_failure_job(status))?;
    let time = |field: &str| status[field].as_str()?.parse::<Timestamp>().ok();
    time("completionTime").or_else(|| {
        time("startTime")?
            .checked_add(SignedDuration::from_secs(seconds))
            .ok()
    })
}

/// Returns a Description in which the Jobs that report on another run have not started, or are skipped. A deployer reports
/// such a Job while it is paused, cannot replace it, or has not seen the new [`RUN_ID`].
pub(crate) fn of_current_run(description: &Value) -> Cow<'_, Value> {
    let mut current = Cow::Borrowed(description);
    let Some(id) = meta::annotation(description, RUN_ID) else {
        return current;
    };
    let entries = Description::view(description).status().manifest_statuses();
    let once = LazyCell::new(|| run_once_jobs(description));
    for (index, entry) in entries.iter().enumerate() {
        let status = entry.observed_status();
        if status[RUN_ID].as_str().is_some_and(|it| it != id)
            && !(has_run(status) && once.contains(&entry.feed()))
        {
            let when = status[RUN]
                .as_str()
                .and_then(When::from_name)
                .unwrap_or(When::Before);
            let state = if run::skips(description, when) {
                SKIPPED
            } else {
                when.as_str()
            };
            current.to_mut()["status"]["manifestStatuses"][index]["observedStatus"] = json!({RUN: state});
        }
    }
    current
}

/// Returns the Jobs for which any run counts. They are always inline.
fn run_once_jobs(description: &Value) -> Vec<Feed> {
    if !run::is_ordered(description) {
        return Vec::new();
    }
    let entries = Description::view(description).spec().raw().iter();
    let objects = entries.filter_map(|it| Entry::read(it).ok()?.into_visible());
    objects
        .filter(|it| run::Marks::of(it).is_once)
        .map(|it| Feed::from_object(&it))
        .collect()
}

/// Returns whether a cluster is past the `before` Jobs of a Description's current spec.
pub(crate) fn has_passed_before(description: &Value) -> bool {
    let description = of_current_run(description);
    let view = Description::view(&description);
    let failure = Message::of_description(&description);
    let has_passed = |job: ManifestStatusView<'_>| {
        let status = job.observed_status();
        // An older deployer does not say which run a status is of, and reports the last one if it cannot replace that.
        let is_applied = !failure.as_ref().is_some_and(|it| it.blames(&job.feed()));
        match status[RUN].as_str() {
            Some(when) if when == When::After.as_str() => true,
            Some(_) => is_applied && is_done(status),
            None => is_applied,
        }
    };
    let mut jobs = view
        .status()
        .manifest_statuses()
        .iter()
        .filter(|it| run::is_job(it.json()));
    let is_waiting =
        |it: &Value| it["reason"] == run::WAITING_FOR_JOB || it["reason"] == run::WAITING_FOR_STEP;
    let has_stopped = view.status().phase() == DescriptionPhase::Failure
        || run::is_ordered(&description) && view.status().conditions().iter().any(is_waiting);
    view.is_observed() && (view.is_success() || has_stopped && jobs.all(has_passed))
}

/// Returns whether a Description reports a Job, also of a chart, that is not [done](is_done).
pub(crate) fn any_unfinished(description: &Value) -> bool {
    let is_unfinished =
        |it: ManifestStatusView<'_>| fleet_api::run::is_job(it.json()) && !is_done(it.observed_status());
    let description = of_current_run(description);
    let mut entries = Description::view(&description)
        .status()
        .manifest_statuses()
        .iter();
    entries.any(|it| {
        is_unfinished(it)
            || items(&it.observed_status()["workloads"])
                .map(ManifestStatus::view)
                .any(is_unfinished)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_counts_only_with_the_status_of_its_own_run() {
        let job = |when: &str, id: Option<&str>, result: &str| json!({RUN: when, RUN_ID: id, "conditions": [{"type": result, "status": "True"}]});
        let (own, other, refused) = (Some("2.2"), Some("1.1"), "Job shop/migrate: is invalid");
        // The Description's ID and reason, the Job's status; then whether it has failed, is unfinished, and is passed.
        for (id, reason, status, expected) in [
            ("2.2", "", job("before", own, "Complete"), [false, false, true]),
            ("2.2", "", job("before", own, "Failed"), [true, true, false]),
            ("2.2", "", job("after", own, "Failed"), [true, true, true]),
            ("2.2", "", job("before", other, "Complete"), [false, true, false]),
            ("2.2", "", job("before", other, "Failed"), [false, true, false]),
            (
                "2.2",
                "",
                json!({RUN: SKIPPED, RUN_ID: "1.rollback"}),
                [false, true, false],
            ),
            (
                "3.rollback",
                "",
                job("before", own, "Failed"),
                [false, false, true],
            ),
            ("2.2", "", job("before", None, "Complete"), [false, false, true]),
            (
                "2.2",
                refused,
                job("before", None, "Complete"),
                [false, false, false],
            ),
            ("2.2", refused, Value::Null, [false, true, false]),
        ] {
            let entry = json!({"apiVersion": "batch/v1", "kind": "Job", "namespace": "shop", "name": "migrate", "observedStatus": status});
            let description = json!({"metadata": {"generation": 2, "annotations": {RUN_ID: id}},
                "status": {"observedGeneration": 2, "phase": "Failure", "reason": reason, "manifestStatuses": [entry]}});
            let has_failed = crate::rows::DescriptionRow::new(&description)
                .state
                .notices
                .has_failed_step;
            let actual = [
                has_failed,
                any_unfinished(&description),
                has_passed_before(&description),
            ];
            assert_eq!(actual, expected, "{description}");
            let next = json!({"metadata": {"generation": 3}, "status": description["status"]});
            assert!(
                !crate::rows::DescriptionRow::new(&next)
                    .state
                    .notices
                    .has_failed_step,
                "{next}"
            );
        }
    }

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
