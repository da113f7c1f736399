//! Reads pods and their events from a member, through the hub's proxy and with the user's own permissions on the hub.

use std::time::Duration;

use fleet_api::apps::DESCRIPTIONS;
use fleet_api::feed::Feed;
use fleet_api::kubernetes::STATEFUL_SETS;
use fleet_api::labels::SUBSCRIPTION_UID;

use fleet_api::run::RUN_ID;
use fleet_client::{Error, Hub, member_client};
use k8s_client::{Client, ListOptions};
use machinery::selector::LabelSelector;
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::Value;

use crate::overview::{self, FailingPod, Probe};

const PODS: ApiResource = ApiResource::namespaced("", "v1", "pods", "Pod");
const EVENTS: ApiResource = ApiResource::namespaced("", "v1", "events", "Event");
/// How long one member may take.
const DEADLINE: Duration = Duration::from_secs(10);
/// The maximum number of pods of a workload, and events of a pod, that are read.
const MAX_OBJECTS: u32 = 500;

/// Returns the pod that explains why a feed is unavailable in a cluster, or the error from querying the cluster.
pub(super) async fn inspect(hub: &Hub, probe: &Probe) -> Result<Option<FailingPod>, String> {
    match tokio::time::timeout(DEADLINE, failing_pod(hub, probe)).await {
        Ok(outcome) => outcome.map_err(|error| Chain(&error).to_string()),
        Err(_) => Err(format!("no response within {}s", DEADLINE.as_secs())),
    }
}

/// Lists the first 500 pods or ReplicaSets that a workload selects.
///
/// # Errors
/// Returns an [`Error`] if the member cannot be read.
pub async fn selected_by(
    member: &Client,
    workload: &Value,
    resource: &ApiResource,
) -> Result<Vec<Value>, Error> {
    let Some(Ok(selector)) = workload["spec"].get("selector").map(LabelSelector::from_value) else {
        return Ok(Vec::new());
    };
    let options = ListOptions {
        limit: MAX_OBJECTS,
        ..ListOptions::labels(selector.to_string())
    };
    let listed = member
        .list(resource, Some(meta::namespace(workload)), &options)
        .await;
    Ok(listed
        .map_err(Error::hub(format!("cannot list {}", resource.plural)))?
        .items)
}

/// A selector may also match the pods of other workloads. A Deployment's ReplicaSets have its name and a hash.
fn is_controlled_by(pod: &Value, workload: &Feed) -> bool {
    meta::controller(pod).is_some_and(|owner| match (&*workload.kind, &*owner.kind) {
        ("Deployment", "ReplicaSet") => owner
            .name
            .rsplit_once('-')
            .is_some_and(|it| it.0 == workload.name),
        _ => owner.kind == workload.kind && owner.name == workload.name,
    })
}

pub(crate) async fn pods_of(
    member: &Client,
    resource: &ApiResource,
    workload: &Feed,
) -> Result<Vec<Value>, Error> {
    let object = member
        .get_opt(resource, Some(&workload.namespace), &workload.name)
        .await;
    match object.map_err(Error::hub(format!("cannot get {workload}")))? {
        Some(object) if *resource != PODS => {
            let mut pods = selected_by(member, &object, &PODS).await?;
            pods.retain(|pod| is_controlled_by(pod, workload));
            Ok(pods)
        }
        pod => Ok(Vec::from_iter(pod)),
    }
}

async fn descriptions_in(
    hub: &Hub,
    cluster_namespace: &str,
    subscription: &str,
) -> Result<Vec<Value>, Error> {
    let selector = ListOptions::labels(format!("{SUBSCRIPTION_UID}={subscription}"));
    let listed = hub
        .client
        .list(&DESCRIPTIONS, Some(cluster_namespace), &selector)
        .await;
    Ok(listed.map_err(Error::hub("cannot list its Descriptions"))?.items)
}

/// Returns the workloads that feeds of the Subscription with this UID have in one cluster.
pub(crate) async fn workloads_in(
    hub: &Hub,
    cluster_namespace: &str,
    subscription: &str,
    feeds: &[Feed],
) -> Result<Vec<(ApiResource, Feed)>, Error> {
    let mut descriptions = Vec::new();
    if feeds.iter().any(Feed::is_chart) {
        descriptions = descriptions_in(hub, cluster_namespace, subscription).await?;
    }
    Ok(feeds
        .iter()
        .flat_map(|it| overview::workloads(it, &descriptions))
        .collect())
}

async fn failing_pod(hub: &Hub, probe: &Probe) -> Result<Option<FailingPod>, Error> {
    let feeds = std::slice::from_ref(&probe.feed);
    let workloads = workloads_in(hub, &probe.cluster_namespace, &probe.subscription, feeds).await?;
    let member = member_client(hub, &probe.cluster_namespace, &probe.cluster_id).await?;
    let mut pods = Vec::new();
    for (resource, workload) in workloads {
        pods.extend(pods_of(&member, &resource, &workload).await?);
        // A chart may have many workloads: keep one pod, not all.
        pods = overview::failing_pod(pods).into_iter().collect();
    }
    let Some(pod) = pods.pop() else {
        return Ok(None);
    };
    // The Job of an earlier run stays until it is the turn of the next.
    if let Some(run) = meta::annotation(&pod, RUN_ID)
        && let Ok(all) = descriptions_in(hub, &probe.cluster_namespace, &probe.subscription).await
        && all.iter().all(|it| meta::annotation(it, RUN_ID) != Some(run))
    {
        return Ok(None);
    }
    let stateful_set = match meta::controller(&pod).filter(|it| it.kind == STATEFUL_SETS.kind) {
        Some(owner) => member
            .get(&STATEFUL_SETS, Some(meta::namespace(&pod)), &owner.name)
            .await
            .unwrap_or_default(),
        None => Value::Null,
    };
    let event_options = ListOptions {
        field_selector: format!("involvedObject.uid={}", meta::uid(&pod)),
        limit: MAX_OBJECTS,
        ..ListOptions::default()
    };
    // Events only add detail to the pod's status, so errors are ignored.
    let events = member
        .list(&EVENTS, Some(meta::namespace(&pod)), &event_options)
        .await;
    let events = events.map(|listed| listed.items).unwrap_or_default();
    Ok(Some(FailingPod {
        pod,
        events,
        stateful_set,
    }))
}

#[test]
fn a_workload_has_only_the_pods_that_it_controls() {
    use serde_json::json;
    for (kind, (owner_kind, owner), is_own) in [
        ("Deployment", ("ReplicaSet", "web-5d4f"), true),
        ("Deployment", ("ReplicaSet", "web-canary-5d4f"), false),
        ("Deployment", ("Job", "web-migrate"), false),
        ("StatefulSet", ("StatefulSet", "web"), true),
        ("StatefulSet", ("DaemonSet", "web"), false),
    ] {
        let workload =
            Feed::from_object(&json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": "web"}}));
        let reference = json!({"apiVersion": "apps/v1", "kind": owner_kind, "name": owner, "uid": "u", "controller": true});
        assert_eq!(
            is_controlled_by(&json!({"metadata": {"ownerReferences": [reference]}}), &workload),
            is_own,
            "{owner}"
        );
        assert!(!is_controlled_by(&json!({}), &workload));
    }
}
