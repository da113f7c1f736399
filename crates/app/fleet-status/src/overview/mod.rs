//! Computes the health of a fleet: [`report`] turns a [`Snapshot`] of the hub's objects into a serializable [`Report`].
//!
//! This module has no client, clock or terminal. A caller fills the snapshot in two rounds: it lists the hub's objects,
//! then runs the [`probes`], whose number grows with the problems and not with the fleet.

mod clusters;
mod focus;
mod hub;
mod model;
mod overrides;
mod pauses;
mod permissions;
mod pods;
mod replicas;
mod retained;
mod sites;
mod sources;
mod subscriptions;
mod teams;
mod triage;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use distribution::FeedIndex;
use fleet_api::apps::Subscription;
use fleet_api::rollouts::Rollout;
use jiff::Timestamp;
pub use machinery::json::text;
use machinery::meta;
use serde_json::Value;

pub use clusters::{examples, has_lost_tunnel, search_lag};
pub use focus::focus;
pub use hub::HubState;
pub use model::{
    ClusterCounts, FeedStatus, Hint, PodCause, Problem, Report, RolloutStatus, SearchStatus, Severity,
    SourceStatus, SubscriptionStatus,
};
pub use pods::{FailingPod, Probe, failing_pod, probes, workload_resource, workloads};
pub(crate) use pods::{is_failing, unavailable_feeds};
pub use sites::{HUB_NAME, site_problems, site_reason};
pub use sources::{describe_applied, set_command, source_tree};
pub use subscriptions::undo_target;

/// Marks the Team that `up --demo` creates.
const SAMPLE_LABEL: &str = "tombolo.io/sample";

/// What a report covers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Scope {
    /// Everything in the snapshot.
    #[default]
    Fleet,
    /// The Subscriptions of the snapshot, and only the clusters, Rollouts and overrides that concern them.
    Subscriptions,
    /// One cluster, and the Subscriptions that are bound to it: see [`focus()`].
    Cluster,
}

/// The input of a report. Fields that could not be read stay empty.
#[derive(Debug, Default)]
pub struct Snapshot {
    pub scope: Scope,
    /// ManagedClusters; `None` if they could not be listed.
    pub clusters: Option<Vec<Arc<Value>>>,
    /// The IDs of the clusters whose tunnel is connected; `None` if unknown.
    pub tunnels: Option<BTreeSet<String>>,
    /// Whether clusters need tunnels, and the API that accepts them is not served.
    pub is_hub_missing: bool,
    /// ClusterRegistrationRequests.
    pub requests: Vec<Arc<Value>>,
    pub pedia_clusters: Vec<Arc<Value>>,
    pub subscriptions: Vec<Arc<Value>>,
    pub rollouts: Vec<Arc<Value>>,
    pub sources: Vec<Arc<Value>>,
    pub teams: Vec<Arc<Value>>,
    /// The hub's Namespaces that have a Team's label.
    pub team_namespaces: Vec<Arc<Value>>,
    /// Whether the user is known not to be an administrator.
    pub has_limited_role: bool,
    pub globalizations: Vec<Arc<Value>>,
    pub overrides: Vec<Arc<Value>>,
    pub localizations: Vec<Arc<Value>>,
    /// Manifests and HelmCharts; `None` if they were not listed, and then overrides are not checked.
    pub templates: Option<FeedIndex>,
    /// The [`undo_target`] of each unavailable Subscription, by its UID.
    pub undo_targets: BTreeMap<String, u64>,
    /// The result of each of the [`probes`]: the failing pod, if any, or the error from querying the member.
    pub pods: BTreeMap<Probe, Result<Option<FailingPod>, String>>,
    pub hub: HubState,
    /// While a recovery is open, the clusters that wait for a confirmation.
    pub recovery: Option<Vec<String>>,
    /// What could not be read, and why.
    pub skipped: Vec<String>,
    /// When the snapshot was taken.
    pub now: Timestamp,
}

/// ManagedClusters by `NAMESPACE/NAME`, as `status.bindingClusters` names them.
type Members<'a> = BTreeMap<String, &'a Arc<Value>>;

