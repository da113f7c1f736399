//! The problems that clusters report about their sites and exports. One cause is one problem, in however many clusters and pools.

use std::collections::BTreeMap;

use edge_api::health::UNSERVED_POOLS_ANNOTATION;
use edge_api::keys::{NODE_POOL_LABEL, POOL_NAME_LABEL};
use fleet_api::clusters::{ManagedCluster, is_ready};
use fleet_api::problems::{self, EXPORT_NOT_SERVED, ReportedProblem, SITES_NOT_CHECKED};
use fleet_client::sanitize;
use machinery::{meta, names};
use serde_json::Value;

use super::model::{Problem, Severity};
use super::{Members, Scope, Snapshot, pluralize, qualified_name};

/// Stands for the hub cluster where a member's name would.
pub const HUB_NAME: &str = "(hub)";
/// How many pools or clusters a cause names.
const EXAMPLES: usize = 10;

/// In the order of the report: causes before their effects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    PoolOffline,
    PoolNodesNotReady,
    ProxyUpgradeFailed,
    RegionWithoutEndpoint,
    NotReadyInPool,
    NoPoolSelected,
    NoEndpointInPool,
    EdgeNodesAtRisk,
    ExportNotServed,
    SitesNotChecked,
    /// From a newer release.
    Other,
}

const AT_RISK: &str = "EdgeNodesAtRisk";
const REASONS: [(Reason, &str, Severity); 10] = [
    (Reason::PoolOffline, "PoolOffline", Severity::Error),
    (Reason::PoolNodesNotReady, "PoolNodesNotReady", Severity::Warning),
    (
        Reason::ProxyUpgradeFailed,
        "ProxyUpgradeFailed",
        Severity::Warning,
    ),
    (
        Reason::RegionWithoutEndpoint,
        "RegionWithoutEndpoint",
        Severity::Error,
    ),
    (Reason::NotReadyInPool, "NotReadyInPool", Severity::Error),
    (Reason::NoPoolSelected, "NoPoolSelected", Severity::Warning),
    (Reason::NoEndpointInPool, "NoEndpointInPool", Severity::Warning),
    (Reason::EdgeNodesAtRisk, AT_RISK, Severity::Warning),
    (Reason::ExportNotServed, EXPORT_NOT_SERVED, Severity::Warning),
    (Reason::SitesNotChecked, SITES_NOT_CHECKED, Severity::Warning),
];

fn classify(problem: &ReportedProblem) -> (Reason, &'static str, Severity) {
    let known = REASONS.into_iter().find(|it| it.1 == problem.reason);
    known.unwrap_or((Reason::Other, "ClusterProblem", Severity::Warning))
}

/// Returns the severity and reason that a reported problem has in a [`Report`](super::Report).
pub fn site_reason(problem: &ReportedProblem) -> (Severity, &'static str) {
    let (_, reason, severity) = classify(problem);
    (severity, reason)
}

/// Returns the problems within a ManagedCluster. One that is not ready has none, because its report is stale.
pub fn site_problems(cluster: &Value) -> Vec<ReportedProblem> {
    let mut reported = problems::reported(cluster);
    reported.retain(|_| is_ready(cluster));
    reported
}

/// A problem in one cluster.
struct Entry<'a> {
    /// `None` for the hub.
    cluster: Option<&'a Value>,
    problem: ReportedProblem,
}

impl Entry<'_> {
    fn cluster_name(&self) -> &str {
        self.cluster.map_or(HUB_NAME, meta::name)
    }

    fn pool_count(&self) -> usize {
        let count = usize::try_from(self.problem.pool_count.unwrap_or(0));
        count.unwrap_or(0).max(self.problem.pools.len())
    }

    /// Returns `CLUSTER/POOL` for each listed pool, or else the cluster.
    fn locations(&self) -> Vec<String> {
        match &self.problem.pools[..] {
            [] => vec![self.cluster_name().to_owned()],
            pools => Vec::from_iter(pools.iter().map(|pool| format!("{}/{pool}", self.cluster_name()))),
        }
    }
}

