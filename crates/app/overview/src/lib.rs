//! The health of a fleet as a value: [`report`] turns a [`Snapshot`] of the hub's objects into a serializable [`Report`].
//!
//! It knows no client, clock or terminal. A caller fills the snapshot in two rounds: first the lists of the hub, then what
//! [`probes`] asks for, which grows with the number of problems and not with the fleet.

mod clusters;
mod focus;
mod hub;
mod model;
mod overrides;
mod permissions;
mod pods;
mod subscriptions;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use distribution::FeedIndex;
use jiff::Timestamp;
use machinery::json::items;
use machinery::meta;
use serde_json::Value;

pub use clusters::{examples, lost_tunnel, search_lag};
pub use focus::focus;
pub use hub::HubState;
pub use model::{
    ClusterCounts, FeedStatus, Hint, PodCause, Problem, Report, RolloutStatus, SearchStatus, Severity,
    SubscriptionStatus,
};
pub use pods::{FailingPod, Probe, failing_pod, probes, workloads};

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

/// The objects that a report is made of. What could not be read stays empty.
#[derive(Debug, Default)]
pub struct Snapshot {
    /// What the report covers.
    pub scope: Scope,
    /// ManagedClusters; `None` if they could not be listed.
    pub clusters: Option<Vec<Arc<Value>>>,
    /// The ids of the clusters whose tunnel is connected; `None` if unknown.
    pub tunnels: Option<BTreeSet<String>>,
    /// ClusterRegistrationRequests.
    pub requests: Vec<Arc<Value>>,
    /// PediaClusters.
    pub pedia_clusters: Vec<Arc<Value>>,
    /// Subscriptions.
    pub subscriptions: Vec<Arc<Value>>,
    /// Rollouts.
    pub rollouts: Vec<Arc<Value>>,
    /// Globalizations.
    pub globalizations: Vec<Arc<Value>>,
    /// Localizations.
    pub localizations: Vec<Arc<Value>>,
    /// Manifests and HelmCharts; `None` if they were not listed, and then overrides are not checked.
    pub templates: Option<FeedIndex>,
    /// The UIDs of the Subscriptions whose history has an earlier revision.
    pub revertible: BTreeSet<String>,
    /// The outcome of each of [`probes`]: the pod at fault if there is one, or why the member could not be asked.
    pub pods: BTreeMap<Probe, Result<Option<FailingPod>, String>>,
    /// What the hub says of itself.
    pub hub: HubState,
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
        all.map(|cluster| (qualified(cluster), cluster)).collect()
    }

    /// The Rollout in charge of a Subscription.
    pub fn rollout_of(&self, subscription: &Value) -> Option<Arc<Value>> {
        let own = self.rollouts.iter().filter(|it| is_rollout_of(it, subscription));
        distribution::rollout::in_charge(&own.cloned().collect::<Vec<_>>()).cloned()
    }
}

/// The health of what a snapshot holds. Errors come before warnings, and causes before their effects.
pub fn report(snapshot: &Snapshot) -> Report {
    let members = snapshot.members();
    let mut problems = Vec::new();
    let covered: BTreeMap<String, &Arc<Value>> = match snapshot.scope {
        Scope::Fleet | Scope::Cluster => members.clone(),
        Scope::Subscriptions => {
            let bound = snapshot.subscriptions.iter().flat_map(|it| bound(it, &members));
            bound.map(|cluster| (qualified(cluster), cluster)).collect()
        }
    };
    hub::check(&snapshot.hub, &mut problems);
    let counts = clusters::members(&covered, snapshot.tunnels.as_ref(), &mut problems);
    clusters::notices(&covered, &mut problems);
    let subscriptions = subscriptions::all(snapshot, &members, &mut problems);
    subscriptions::rollouts(snapshot, &mut problems);
    overrides::check(snapshot, &mut problems);
    clusters::requests(&snapshot.requests, &mut problems);
    let mut search = clusters::search(&snapshot.pedia_clusters, &mut problems);
    if let Some(search) = search.as_mut().filter(|_| snapshot.hub.search_error.is_some()) {
        // The conditions are those of the last time that search ran.
        search.synced = 0;
    }
    problems.sort_by_key(|problem| problem.severity);
    Report {
        healthy: problems.iter().all(|it| it.severity != Severity::Error),
        problems,
        clusters: snapshot.clusters.as_ref().map(|_| counts),
        subscriptions,
        search,
        skipped: snapshot.skipped.clone(),
    }
}

/// The known clusters that a Subscription is bound to.
fn bound<'a>(subscription: &Value, members: &Members<'a>) -> Vec<&'a Arc<Value>> {
    let keys = items(&subscription["status"]["bindingClusters"]);
    keys.filter_map(|key| members.get(key.as_str()?).copied())
        .collect()
}

fn is_rollout_of(rollout: &Value, subscription: &Value) -> bool {
    meta::namespace(rollout) == meta::namespace(subscription)
        && rollout["spec"]["subscription"] == meta::name(subscription)
}

/// `NAMESPACE/NAME`, or the name of a cluster-scoped object.
pub fn qualified(object: &Value) -> String {
    match meta::namespace(object) {
        "" => meta::name(object).to_owned(),
        namespace => format!("{namespace}/{}", meta::name(object)),
    }
}

/// How a command names an object. The namespace is always given, since the context's may be another.
fn arguments(object: &Value) -> String {
    match meta::namespace(object) {
        "" => meta::name(object).to_owned(),
        namespace => format!("{} -n {namespace}", meta::name(object)),
    }
}

/// The condition of a type; null if there is none.
pub fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    let found = items(&object["status"]["conditions"]).find(|it| it["type"] == kind);
    found.unwrap_or(&Value::Null)
}

/// A string; empty for any other value.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn since(condition: &Value) -> Option<Timestamp> {
    text(&condition["lastTransitionTime"]).parse().ok()
}

/// `1 cluster is`, `2 clusters are`.
pub fn count(n: usize, one: &str, many: &str) -> String {
    format!("{n} {}", if n == 1 { one } else { many })
}
