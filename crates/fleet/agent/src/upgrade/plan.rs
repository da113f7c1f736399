//! The decisions of an upgrade. Pure.

use std::time::Duration;

use fleet_api::install::{CONTAINER, UPGRADE, agent_image};
use fleet_api::names::SYSTEM_NAMESPACE;
use jiff::{SignedDuration, Timestamp};
use machinery::conditions::condition;
use machinery::json::{items, strings, text};
use machinery::meta;
use machinery::patch::merge_patch;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// How long one process of the new agent must have renewed the Lease. It may crash only once it leads.
const PROBATION: SignedDuration = SignedDuration::from_secs(10);

/// The content of [`UPGRADE`]. The releases on both sides of an upgrade read it.
#[derive(Serialize, Deserialize)]
pub(super) struct Change {
    from: String,
    to: String,
    deadline: Timestamp,
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<String>,
}

impl Change {
    fn of(deployment: &Value) -> Option<Self> {
        serde_json::from_str(meta::annotation(deployment, UPGRADE)?).ok()
    }

    pub(super) fn is_pending(deployment: &Value) -> bool {
        Self::of(deployment).is_some_and(|it| it.failure.is_none())
    }
}

fn own(containers: &Value) -> &Value {
    items(containers)
        .find(|it| it["name"] == CONTAINER)
        .unwrap_or(&Value::Null)
}

fn patch_container(workload: &mut Value, patch: &Value) {
    let all = workload["spec"]["template"]["spec"]["containers"].as_array_mut();
    all.into_iter()
        .flatten()
        .filter(|it| it["name"] == CONTAINER)
        .for_each(|it| merge_patch(it, patch));
}

fn arguments(deployment: &Value) -> impl Iterator<Item = &str> {
    strings(&own(&deployment["spec"]["template"]["spec"]["containers"])["args"])
}

pub(super) fn lease_namespace(deployment: &Value) -> &str {
    let words = arguments(deployment).flat_map(|it| it.split('='));
    words
        .skip_while(|it| *it != "--leader-elect-resource-namespace")
        .nth(1)
        .unwrap_or(SYSTEM_NAMESPACE)
}

/// Its pod is the agent's, with the same labels, so proxies, pull secrets and NetworkPolicies apply alike.
pub(super) fn check_job(deployment: &Value, image: &str, timeout: Duration) -> Value {
    let mut job = json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"generateName": "agent-check-"},
        "spec": {"backoffLimit": 0, "activeDeadlineSeconds": 2 * timeout.as_secs(), "ttlSecondsAfterFinished": 60, "template": deployment["spec"]["template"]},
    });
    merge_patch(
        &mut job["spec"]["template"]["spec"],
        &json!({"restartPolicy": "Never", "topologySpreadConstraints": null, "affinity": {"podAntiAffinity": null}}),
    );
    let container = json!({
        "image": image, "args": Value::from_iter(arguments(deployment).chain(["--check"])), "terminationMessagePolicy": "FallbackToLogsOnError",
        "startupProbe": null, "livenessProbe": null, "readinessProbe": null, "ports": null,
    });
    patch_container(&mut job, &container);
    job
}

#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    Passed,
    Pending(String),
    Failed(String),
}

/// It reads the container, because a sidecar keeps the Job running.
pub(super) fn verdict(pods: &[Value]) -> Verdict {
    let Some(pod) = pods.first() else {
        return Verdict::Pending("its Job has no pod".to_owned());
    };
    let ended = &own(&pod["status"]["containerStatuses"])["state"]["terminated"];
    if ended["exitCode"] == 0 {
        Verdict::Passed
    } else if ended.is_object() {
        Verdict::Failed(cause(pod))
    } else {
        Verdict::Pending(cause(pod))
    }
}

fn cause(pod: &Value) -> String {
    let status = own(&pod["status"]["containerStatuses"]);
    let unscheduled = condition(pod, "PodScheduled").filter(|it| it["status"] == "False");
    let states = [
        &status["state"]["terminated"],
        &status["lastState"]["terminated"],
        &status["state"]["waiting"],
    ];
    let Some(state) = states.into_iter().find(|it| it.is_object()).or(unscheduled) else {
        return if status.is_null() {
            "its node has not started it"
        } else {
            "it runs, and has not connected"
        }
        .to_owned();
    };
    match (
        text(&state["message"])
            .lines()
            .rfind(|it| it.starts_with("error: ")),
        state["exitCode"].as_i64(),
    ) {
        (Some(line), _) => line.replacen("error: ", "", 1),
        (None, code) => {
            let reason = code.map_or_else(
                || text(&state["reason"]).to_owned(),
                |it| format!("exit code {it} ({})", text(&state["reason"])),
            );
            format!("{reason} {}", text(&state["message"])).trim().to_owned()
        }
    }
}

/// Returns the Deployment with the new image.
pub(super) fn start(mut deployment: Value, image: &str, deadline: Timestamp) -> Value {
    if let Some(from) = agent_image(&deployment).map(str::to_owned) {
        let change = Change {
            from,
            to: image.to_owned(),
            deadline,
            failure: None,
        };
        meta::set_annotation(&mut deployment, UPGRADE, &json!(change).to_string());
        patch_container(&mut deployment, &json!({"image": image}));
    }
    deployment
}

