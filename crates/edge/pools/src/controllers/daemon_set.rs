//! Runs [`pools_plan::daemon_set`] and its image preheat.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use edge_api::Rule;
use edge_api::builtin::{CONTROLLER_REVISIONS, DAEMON_SETS, JOBS, PODS};
use edge_api::keys::PREHEAT_LABEL;
use k8s_client::controller::{Action, Plan};
use k8s_client::{Cache, CacheOptions, ObjectKey};
use machinery::selector::LabelSelector;
use machinery::{ApiResource, meta};
use pools_plan::daemon_set::{self, preheat};
use pools_plan::{node, project};
use serde_json::Value;

use super::watches::{OwnerWatches, RequeueFilter, owners_on_readiness_change};
use super::{ControllerHost, ControllerRegistration};

pub(super) const UPDATER: ControllerRegistration = ControllerRegistration {
    alias: "daemonpodupdater",
    name: "daemon-pod-updater-controller",
    rules: &[
        Rule::new("apps", &["daemonsets", "controllerrevisions"], &["list", "watch"]),
        Rule::new("", &["nodes"], &["list", "watch"]),
        Rule::new("", &["pods"], &["list", "watch", "delete"]),
        Rule::new("", &["pods/status"], &["patch"]),
    ],
    run: |host| Box::pin(run_updater(host)),
};

pub(super) const PREHEAT: ControllerRegistration = ControllerRegistration {
    alias: "imagepreheat",
    name: "image-preheat-controller",
    rules: &[
        Rule::new("apps", &["daemonsets", "controllerrevisions"], &["list", "watch"]),
        Rule::new("", &["pods"], &["list", "watch"]),
        Rule::new("", &["pods/status"], &["patch"]),
        Rule::new("batch", &["jobs"], &["list", "watch", "create", "delete"]),
    ],
    run: |host| Box::pin(pull_images(host)),
};

/// Returns a key's DaemonSet if it requests an upgrade strategy, and otherwise stops its watches.
fn managed_daemon_set(sets: &Cache, key: &ObjectKey, watches: &OwnerWatches) -> Option<Arc<Value>> {
    let set = sets.get_key(key).filter(|set| daemon_set::is_managed(set));
    if set.is_none() {
        watches.stop(key);
    }
    set
}

fn label_watch(
    resource: ApiResource,
    selector: &str,
    project: fn(Value) -> Value,
) -> (ApiResource, CacheOptions, RequeueFilter) {
    (
        resource,
        CacheOptions {
            project,
            ..CacheOptions::labels(selector)
        },
        |_, _| true,
    )
}

/// The watches of a DaemonSet's revisions and pods. Its selector is immutable.
fn revision_and_pod_watches(set: &Value) -> Option<[(ApiResource, CacheOptions, RequeueFilter); 2]> {
    let selector = LabelSelector::from_value(&set["spec"]["selector"])
        .ok()?
        .to_string();
    Some([
        label_watch(CONTROLLER_REVISIONS, &selector, daemon_set::project_revision),
        label_watch(PODS, &selector, daemon_set::project_pod),
    ])
}

async fn run_updater(host: ControllerHost) {
    let (sets, nodes) = (
        host.projected_informer(DAEMON_SETS, daemon_set::project_set),
        host.nodes(),
    );
    let controller = host.controller().reconciles(&sets);
    let watches = OwnerWatches::new(&host.context, controller.handle());
    // For each DaemonSet, the UIDs of pods that were deleted but are still in the informer cache.
    let deleted_pods: Mutex<BTreeMap<ObjectKey, BTreeSet<String>>> = Mutex::default();
    let deleted_pods = || deleted_pods.locked();
    let plan = |key: &ObjectKey| {
        let mut uids = deleted_pods().remove(key).unwrap_or_default();
        let set = managed_daemon_set(&sets, key, &watches)?;
        let [revisions, pods] = watches.informers_for(&set, revision_and_pod_watches(&set)?)?;
        let pods = pods.list();
        uids.retain(|uid| pods.iter().any(|pod| meta::uid(pod) == uid));
        let plan = daemon_set::plan(&daemon_set::Snapshot {
            set: &set,
            revisions: &revisions.list(),
            pods: &pods,
            deleted_uids: &uids,
            is_node_ready: &|name| nodes.get(None, name).is_some_and(|it| node::is_ready(&it)),
            now: host.context.env().now(),
        });
        for action in &plan.actions {
            if let Action::Delete { target, .. } = action {
                uids.insert(target.uid.clone());
            }
        }
        deleted_pods().insert(key.clone(), uids);
        Some(plan)
    };
    controller
        .watches_changes(&nodes, |change| {
            owners_on_readiness_change(change, &sets, daemon_set::is_managed)
        })
        .on_error(|key, error| {
            // Not all of the plan's deletions have happened.
            deleted_pods().remove(key);
            if let Some(set) = sets.get_key(key) {
                host.context.record_error(&set, "FailedUpgrade", error);
            }
        })
        .run(|key| std::future::ready(Ok::<Plan, _>(plan(&key).unwrap_or_default())))
        .await;
}

async fn pull_images(host: ControllerHost) {
    let sets = host.projected_informer(DAEMON_SETS, daemon_set::project_set);
    let controller = host.controller().reconciles(&sets);
    let watches = OwnerWatches::new(&host.context, controller.handle());
    let plan = |key: &ObjectKey| {
        let set = managed_daemon_set(&sets, key, &watches)?;
        let [revisions, pods] = revision_and_pod_watches(&set)?;
        let job_selector = format!("{PREHEAT_LABEL}={}", meta::uid(&set));
        let desired = [
            revisions,
            pods,
            label_watch(JOBS, &job_selector, project::strip_managed_fields),
            label_watch(PODS, &job_selector, project::strip_managed_fields),
        ];
        let [revisions, pods, jobs, job_pods] = watches
            .informers_for(&set, desired)?
            .map(|informer| informer.list());
        Some(preheat::plan(&preheat::Snapshot {
            set: &set,
            revisions: &revisions,
            pods: &pods,
            jobs: &jobs,
            job_pods: &job_pods,
            now: host.context.env().now(),
        }))
    };
    controller
        .on_error(|key, error| {
            if let Some(set) = sets.get_key(key) {
                host.context.record_error(&set, "FailedPreheat", error);
            }
        })
        .run(|key| std::future::ready(Ok::<Plan, _>(plan(&key).unwrap_or_default())))
        .await;
}
