//! Reports on each Description why the hub cannot deliver to a cluster that relies on the hub to push.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ::deployer::outcome::{self, Problem, Progress};
use clock::MutexExt as _;
use distribution::sync::{self, PushBlocked};
use distribution::{Action, Plan, Target};
use fleet_api::apps::Description;
use fleet_api::{apps, clusters, finalizers, reasons};
use jiff::Timestamp;
use k8s_client::{ObjectKey, Outcome, Queue, QueueOptions};
use machinery::meta;
use serde_json::Value;

use crate::shared::Shared;

/// The delivery errors of clusters, and the queue that reports them.
pub(super) struct DeliveryErrors {
    shared: Arc<Shared>,
    /// The connection error of each member, by cluster namespace.
    errors: Mutex<BTreeMap<String, String>>,
    /// The Descriptions whose status may need an update.
    pub(super) queue: Queue<ObjectKey>,
}

impl DeliveryErrors {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        Self {
            shared: Arc::clone(shared),
            errors: Mutex::default(),
            queue: shared.context.queue(
                "push_status",
                QueueOptions {
                    base: Duration::from_millis(50),
                    max: Duration::from_secs(30),
                },
            ),
        }
    }

    /// Sets or clears the connection error of the member with this cluster namespace.
    pub(super) fn set(&self, namespace: &str, error: Option<String>) {
        let mut errors = self.errors.locked();
        let is_new = errors.get(namespace) != error.as_ref();
        match error {
            Some(error) => errors.insert(namespace.to_owned(), error),
            None => errors.remove(namespace),
        };
        drop(errors);
        if is_new {
            self.enqueue_namespace(namespace);
        }
    }

    /// Queues every Description in a namespace.
    pub(super) fn enqueue_namespace(&self, namespace: &str) {
        for key in self.shared.cache(&apps::DESCRIPTIONS).namespace_keys(namespace) {
            self.queue.add(key);
        }
    }

    pub(super) async fn reconcile(&self, key: ObjectKey) -> Outcome {
        let members = self
            .shared
            .cache(&clusters::MANAGED_CLUSTERS)
            .list_namespace(&key.namespace);
        let deployer = members.first().map(|cluster| sync::deployer_of(cluster));
        let error = self.errors.locked().get(&key.namespace).cloned();
        if deployer.is_none_or(|it| {
            [false, true]
                .iter()
                .all(|deleting| delivery_error(it, error.clone(), *deleting).is_none())
        }) {
            return Outcome::Done;
        }
        let Some(description) = self.shared.cache(&apps::DESCRIPTIONS).get_key(&key) else {
            return Outcome::Done;
        };
        let Some(message) =
            deployer.and_then(|deployer| delivery_error(deployer, error, meta::is_deleting(&description)))
        else {
            return Outcome::Done;
        };
        match self
            .shared
            .execute(plan(&description, message, self.shared.env.now()))
            .await
        {
            Ok(()) => Outcome::Done,
            Err(error) => self
                .shared
                .report_failure(&description, reasons::UNSUCCESSFULLY_DEPLOYED, &error),
        }
    }
}

/// Returns why a Description cannot be delivered or removed, if that is the case.
fn delivery_error(deployer: sync::Deployer, error: Option<String>, deleting: bool) -> Option<String> {
    match deployer {
        sync::Deployer::Agent => None,
        // The agent finalizes deleted Descriptions itself.
        sync::Deployer::Blocked(PushBlocked::Forbidden) if deleting => None,
        sync::Deployer::Blocked(blocked) => Some(blocked.to_string()),
        sync::Deployer::Hub => error.map(|error| {
            let suffix = if deleting {
                "; the applied objects remain in the cluster"
            } else {
                ""
            };
            format!(
                "the hub cannot push to the cluster: {error}{suffix}; until that is fixed, set spec.syncMode \
                 to Pull to let the agent apply"
            )
        }),
    }
}