fn leads(pod: &Value, lease: &Value) -> bool {
    let time = |it: &Value| text(it).parse::<Timestamp>().ok();
    let (lease, started) = (
        &lease["spec"],
        time(&own(&pod["status"]["containerStatuses"])["state"]["running"]["startedAt"]),
    );
    text(&lease["holderIdentity"]).ends_with(meta::uid(pod))
        && [started, time(&lease["acquireTime"])].iter().all(|since| {
            since
                .zip(time(&lease["renewTime"]))
                .is_some_and(|(since, last)| last.duration_since(since) >= PROBATION)
        })
}

/// Returns the Deployment with its pending change confirmed or reverted, once that is decided.
pub(super) fn finish(deployment: &Value, pods: &[Value], leases: &[Value], now: Timestamp) -> Option<Value> {
    let (mut change, mut finished, status) =
        (Change::of(deployment)?, deployment.clone(), &deployment["status"]);
    let pods = pods
        .iter()
        .filter(|it| !meta::is_deleting(it) && meta::label(it, "job-name").is_none());
    // Only then are all its pods new. Their images prove nothing, because a webhook may rewrite them.
    let is_rolled_out = status["observedGeneration"] == deployment["metadata"]["generation"]
        && status["replicas"] == status["updatedReplicas"];
    if agent_image(deployment) != Some(&change.to)
        || is_rolled_out && pods.clone().any(|pod| leases.iter().any(|it| leads(pod, it)))
    {
        meta::ensure_annotations(&mut finished).remove(UPGRADE);
        return Some(finished);
    }
    let newest = pods
        .filter(|it| own(&it["spec"]["containers"])["image"] != change.from)
        .max_by_key(|it| meta::creation_timestamp(it));
    change.failure = Some(newest.map_or_else(|| "the Deployment has created no pod".to_owned(), cause));
    patch_container(&mut finished, &json!({"image": change.from}));
    meta::set_annotation(&mut finished, UPGRADE, &json!(change).to_string());
    (now >= change.deadline).then_some(finished)
}

/// Returns how the change to `image` has ended.
pub(super) fn outcome(deployment: &Value, image: &str) -> Result<(), String> {
    match Change::of(deployment).and_then(|it| it.failure) {
        Some(cause) => Err(format!(
            "the new agent did not take over, and was rolled back: {cause}"
        )),
        None if agent_image(deployment) == Some(image) => Ok(()),
        None => Err("something else has changed the agent's Deployment; set the image there".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn deployment() -> Value {
        let containers = json!([{"name": "mesh", "image": "mesh"}, {"name": CONTAINER, "image": "old", "args": ["agent", "--metered"]}]);
        json!({"metadata": {"generation": 2}, "spec": {"template": {"spec": {"containers": containers}}},
            "status": {"observedGeneration": 2, "replicas": 1, "updatedReplicas": 1}})
    }

    fn pod(state: &Value) -> Value {
        json!({"metadata": {"uid": "new"}, "status": {"containerStatuses": [{"name": CONTAINER, "state": state}]}})
    }

    #[test]
    fn a_change_stays_only_if_a_new_pod_leads() {
        let running = |since| json!({"running": {"startedAt": at(since)}});
        let crashed = json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}});
        for (state, holder, status, failure) in [
            (running(0), "new", json!({}), None),
            (running(0), "old", json!({}), Some("has not connected")),
            (running(55), "new", json!({}), Some("has not connected")),
            (
                running(0),
                "new",
                json!({"replicas": 2}),
                Some("has not connected"),
            ),
            (
                running(0),
                "new",
                json!({"observedGeneration": 1}),
                Some("has not connected"),
            ),
            (crashed, "new", json!({}), Some("exit code 137 (OOMKilled)")),
        ] {
            let mut started = start(deployment(), "new", at(100));
            merge_patch(&mut started["status"], &status);
            let leases = [
                json!({"spec": {"holderIdentity": format!("host_{holder}"), "acquireTime": at(5), "renewTime": at(60)}}),
            ];
            let [early, late] = [99, 100].map(|it| finish(&started, &[pod(&state)], &leases, at(it)));
            let (late, case) = (late.unwrap(), format!("{state} {holder} {status}"));
            assert_eq!(early.is_some(), failure.is_none(), "{case}");
            assert!(Change::is_pending(&started) && !Change::is_pending(&late));
            assert_eq!(late["spec"] == deployment()["spec"], failure.is_some(), "{case}");
            assert_eq!(
                outcome(&late, "new")
                    .err()
                    .map(|it| it.ends_with(failure.unwrap())),
                failure.map(|_| true),
                "{case}"
            );
        }
    }

    #[test]
    fn an_image_that_another_has_set_stays() {
        let mut edited = start(deployment(), "new", at(0));
        patch_container(&mut edited, &json!({"image": "other"}));
        let finished = finish(&edited, &[], &[], at(1)).unwrap();
        assert_eq!(agent_image(&finished), Some("other"));
        assert!(outcome(&finished, "new").is_err());
    }

    #[test]
    fn a_check_fails_with_its_cause() {
        let exit = |code: u8, message: &str| json!({"terminated": {"exitCode": code, "reason": "Error", "message": message}});
        for (state, expected) in [
            (exit(0, ""), Verdict::Passed),
            (
                exit(2, "error: unexpected argument '--metered' found\n\nUsage:"),
                Verdict::Failed("unexpected argument '--metered' found".into()),
            ),
            (
                json!({"waiting": {"reason": "ErrImagePull", "message": "not found"}}),
                Verdict::Pending("ErrImagePull not found".into()),
            ),
        ] {
            assert_eq!(verdict(&[pod(&state)]), expected);
        }
    }
}