pub(super) fn check(snapshot: &Snapshot, members: &Members<'_>, problems: &mut Vec<Problem>) {
    let mut groups = BTreeMap::<_, Vec<Entry<'_>>>::new();
    let mut add = |cluster, reported: Vec<ReportedProblem>| {
        for problem in reported {
            let key = (classify(&problem), object_name(&problem));
            groups.entry(key).or_default().push(Entry { cluster, problem });
        }
    };
    for &cluster in members.values() {
        let mut reported = site_problems(cluster);
        // A site's trouble is not that of every application in its cluster.
        reported.retain(|it| snapshot.scope != Scope::Subscriptions || it.reason == AT_RISK);
        // The agent counts the nodes itself. Only Tombolo's pool controllers name them, and only in a cluster that is ready.
        if ManagedCluster::view(cluster).status().edge_nodes_at_risk() > Some(0)
            && reported.iter().all(|it| it.reason != AT_RISK)
        {
            reported.push(ReportedProblem::new(
                AT_RISK,
                "they may not survive a reboot while offline",
            ));
        }
        add(Some(&**cluster), reported);
    }
    if snapshot.scope == Scope::Fleet {
        add(None, snapshot.hub.site_problems(snapshot.now));
    }
    for (((reason, name, severity), object), entries) in groups {
        let mut clusters = Vec::from_iter(
            entries
                .iter()
                .map(|it| it.cluster.map_or(HUB_NAME.to_owned(), qualified_name)),
        );
        clusters.dedup();
        let summary = summary(
            reason,
            &object,
            entries.iter().map(Entry::pool_count).sum(),
            clusters.len(),
        );
        let mut problem = Problem {
            since: entries
                .iter()
                .filter_map(|it| it.problem.since.as_ref()?.parse().ok())
                .min(),
            causes: causes(&entries),
            ..Problem::new(
                severity,
                name,
                "ManagedCluster",
                clusters,
                sanitize(&summary).into_owned(),
            )
        };
        let example = entries.iter().find(|it| it.pool_count() > 0);
        add_hints(&mut problem, reason, example.unwrap_or(&entries[0]));
        problems.push(problem);
    }
}

/// Returns `KIND NAMESPACE/NAME`, or nothing.
fn object_name(
    ReportedProblem {
        kind,
        namespace,
        name,
        ..
    }: &ReportedProblem,
) -> String {
    let separator = if namespace.is_empty() { "" } else { "/" };
    format!("{kind} {namespace}{separator}{name}").trim().to_owned()
}

fn summary(reason: Reason, object: &str, pools: usize, clusters: usize) -> String {
    let of_object = |one: &str, others: &str| match (object, pools) {
        ("", _) => others.to_owned(),
        (_, 0) => format!("{object} {one}"),
        _ => format!("{object} {one} in {}", pluralize(pools, "pool", "pools")),
    };
    let of_clusters = |what: &str| format!("{} {what}", pluralize(clusters, "cluster has", "clusters have"));
    match reason {
        Reason::PoolOffline => pluralize(pools, "pool is offline", "pools are offline"),
        Reason::PoolNodesNotReady => format!(
            "{} nodes that are not ready",
            pluralize(pools, "pool has", "pools have")
        ),
        Reason::ProxyUpgradeFailed => format!(
            "the upgrade of edge proxies has failed in {}",
            pluralize(pools, "pool", "pools")
        ),
        Reason::RegionWithoutEndpoint if object.is_empty() => "more regions have no endpoint".to_owned(),
        Reason::RegionWithoutEndpoint => format!("the region of {object} has no endpoint"),
        Reason::NotReadyInPool => of_object("is not ready", "more workloads are not ready in their pools"),
        Reason::NoPoolSelected => of_object(
            "selects no pool, so it has no pods",
            "more YurtAppSets select no pool",
        ),
        Reason::NoEndpointInPool => of_object("has no endpoint", "more Services have no endpoint in a pool"),
        Reason::EdgeNodesAtRisk => of_clusters("edge nodes at risk"),
        Reason::ExportNotServed => of_clusters("ServiceExports that no agent serves"),
        Reason::SitesNotChecked => of_clusters("sites whose health is unknown"),
        Reason::Other => of_object("has a problem", &of_clusters("a problem")),
    }
}

