//! Diagnoses the pods of an unavailable feed: picks the members to query and interprets their responses.

use std::collections::BTreeMap;

use fleet_api::apps::Subscription;
use fleet_api::clusters::ManagedCluster;
use fleet_api::feed::Feed;
use machinery::json::items;
use machinery::{ApiResource, meta};
use serde_json::Value;

use super::clusters::has_lost_tunnel;
use super::model::PodCause;
use super::{Members, Snapshot, bound_clusters, condition, text};

/// The maximum number of clusters that are probed for one feed.
const CLUSTERS_PER_FEED: usize = 3;
/// The maximum number of probes for one report.
const MAX_PROBES: usize = 60;
/// The length, in characters, at which a message from a member is truncated.
const MAX_MESSAGE: usize = 400;
/// Reasons that every pod reports while it starts.
const STARTING_REASONS: [&str; 4] = ["ContainerCreating", "PodInitializing", "Pending", "NotReady"];

/// A request to inspect an unavailable feed in a reachable cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Probe {
    /// The UID of the Subscription.
    pub subscription: String,
    pub feed: Feed,
    pub cluster: String,
    /// The cluster's namespace on the hub.
    pub cluster_namespace: String,
    pub cluster_id: String,
}

/// A pod that is not ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailingPod {
    pub pod: Value,
    /// The Events about it.
    pub events: Vec<Value>,
    /// The StatefulSet that controls it, or null.
    pub stateful_set: Value,
}

/// Returns the probes to run: at most three clusters for each unavailable workload, and 60 probes in total. Every feed
/// gets its first cluster before any gets a second.
pub fn probes(snapshot: &Snapshot) -> Vec<Probe> {
    let members = snapshot.members();
    let mut ranked = Vec::new();
    for subscription in &snapshot.subscriptions {
        if meta::is_deleting(subscription) || super::triage::awaits_only_delivery(subscription) {
            continue;
        }
        for (feed, clusters) in unavailable_feeds(subscription, &members) {
            if !feed.is_chart() && workload_resource(&feed).is_none() {
                continue;
            }
            let reachable = clusters
                .into_iter()
                .filter(|it| !has_lost_tunnel(it, snapshot.tunnels.as_ref()));
            ranked.extend(
                reachable
                    .take(CLUSTERS_PER_FEED)
                    .enumerate()
                    .map(|(rank, cluster)| {
                        let probe = Probe {
                            subscription: meta::uid(subscription).to_owned(),
                            feed: feed.clone(),
                            cluster: meta::name(cluster).to_owned(),
                            cluster_namespace: meta::namespace(cluster).to_owned(),
                            cluster_id: ManagedCluster::view(cluster).spec().cluster_id().to_owned(),
                        };
                        (rank, probe)
                    }),
            );
        }
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked
        .into_iter()
        .take(MAX_PROBES)
        .map(|(_, probe)| probe)
        .collect()
}

/// Returns the feeds that are not available everywhere, each with the ready clusters that its status lists as examples.
pub(crate) fn unavailable_feeds<'a>(
    subscription: &Value,
    members: &Members<'a>,
) -> Vec<(Feed, Vec<&'a Value>)> {
    let statuses = Subscription::view(subscription)
        .status()
        .aggregated_statuses()
        .iter();
    let broken = statuses.filter(|it| it.feed_status_summary().available() != Some(true));
    let with_clusters = |status: fleet_api::apps::AggregatedStatusView<'_>| {
        let details = status
            .feed_status_details()
            .iter()
            .filter(|it| it.available() != Some(true));
        let replicas = BTreeMap::from_iter(
            details.filter_map(|it| Some((it.cluster_id()?, it.replica_status().replicas()))),
        );
        let mut clusters: Vec<&Value> = bound_clusters(subscription, members)
            .into_iter()
            .map(|it| &**it)
            .collect();
        clusters.retain(|it| {
            replicas.contains_key(ManagedCluster::view(it).spec().cluster_id())
                && fleet_api::clusters::is_ready(it)
        });
        // A cluster that has not received the workload has no pod to explain it.
        clusters.sort_by_key(|it| {
            (
                replicas[ManagedCluster::view(it).spec().cluster_id()].is_none(),
                meta::name(it),
            )
        });
        (status.feed(), clusters)
    };
    broken.map(with_clusters).collect()
}