/// Plans reporting the error on a Description. The plan is empty if it is already reported.
fn plan(description: &Value, message: String, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let deleting = meta::is_deleting(description);
    if deleting && !meta::has_finalizer(description, finalizers::APP) {
        return plan;
    }
    let problems = [Problem::NoDeployer(message.clone())];
    let (progress, reason) = if deleting {
        (
            Progress::Removing(&problems),
            reasons::FAILED_DELETING_DESCRIPTION,
        )
    } else {
        (Progress::Done(&problems), reasons::UNSUCCESSFULLY_DEPLOYED)
    };
    let manifests = Description::view(description)
        .status()
        .manifest_statuses()
        .as_slice()
        .to_vec();
    let status = outcome::status(description, progress, manifests, now);
    let Some(mut patch) = outcome::status_patch(description, status) else {
        return plan;
    };
    // Leave `manifestStatuses` to the deployer that observes the member.
    if let Some(status) = patch["status"].as_object_mut() {
        status.remove("manifestStatuses");
    }
    plan.push(Action::Patch {
        resource: apps::DESCRIPTIONS,
        target: Target::from_object(description),
        subresource: Some("status"),
        patch,
    });
    plan.push(Action::warning(description, reason, message));
    plan
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn explains_why_no_deployer_applies() {
        use sync::Deployer::{Agent, Blocked, Hub};
        for (deployer, error, deleting, expected) in [
            (Agent, Some("no token"), false, None),
            (Hub, None, false, None),
            (
                Hub,
                Some("no token"),
                false,
                Some("cannot push to the cluster: no token; until"),
            ),
            (Hub, Some("no token"), true, Some("remain in the cluster")),
            (Blocked(PushBlocked::Forbidden), None, false, Some("AppPusher")),
            (Blocked(PushBlocked::Forbidden), None, true, None),
            (
                Blocked(PushBlocked::NotReported),
                None,
                true,
                Some("has not yet reported"),
            ),
        ] {
            let message = delivery_error(deployer, error.map(str::to_owned), deleting);
            assert_eq!(
                message.is_some(),
                expected.is_some(),
                "{deployer:?} {error:?} {deleting}"
            );
            assert!(
                message.unwrap_or_default().contains(expected.unwrap_or_default()),
                "{deployer:?} {deleting}"
            );
        }
    }

    #[test]
    fn reports_once_and_keeps_manifest_statuses() {
        let now = Timestamp::UNIX_EPOCH;
        let applied = json!({
            "metadata": {"name": "app", "namespace": "ns", "generation": 1, "finalizers": [finalizers::APP]},
            "spec": {"deployer": "Generic"},
            "status": {"phase": "Success", "conditions": [], "manifestStatuses": [{"kind": "Namespace", "name": "shop",
                "apiVersion": "v1", "observedStatus": {}}]},
        });
        for (deleting, phase, reason) in [
            (false, "Failure", "UnSuccessfullyDeployed"),
            (true, "Uninstalling", "FailedDeletingDescription"),
        ] {
            let mut description = applied.clone();
            if deleting {
                description["metadata"]["deletionTimestamp"] = json!("x");
            }
            let first = plan(&description, "no token".to_owned(), now);
            let [
                Action::Patch { patch, .. },
                Action::Event {
                    reason: event_reason, ..
                },
            ] = &first.actions[..]
            else {
                panic!("{first:?}")
            };
            assert_eq!(event_reason, reason);
            machinery::patch::merge_patch(&mut description, patch);
            let status = &description["status"];
            assert_eq!(
                (&status["phase"], &status["reason"]),
                (&json!(phase), &json!("no token"))
            );
            assert_eq!(status["conditions"][0]["reason"], "NoWay");
            assert_eq!(status["manifestStatuses"], applied["status"]["manifestStatuses"]);
            assert_eq!(plan(&description, "no token".to_owned(), now), Plan::default());
        }
        let mut charts = applied;
        charts["spec"]["deployer"] = json!("Helm");
        assert!(plan(&charts, "no token".to_owned(), now).has_writes());
    }
}