impl Snapshot {
    fn members(&self) -> Members<'_> {
        let all = self.clusters.iter().flatten();
        all.map(|cluster| (qualified_name(cluster), cluster)).collect()
    }

    /// Returns the Rollout that controls a Subscription.
    pub fn rollout_of(&self, subscription: &Value) -> Option<Arc<Value>> {
        let matching = self
            .rollouts
            .iter()
            .filter(|it| subscription_of(it) == key(subscription));
        distribution::rollout::active(&matching.cloned().collect::<Vec<_>>()).cloned()
    }
}

/// Computes the health report of a snapshot. Errors come before warnings, and causes before their effects.
pub fn report(snapshot: &Snapshot) -> Report {
    let members = snapshot.members();
    let mut problems = Vec::new();
    let covered: BTreeMap<String, &Arc<Value>> = match snapshot.scope {
        Scope::Fleet | Scope::Cluster => members.clone(),
        Scope::Subscriptions => {
            let bound = snapshot
                .subscriptions
                .iter()
                .flat_map(|it| bound_clusters(it, &members));
            bound.map(|cluster| (qualified_name(cluster), cluster)).collect()
        }
    };
    problems.extend(snapshot.is_hub_missing.then(hub::not_installed));
    hub::check(&snapshot.hub, snapshot.now, &mut problems);
    let counts = clusters::check_members(&covered, snapshot.tunnels.as_ref(), &mut problems);
    pauses::check(snapshot, &covered, &mut problems);
    sites::check(snapshot, &covered, &mut problems);
    clusters::check_warnings(&covered, &mut problems);
    teams::check(snapshot, &mut problems);
    let sources = sources::check(snapshot, &mut problems);
    let subscriptions = subscriptions::check_all(snapshot, &members, &mut problems);
    subscriptions::check_rollouts(snapshot, &mut problems);
    replicas::check(snapshot, &members, &mut problems);
    overrides::check(snapshot, &mut problems);
    retained::check(snapshot, &mut problems);
    clusters::check_agents(&covered, &mut problems);
    clusters::check_requests(&snapshot.requests, &mut problems);
    let searched = if snapshot.hub.is_search_missing {
        &[]
    } else {
        &*snapshot.pedia_clusters
    };
    let mut search = clusters::check_search(searched, &mut problems);
    if let Some(search) = search.as_mut().filter(|_| snapshot.hub.search_error.is_some()) {
        // The conditions are stale: they date from when search last ran.
        search.synced = 0;
    }
    let mut problems = triage::merge(problems);
    problems.sort_by_key(|it| (it.in_progress, it.severity));
    Report {
        healthy: problems.iter().all(|it| it.severity != Severity::Error),
        problems,
        clusters: snapshot.clusters.as_ref().map(|_| counts),
        subscriptions,
        sources,
        search,
        skipped: snapshot.skipped.clone(),
    }
}

/// Returns the known clusters that a Subscription is bound to.
fn bound_clusters<'a>(subscription: &Value, members: &Members<'a>) -> Vec<&'a Arc<Value>> {
    let keys = Subscription::view(subscription)
        .status()
        .binding_clusters()
        .iter();
    keys.filter_map(|key| members.get(key).copied()).collect()
}

fn key(object: &Value) -> (&str, &str) {
    (meta::namespace(object), meta::name(object))
}

/// Returns the [`key`] of a Rollout's Subscription.
fn subscription_of(rollout: &Value) -> (&str, &str) {
    (
        meta::namespace(rollout),
        Rollout::view(rollout).spec().subscription(),
    )
}

/// Returns `NAMESPACE/NAME`, or the name of a cluster-scoped object.
pub fn qualified_name(object: &Value) -> String {
    match meta::namespace(object) {
        "" => meta::name(object).to_owned(),
        namespace => format!("{namespace}/{}", meta::name(object)),
    }
}

/// Returns the command-line arguments that name an object. The namespace is explicit, since the context's may differ.
fn cli_args(object: &Value) -> String {
    match meta::namespace(object) {
        "" => meta::name(object).to_owned(),
        namespace => format!("{} -n {namespace}", meta::name(object)),
    }
}

/// Returns the condition of the given type, or null.
pub fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    machinery::conditions::condition(object, kind).unwrap_or(&Value::Null)
}

fn transition_time(condition: &Value) -> Option<Timestamp> {
    text(&condition["lastTransitionTime"]).parse().ok()
}

/// Formats a count with the singular or plural form: `1 cluster is`, `2 clusters are`.
pub fn pluralize(n: usize, one: &str, many: &str) -> String {
    format!("{n} {}", if n == 1 { one } else { many })
}