/// Returns the resource of a pod, or of a workload that selects pods.
pub fn workload_resource(feed: &Feed) -> Option<ApiResource> {
    const WORKLOADS: [ApiResource; 6] = [
        ApiResource::namespaced("apps", "v1", "deployments", "Deployment"),
        ApiResource::namespaced("apps", "v1", "statefulsets", "StatefulSet"),
        ApiResource::namespaced("apps", "v1", "daemonsets", "DaemonSet"),
        ApiResource::namespaced("apps", "v1", "replicasets", "ReplicaSet"),
        ApiResource::namespaced("batch", "v1", "jobs", "Job"),
        ApiResource::namespaced("", "v1", "pods", "Pod"),
    ];
    let matches_feed = |it: &ApiResource| it.kind == feed.kind && it.api_version() == feed.api_version;
    WORKLOADS.into_iter().find(matches_feed)
}

/// Returns the workloads that a feed creates in a member: the feed itself, or the workloads of a chart's release.
/// `descriptions` are the Subscription's Descriptions in the cluster namespace, and are needed only for a chart.
pub fn workloads(feed: &Feed, descriptions: &[Value]) -> Vec<(ApiResource, Feed)> {
    let feeds: Vec<Feed> = if feed.is_chart() {
        let matching = descriptions
            .iter()
            .filter_map(|it| fleet_api::apps::Description::view(it).status_of(feed));
        let all = descriptions.iter().flat_map(|it| {
            fleet_api::apps::Description::view(it)
                .status()
                .manifest_statuses()
        });
        let failed_tests = all.filter(|it| it.observed_status()[fleet_api::releases::TEST_OF] == feed.name);
        matching
            .flat_map(|it| items(&it.observed_status()["workloads"]))
            .chain(failed_tests.map(|it| it.json()))
            .map(Feed::from_value)
            .collect()
    } else {
        vec![feed.clone()]
    };
    feeds
        .into_iter()
        .filter_map(|it| Some((workload_resource(&it)?, it)))
        .collect()
}

/// Returns the pod that best explains why a workload is unavailable. Failing pods win over starting ones, then the
/// newest.
pub fn failing_pod(pods: Vec<Value>) -> Option<Value> {
    let ranked = pods.into_iter().filter_map(|pod| {
        let is_failing = !STARTING_REASONS.contains(&&*diagnose(&pod)?.reason);
        Some(((is_failing, meta::creation_timestamp(&pod).to_owned()), pod))
    });
    ranked.max_by(|a, b| a.0.cmp(&b.0)).map(|(_, pod)| pod)
}

/// Returns whether a pod is unready for another reason than that it starts or ends.
pub(crate) fn is_failing(pod: &Value) -> bool {
    diagnose(pod).is_some_and(|it| !STARTING_REASONS.contains(&&*it.reason))
}

struct Diagnosis {
    container: Option<String>,
    reason: String,
    message: String,
}

/// Returns `None` for a pod that is ready, has succeeded or is being deleted.
fn diagnose(pod: &Value) -> Option<Diagnosis> {
    let status = &pod["status"];
    if meta::is_deleting(pod) || status["phase"] == "Succeeded" || condition(pod, "Ready")["status"] == "True"
    {
        return None;
    }
    let pod_diagnosis = |reason: &str, source: &Value| Diagnosis {
        container: None,
        reason: reason.to_owned(),
        message: text(&source["message"]).to_owned(),
    };
    let scheduled = condition(pod, "PodScheduled");
    if scheduled["status"] == "False" {
        return Some(pod_diagnosis(
            scheduled["reason"].as_str().unwrap_or("Unschedulable"),
            scheduled,
        ));
    }
    if let Some(reason) = status["reason"].as_str() {
        return Some(pod_diagnosis(reason, status));
    }
    let containers = items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]));
    let found = containers
        .filter_map(diagnose_container)
        .min_by_key(|it| STARTING_REASONS.contains(&&*it.reason));
    Some(found.unwrap_or_else(|| match text(&status["phase"]) {
        "Running" => pod_diagnosis("NotReady", condition(pod, "Ready")),
        "" => pod_diagnosis("Pending", status),
        phase => pod_diagnosis(phase, status),
    }))
}