/// Returns one line for each message, the most widespread first.
fn causes(entries: &[Entry<'_>]) -> Vec<String> {
    let mut by_message = BTreeMap::<&str, (usize, Vec<String>)>::new();
    for entry in entries {
        let (count, examples) = by_message.entry(&entry.problem.message).or_default();
        *count += entry.pool_count().max(1);
        if examples.len() < EXAMPLES {
            examples.extend(entry.locations());
            examples.truncate(EXAMPLES);
        }
    }
    let mut lines = Vec::from_iter(by_message);
    lines.sort_by_key(|(_, (count, _))| std::cmp::Reverse(*count));
    let line = |(message, (count, examples)): (&str, (usize, Vec<String>))| {
        let more = (count > examples.len()).then(|| format!(" and {} more", count - examples.len()));
        sanitize(&format!(
            "{}{}: {message}",
            examples.join(", "),
            more.unwrap_or_default()
        ))
        .into_owned()
    };
    lines.into_iter().map(line).collect()
}

/// Adds the next steps, with one cluster as the example.
fn add_hints(problem: &mut Problem, reason: Reason, entry: &Entry<'_>) {
    let cluster = entry.cluster_name();
    let kubectl = match entry.cluster {
        Some(_) => format!("kubectl --kubeconfig {cluster}.kubeconfig"),
        None => "kubectl".to_owned(),
    };
    let steps = next_steps(reason, entry, &kubectl);
    if entry.cluster.is_some() && steps.iter().any(|it| it.1.starts_with(&kubectl)) {
        problem.hint(
            "Connect",
            format!("tombolo kubeconfig {cluster} > {cluster}.kubeconfig"),
        );
    }
    for (purpose, command) in steps {
        problem.hint(purpose, command);
    }
}

/// `text` if it is a valid name. The member has chosen it, and somebody will paste it into a shell.
fn name_or<'a>(text: &'a str, placeholder: &'a str) -> &'a str {
    names::is_dns1123_subdomain(text).map_or(placeholder, |()| text)
}

/// The purpose and the command of each step. `kubectl` is the command that reaches the entry's cluster.
fn next_steps(reason: Reason, entry: &Entry<'_>, kubectl: &str) -> Vec<(&'static str, String)> {
    let (reported, cluster) = (&entry.problem, entry.cluster_name());
    let kind = name_or(&reported.kind.to_lowercase(), "KIND").to_owned();
    let namespace = name_or(&reported.namespace, "NAMESPACE");
    let name = name_or(&reported.name, "NAME");
    let pool = name_or(reported.pools.first().map_or("", String::as_str), "POOL");
    let mut hints = Vec::new();
    let mut hint = |purpose, command: String| hints.push((purpose, command));
    let nodes = format!("{kubectl} get nodes -o wide -l {NODE_POOL_LABEL}={pool}");
    match reason {
        Reason::PoolOffline | Reason::PoolNodesNotReady => {
            hint("List its nodes", nodes);
            hint(
                "Check the site's power and link, then on a node",
                "tombolo edge status".to_owned(),
            );
        }
        Reason::ProxyUpgradeFailed => {
            hint("See its progress", format!("{kubectl} describe nodepool {pool}"));
            let kubeconfig = kubectl.trim_start_matches("kubectl");
            hint(
                "Retry, or go back",
                format!("tombolo edge upgrade{kubeconfig} --pool {pool} --image IMAGE"),
            );
        }
        Reason::RegionWithoutEndpoint => {
            hint(
                "See its candidates",
                format!("{kubectl} describe gateways.raven.openyurt.io {name}"),
            );
            hint(
                "List their agents",
                format!(
                    "{kubectl} get pods -o wide -n {} -l app=raven-agent-ds",
                    edge_api::NAMESPACE
                ),
            );
        }
        Reason::NotReadyInPool => {
            if !reported.pools.is_empty() {
                let selector = (kind != "yurtstaticset").then(|| format!(" -l {POOL_NAME_LABEL}={pool}"));
                hint(
                    "List the pods",
                    format!(
                        "{kubectl} get pods -o wide -n {namespace}{}",
                        selector.unwrap_or_default()
                    ),
                );
            }
            hint(
                "See its conditions",
                format!("{kubectl} describe {kind} {name} -n {namespace}"),
            );
        }
        Reason::NoPoolSelected => {
            hint(
                "Compare its spec.nodepoolSelector and spec.pools with",
                format!("{kubectl} get nodepools --show-labels"),
            );
            hint(
                "Or, if this cluster is not meant to run it",
                format!(
                    "{kubectl} annotate --overwrite yurtappset {name} -n {namespace} '{UNSERVED_POOLS_ANNOTATION}=*'"
                ),
            );
        }
        Reason::NoEndpointInPool => {
            hint(
                "See its selector and endpoints",
                format!("{kubectl} describe service {name} -n {namespace}"),
            );
            hint(
                "Or name all pools that do not use it",
                format!(
                    "{kubectl} annotate --overwrite service {name} -n {namespace} {UNSERVED_POOLS_ANNOTATION}=POOL,POOL"
                ),
            );
        }
        Reason::EdgeNodesAtRisk => {
            let search =
                "tombolo find kind:node status.conditions.reason:OfflineCheckFailed,OfflineCheckIncomplete";
            hint("List them", entry.cluster.map_or(nodes, |_| search.to_owned()));
            hint("On each node", "tombolo edge check".to_owned());
        }
        Reason::ExportNotServed => hint(
            "Delete them, or join again with the cluster's earlier flags",
            format!(
                "tombolo join --name {cluster} --parent-url URL --feature-gates MultiClusterService=true | kubectl --context {cluster} apply -f -"
            ),
        ),
        Reason::SitesNotChecked => hint(
            "Check the pool controllers",
            format!(
                "{kubectl} logs -n {} deployment/{}",
                edge_api::NAMESPACE,
                edge_api::SERVICE_ACCOUNT
            ),
        ),
        Reason::Other => {}
    }
    hints
}

#[cfg(test)]
mod tests;
