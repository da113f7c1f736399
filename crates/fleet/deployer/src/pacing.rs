//! Decides which status reports may wait for the next one. Pure.

use fleet_api::apps::{Description, DescriptionStatus, ManifestStatus};
use fleet_api::outline::covers_workload;
use machinery::json::entries;
use machinery::workload::Counts;
use serde_json::Value;

/// Returns whether a new `status` only reports the progress of workloads, and one of them is still on its way. The report
/// that completes the last workload never waits.
pub(crate) fn is_interim(description: &Value, status: &Value) -> bool {
    let old = Description::view(description).status();
    let (before, after) = (
        old.manifest_statuses().as_slice(),
        DescriptionStatus::view(status).manifest_statuses().as_slice(),
    );
    let is_progress = |(before, after): (&Value, &Value)| {
        let feed = ManifestStatus::view(after).feed();
        before == after || covers_workload(&feed) && feed.is_same_as_json(before)
    };
    let is_empty = |it: &Value| it.is_null() || it == "";
    let is_kept = |(field, value): (&String, &Value)| {
        field == "manifestStatuses"
            || old.json()[field] == *value
            || is_empty(value) && is_empty(&old.json()[field])
    };
    entries(status).all(is_kept)
        && before.len() == after.len()
        && before.iter().zip(after).all(is_progress)
        && after.iter().any(is_on_its_way)
}

fn is_on_its_way(entry: &Value) -> bool {
    let entry = ManifestStatus::view(entry);
    let (feed, status) = (entry.feed(), entry.observed_status());
    let counts = if feed.kind == "DaemonSet" {
        Counts::from_daemon_set_status(status)
    } else {
        Counts::from_status(status)
    };
    let counts = counts.or_zero();
    covers_workload(&feed)
        && (counts.observed_generation < entry.generation().unwrap_or(1)
            || counts.available < counts.total
            || counts.unavailable > 0)
}

#[test]
fn only_the_progress_of_unfinished_workloads_waits() {
    use serde_json::json;
    let status = |phase: &str, available: [i64; 2], job: i64| {
        let web = |name: &str, available: i64| {
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": name,
            "observedStatus": {"observedGeneration": 1, "replicas": 2, "availableReplicas": available}})
        };
        let job = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "j", "observedStatus": {"succeeded": job}});
        json!({"phase": phase, "reason": "", "manifestStatuses": [web("a", available[0]), web("b", available[1]), job]})
    };
    let description = json!({"status": status("Success", [0, 0], 0)});
    for (new, expected) in [
        (status("Success", [1, 0], 0), true),
        (status("Success", [2, 1], 0), true),
        (status("Success", [2, 2], 0), false),
        (status("Failure", [1, 0], 0), false),
        (status("Success", [1, 0], 1), false),
    ] {
        assert_eq!(is_interim(&description, &new), expected, "{new}");
    }
}