fn diagnose_container(container: &Value) -> Option<Diagnosis> {
    let (state, last) = (&container["state"], &container["lastState"]["terminated"]);
    let exit = |terminated: &Value| {
        let message = terminated["message"]
            .as_str()
            .map(|it| format!(": {}", it.trim()));
        let reason = terminated["reason"].as_str().unwrap_or("Error");
        format!(
            "exit code {} ({reason}){}",
            terminated["exitCode"],
            message.unwrap_or_default()
        )
    };
    let (reason, message) = match (state["waiting"]["reason"].as_str(), &state["terminated"]) {
        _ if container["ready"] == true => return None,
        (Some("CrashLoopBackOff"), _) if last.is_object() => ("CrashLoopBackOff", exit(last)),
        (Some(reason), _) => (reason, text(&state["waiting"]["message"]).to_owned()),
        (None, Value::Null) if last.is_object() => ("Restarting", exit(last)),
        (None, Value::Null) => ("NotReady", String::new()),
        // During a back-off the kubelet may report the container as terminated instead of waiting.
        (None, terminated) if last.is_object() => ("CrashLoopBackOff", exit(terminated)),
        (None, terminated) if terminated["exitCode"] == 0 => return None,
        (None, terminated) => ("Terminated", exit(terminated)),
    };
    Some(Diagnosis {
        container: Some(text(&container["name"]).to_owned()),
        reason: reason.to_owned(),
        message,
    })
}

/// Returns the cause that a probe found. A pod that only seems to be starting is explained by its last Warning event,
/// since only events report a missing volume or a failing probe.
pub(super) fn cause(probe: &Probe, failing: &FailingPod) -> Option<PodCause> {
    let mut found = diagnose(&failing.pod)?;
    let warnings = failing
        .events
        .iter()
        .filter(|it| it["type"] == "Warning" && it["reason"] != "FailedScheduling");
    if let Some(event) = warnings.max_by_key(|it| text(&it["lastTimestamp"]))
        && STARTING_REASONS.contains(&&*found.reason)
    {
        (found.reason, found.message) = (
            text(&event["reason"]).to_owned(),
            text(&event["message"]).to_owned(),
        );
    }
    Some(PodCause {
        feed: probe.feed.to_string(),
        clusters: vec![probe.cluster.clone()],
        namespace: meta::namespace(&failing.pod).to_owned(),
        pod: meta::name(&failing.pod).to_owned(),
        container: found.container,
        reason: found.reason,
        message: found.message.chars().take(MAX_MESSAGE).collect(),
    })
}

/// Returns the command that deletes a StatefulSet's failing pod, if that has an outdated template. The StatefulSet waits for
/// it to become ready before it replaces it; see "Forced rollback" in the Kubernetes documentation of StatefulSets.
pub(super) fn delete_command(probe: &Probe, failing: &FailingPod) -> Option<String> {
    let (pod, set) = (&failing.pod, &failing.stateful_set);
    let is_outdated =
        meta::label(pod, "controller-revision-hash")? != set["status"]["updateRevision"].as_str()?;
    let ordinal: i64 = meta::name(pod).rsplit('-').next()?.parse().ok()?;
    let first = |field| set.pointer(field).and_then(Value::as_i64).unwrap_or(0);
    // A pod below the partition comes back with its old template.
    let is_updated = ordinal.saturating_sub(first("/spec/ordinals/start"))
        >= first("/spec/updateStrategy/rollingUpdate/partition");
    let names = [&*probe.cluster, meta::namespace(pod), meta::name(pod)];
    let [cluster, namespace, name] = names;
    (is_outdated && is_updated && !cause(probe, failing)?.is_starting() && are_valid(&names))
        .then(|| format!("kubectl --context {cluster} -n {namespace} delete pod {name}"))
}

/// Names that come from a member are checked, because a command will be pasted into a shell.
fn are_valid(names: &[impl AsRef<str>]) -> bool {
    names
        .iter()
        .all(|it| machinery::names::is_dns1123_subdomain(it.as_ref()).is_ok())
}

impl PodCause {
    /// Whether the pod appears to be merely starting.
    pub(super) fn is_starting(&self) -> bool {
        STARTING_REASONS.contains(&&*self.reason)
    }

    /// Returns the command that prints the container's log, if it has run.
    pub(super) fn logs_command(&self) -> Option<String> {
        let previous = match &*self.reason {
            "Restarting" => " --previous",
            // While a container waits, its log is that of its last run.
            "CrashLoopBackOff" | "Terminated" | "Unhealthy" => "",
            _ => return None,
        };
        let names = [
            self.clusters.first()?,
            &self.namespace,
            &self.pod,
            self.container.as_ref()?,
        ];
        let [cluster, namespace, pod, container] = names;
        are_valid(&names).then(|| {
            format!("tombolo logs --cluster {cluster} -n {namespace} {pod} -c {container}{previous}")
        })
    }
}
