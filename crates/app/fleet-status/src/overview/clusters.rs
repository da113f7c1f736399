//! Problems of member clusters, their registration and their synchronization for search. Clusters with one reason share
//! one problem, so that a fleet of thousands fits on a screen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::annotations::HOLD_ORPHANS;
use fleet_api::clusters::{ClusterRegistrationRequest, ManagedCluster, is_cordoned, is_removed};
use fleet_api::reasons;
use jiff::Timestamp;
use machinery::meta;
pub use placement::explain::examples;
use serde_json::Value;

use super::model::{ClusterCounts, Problem, SearchStatus, Severity};
use super::{Members, condition, pluralize, qualified_name, text, transition_time};

/// The number of distinct messages, and of names per message, that a problem lists.
const EXAMPLES: usize = 3;

/// Objects that have the same problem.
#[derive(Default)]
pub(super) struct Group {
    objects: Vec<String>,
    /// Names by message.
    messages: BTreeMap<String, Vec<String>>,
    since: Option<Timestamp>,
}

impl Group {
    pub(super) fn add(&mut self, object: &Value, name: &str, message: &str, since: Option<Timestamp>) {
        self.objects.push(qualified_name(object));
        let names = self.messages.entry(message.to_owned()).or_default();
        names.push(name.to_owned());
        self.since = self.since.into_iter().chain(since).min();
    }

    /// Converts the group to a problem. `summary` holds the singular and plural text that follows the count.
    pub(super) fn into_problem(
        self,
        severity: Severity,
        reason: &'static str,
        kind: &str,
        summary: (&str, &str),
    ) -> Option<Problem> {
        if self.objects.is_empty() {
            return None;
        }
        let summary = pluralize(self.objects.len(), summary.0, summary.1);
        let mut messages: Vec<(String, Vec<String>)> = self.messages.into_iter().collect();
        messages.sort_by_key(|(_, names)| std::cmp::Reverse(names.len()));
        let others: usize = messages.iter().skip(EXAMPLES).map(|(_, names)| names.len()).sum();
        let shown = messages.iter().take(EXAMPLES);
        let mut causes: Vec<String> = shown
            .map(|(message, names)| format!("{}: {message}", examples(names)))
            .collect();
        causes.extend((others > 0).then(|| format!("and {others} more")));
        Some(Problem {
            since: self.since,
            causes,
            ..Problem::new(severity, reason, kind, self.objects, summary)
        })
    }
}

/// Whether a cluster uses a tunnel that is known not to be connected.
pub fn has_lost_tunnel(cluster: &Value, tunnels: Option<&BTreeSet<String>>) -> bool {
    ManagedCluster::view(cluster).uses_tunnel()
        && tunnels.is_some_and(|ids| !ids.contains(ManagedCluster::view(cluster).spec().cluster_id()))
}

pub(super) fn check_members(
    members: &Members<'_>,
    tunnels: Option<&BTreeSet<String>>,
    problems: &mut Vec<Problem>,
) -> ClusterCounts {
    let (mut unready, mut lost) = (Group::default(), Group::default());
    for cluster in members.values() {
        let (ready, name) = (condition(cluster, reasons::READY), meta::name(cluster));
        if ready["status"] != "True" {
            let message = ready["message"]
                .as_str()
                .unwrap_or("its agent has not reported yet");
            unready.add(cluster, name, message, transition_time(ready));
        } else if has_lost_tunnel(cluster, tunnels) {
            // The Ready condition depends on heartbeats, which take minutes to time out.
            lost.add(cluster, name, "the agent is down or cannot reach the hub", None);
        }
    }
    let ready = members.len() - unready.objects.len() - lost.objects.len();
    let groups = [
        (
            unready,
            "ClusterNotReady",
            ("cluster is not ready", "clusters are not ready"),
        ),
        (
            lost,
            "TunnelLost",
            ("cluster has lost its tunnel", "clusters have lost their tunnels"),
        ),
    ];
    for (group, reason, summary) in groups {
        if let Some(mut problem) = group.into_problem(Severity::Error, reason, "ManagedCluster", summary) {
            let logs = format!(
                "kubectl logs -n {} deployment/{}",
                fleet_api::names::SYSTEM_NAMESPACE,
                fleet_api::names::AGENT
            );
            problem.hint("In the member", logs);
            problems.push(problem);
        }
    }
    ClusterCounts {
        total: members.len(),
        ready,
    }
}

/// Reports the clusters whose agent is too old, in place of the Subscriptions and Teams that wait only for them.
pub(super) fn check_agents(members: &Members<'_>, problems: &mut Vec<Problem>) {
    let mut group = Group::default();
    for cluster in members.values() {
        let view = ManagedCluster::view(cluster);
        if view.has_outdated_agent() {
            let version = fleet_client::sanitize(view.status().agent_version().unwrap_or_default());
            let message = format!("{version} is too old for this hub; nothing is delivered or deleted there");
            group.add(cluster, meta::name(cluster), &message, None);
        }
    }
    let summary = (
        "cluster has an unsupported agent",
        "clusters have unsupported agents",
    );
    let Some(mut problem) = group.into_problem(
        Severity::Error,
        reasons::AGENT_UNSUPPORTED,
        "ManagedCluster",
        summary,
    ) else {
        return;
    };
    problem.hint(
        "Upgrade the agent's Helm chart, or apply this in the member, with the flags of its first join",
        "tombolo join --image IMAGE".to_owned(),
    );
    let is_effect = |it: &Problem| it.awaits_only_agents && it.pods.is_empty();
    problems.retain(|it| !is_effect(it));
    problems.insert(0, problem);
}

