//! Why the pods of an unavailable feed do not run: which members to ask, and what their answers mean.

use std::collections::BTreeSet;

use api::feed::Feed;
use machinery::json::items;
use machinery::{ApiResource, meta};
use serde_json::Value;

use crate::clusters::lost_tunnel;
use crate::model::PodCause;
use crate::{Members, Snapshot, bound, condition, text};

/// How many clusters are asked about one feed.
const CLUSTERS_PER_FEED: usize = 3;
/// How many probes one report makes.
const MAX_PROBES: usize = 60;
/// The longest message of a member that is kept, in characters.
const MAX_MESSAGE: usize = 400;
/// Reasons that every pod has for a while.
const STARTING: [&str; 4] = ["ContainerCreating", "PodInitializing", "Pending", "NotReady"];

/// A feed that is not available in a cluster that can be asked why.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Probe {
    /// The UID of the Subscription.
    pub subscription: String,
    /// The feed.
    pub feed: Feed,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's namespace on the hub.
    pub cluster_namespace: String,
    /// The cluster's id.
    pub cluster_id: String,
}

/// A pod that is not ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailingPod {
    /// The pod.
    pub pod: Value,
    /// The Events about it.
    pub events: Vec<Value>,
}

/// What to ask the members: at most three clusters for each unavailable workload, and 60 questions in all. Every feed
/// gets its first cluster before any gets a second.
pub fn probes(snapshot: &Snapshot) -> Vec<Probe> {
    let members = snapshot.members();
    let mut ranked = Vec::new();
    for subscription in snapshot.subscriptions.iter().filter(|it| !meta::is_deleting(it)) {
        for (feed, clusters) in unavailable(subscription, &members) {
            if !feed.is_chart() && resource_of(&feed).is_none() {
                continue;
            }
            let reachable = clusters
                .into_iter()
                .filter(|it| !lost_tunnel(it, snapshot.tunnels.as_ref()));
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
                            cluster_id: text(&cluster["spec"]["clusterId"]).to_owned(),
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

/// The feeds that are not available everywhere, each with the ready clusters that its status gives as examples.
fn unavailable<'a>(subscription: &Value, members: &Members<'a>) -> Vec<(Feed, Vec<&'a Value>)> {
    let statuses = items(&subscription["status"]["aggregatedStatuses"]);
    let broken = statuses.filter(|it| it["feedStatusSummary"]["available"] != true);
    let with_clusters = |status: &Value| {
        let details = items(&status["feedStatusDetails"]).filter(|it| it["available"] != true);
        let ids: BTreeSet<&str> = details.map(|it| text(&it["clusterId"])).collect();
        let mut clusters: Vec<&Value> = bound(subscription, members).into_iter().map(|it| &**it).collect();
        clusters.retain(|it| ids.contains(text(&it["spec"]["clusterId"])) && api::clusters::is_ready(it));
        clusters.sort_by_key(|it| meta::name(it));
        (Feed::from_value(status), clusters)
    };
    broken.map(with_clusters).collect()
}

fn resource_of(feed: &Feed) -> Option<ApiResource> {
    const WORKLOADS: [ApiResource; 6] = [
        ApiResource::namespaced("apps", "v1", "deployments", "Deployment"),
        ApiResource::namespaced("apps", "v1", "statefulsets", "StatefulSet"),
        ApiResource::namespaced("apps", "v1", "daemonsets", "DaemonSet"),
        ApiResource::namespaced("apps", "v1", "replicasets", "ReplicaSet"),
        ApiResource::namespaced("batch", "v1", "jobs", "Job"),
        ApiResource::namespaced("", "v1", "pods", "Pod"),
    ];
    let is_it = |it: &ApiResource| it.kind == feed.kind && it.api_version() == feed.api_version;
    WORKLOADS.into_iter().find(is_it)
}

/// The workloads in a member that a feed stands for: itself, or those of a chart's release. `descriptions` are the
/// Subscription's in that cluster's namespace, and are only needed for a chart.
pub fn workloads(feed: &Feed, descriptions: &[Value]) -> Vec<(ApiResource, Feed)> {
    let feeds: Vec<Feed> = if feed.is_chart() {
        let statuses = descriptions
            .iter()
            .flat_map(|it| items(&it["status"]["manifestStatuses"]));
        let own = statuses.filter(|it| Feed::from_value(it).is_same(feed));
        own.flat_map(|it| items(&it["observedStatus"]["workloads"]))
            .map(Feed::from_value)
            .collect()
    } else {
        vec![feed.clone()]
    };
    feeds
        .into_iter()
        .filter_map(|it| Some((resource_of(&it)?, it)))
        .collect()
}

/// The pod that best explains why a workload is not available: a failing one before one that is starting, the newest first.
pub fn failing_pod(pods: Vec<Value>) -> Option<Value> {
    let ranked = pods.into_iter().filter_map(|pod| {
        let is_failing = !STARTING.contains(&&*diagnose(&pod)?.reason);
        Some(((is_failing, meta::creation_timestamp(&pod).to_owned()), pod))
    });
    ranked.max_by(|a, b| a.0.cmp(&b.0)).map(|(_, pod)| pod)
}

struct Diagnosis {
    container: Option<String>,
    reason: String,
    message: String,
}

/// `None` for a pod that is ready, has succeeded or is being deleted.
fn diagnose(pod: &Value) -> Option<Diagnosis> {
    let status = &pod["status"];
    if meta::is_deleting(pod) || status["phase"] == "Succeeded" || condition(pod, "Ready")["status"] == "True"
    {
        return None;
    }
    let of_pod = |reason: &str, source: &Value| Diagnosis {
        container: None,
        reason: reason.to_owned(),
        message: text(&source["message"]).to_owned(),
    };
    let scheduled = condition(pod, "PodScheduled");
    if scheduled["status"] == "False" {
        return Some(of_pod(
            scheduled["reason"].as_str().unwrap_or("Unschedulable"),
            scheduled,
        ));
    }
    if let Some(reason) = status["reason"].as_str() {
        return Some(of_pod(reason, status));
    }
    let containers = items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]));
    let found = containers
        .filter_map(diagnose_container)
        .min_by_key(|it| STARTING.contains(&&*it.reason));
    Some(found.unwrap_or_else(|| match text(&status["phase"]) {
        "Running" => of_pod("NotReady", condition(pod, "Ready")),
        "" => of_pod("Pending", status),
        phase => of_pod(phase, status),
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

/// The cause that a probe found. A pod that only seems to be starting is explained by its last Warning event, which is
/// the only place for a missing volume or a failing probe.
pub(crate) fn cause(probe: &Probe, failing: &FailingPod) -> Option<PodCause> {
    let mut found = diagnose(&failing.pod)?;
    let warnings = failing
        .events
        .iter()
        .filter(|it| it["type"] == "Warning" && it["reason"] != "FailedScheduling");
    if let Some(event) = warnings.max_by_key(|it| text(&it["lastTimestamp"]))
        && STARTING.contains(&&*found.reason)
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

impl PodCause {
    /// Whether the pod is merely starting, as far as can be told.
    pub fn is_starting(&self) -> bool {
        STARTING.contains(&&*self.reason)
    }

    /// The command that prints the container's log, if it has run. The names come from a member and the command will be
    /// pasted into a shell, so they must be valid names.
    pub(crate) fn logs_command(&self) -> Option<String> {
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
        let is_valid = names
            .iter()
            .all(|it| machinery::names::is_dns1123_subdomain(it).is_ok());
        is_valid.then(|| {
            format!("tombolo logs --cluster {cluster} -n {namespace} {pod} -c {container}{previous}")
        })
    }
}