/// Warns about running clusters that need attention.
pub(super) fn check_warnings(members: &Members<'_>, problems: &mut Vec<Problem>) {
    let [mut cordoned, mut holding, mut tls] = <[Group; 3]>::default();
    for cluster in members.values() {
        let name = meta::name(cluster);
        if let Some(problem) = ManagedCluster::view(cluster).status().tls_problem() {
            tls.add(cluster, name, &fleet_client::sanitize(problem), None);
        }
        if is_cordoned(cluster) {
            cordoned.add(
                cluster,
                name,
                "no new Subscriptions or replicas are placed there",
                None,
            );
        }
        if let Some(reason) = meta::annotation(cluster, HOLD_ORPHANS).filter(|_| !meta::is_deleting(cluster))
        {
            let reason = match reason {
                "" | "true" => &format!("the annotation {HOLD_ORPHANS} is set"),
                reason => reason,
            };
            holding.add(cluster, name, reason, None);
        }
    }
    let summary = (
        "agent has TLS flags or certificates that need attention",
        "agents have TLS flags or certificates that need attention",
    );
    problems.extend(tls.into_problem(
        Severity::Warning,
        reasons::TLS_FLAGS_UNUSABLE,
        "ManagedCluster",
        summary,
    ));
    let summary = ("cluster is cordoned", "clusters are cordoned");
    if let Some(mut problem) = cordoned.into_problem(Severity::Warning, "Cordoned", "ManagedCluster", summary)
    {
        problem.hint(
            "Uncordon",
            format!("tombolo clusters uncordon {}", problem.objects[0]),
        );
        problems.push(problem);
    }
    let summary = (
        "cluster keeps objects that the hub does not know, if it has any",
        "clusters keep objects that the hub does not know, if they have any",
    );
    if let Some(mut problem) = holding.into_problem(
        Severity::Warning,
        reasons::ORPHANS_HELD,
        "ManagedCluster",
        summary,
    ) {
        let events = format!(
            "kubectl get events -A --field-selector reason={}",
            reasons::ORPHANS_HELD
        );
        problem.hint("List them", events);
        let release = format!("kubectl annotate managedclusters -A --all {HOLD_ORPHANS}-");
        problem.hint("Apply what is missing, then delete the rest", release);
        problems.push(problem);
    }
}

pub(super) fn check_requests(requests: &[Arc<Value>], problems: &mut Vec<Problem>) {
    let mut group = Group::default();
    for request in requests.iter().filter(|it| {
        ClusterRegistrationRequest::view(it).status().result() != Some("Approved") && !is_removed(it)
    }) {
        let message = match ClusterRegistrationRequest::view(request)
            .status()
            .error_message()
            .unwrap_or_default()
        {
            "" => ClusterRegistrationRequest::view(request)
                .status()
                .result()
                .unwrap_or("waiting for approval"),
            message => message,
        };
        let created = meta::creation_timestamp(request).parse().ok();
        group.add(
            request,
            ClusterRegistrationRequest::view(request)
                .spec()
                .cluster_name()
                .unwrap_or_default(),
            message,
            created,
        );
    }
    let summary = ("cluster has not joined", "clusters have not joined");
    problems.extend(group.into_problem(
        Severity::Warning,
        "NotJoined",
        "ClusterRegistrationRequest",
        summary,
    ));
}

/// Returns why and since when a PediaCluster is out of sync, or `None` if it is in sync.
pub fn search_lag(cluster: &Value) -> Option<(String, Option<Timestamp>)> {
    let synced = condition(cluster, "ResourcesSynced");
    // Clusterpedia does not set the ResourcesSynced condition.
    let sync_condition = if synced.is_null() {
        condition(cluster, "Ready")
    } else {
        synced
    };
    if sync_condition["status"] == "True" {
        return None;
    }
    let conditions = ["Validated", "ClusterHealthy", "SynchroRunning"].map(|kind| condition(cluster, kind));
    let cause = conditions
        .into_iter()
        .find(|it| it["status"] == "False")
        .unwrap_or(sync_condition);
    let message = match (text(&cause["reason"]), text(&cause["message"])) {
        ("", _) => "synchronization has not started".to_owned(),
        (reason, "") => reason.to_owned(),
        (reason, message) => format!("{reason}: {message}"),
    };
    Some((message, transition_time(sync_condition)))
}

pub(super) fn check_search(clusters: &[Arc<Value>], problems: &mut Vec<Problem>) -> Option<SearchStatus> {
    let mut group = Group::default();
    for cluster in clusters {
        if let Some((message, since)) = search_lag(cluster) {
            group.add(cluster, meta::name(cluster), &message, since);
        }
    }
    let status = SearchStatus {
        total: clusters.len(),
        synced: clusters.len() - group.objects.len(),
        stale_since: group.since,
    };
    let summary = (
        "cluster is not in sync for search",
        "clusters are not in sync for search",
    );
    problems.extend(group.into_problem(Severity::Warning, "SearchNotSynced", "PediaCluster", summary));
    (!clusters.is_empty()).then_some(status)
}
