//! Narrows a snapshot to one cluster.

use std::sync::Arc;

use fleet_api::apps::Subscription;
use fleet_api::cause::{self, Cause, Group, Reason};
use fleet_api::feed::Feed;
use fleet_api::{labels, reasons};
use machinery::meta;
use serde_json::{Value, json};

use super::{Scope, Snapshot, condition, qualified_name};

/// Narrows a snapshot to one cluster and the Subscriptions bound to it, as if it were their only cluster. Their status
/// is computed from the cluster's `bases` and `descriptions`, since in a large fleet the stored status lists only
/// examples.
pub fn focus(
    snapshot: &mut Snapshot,
    cluster: Arc<Value>,
    bases: &[Arc<Value>],
    descriptions: &[Arc<Value>],
) {
    let key = qualified_name(&cluster);
    let subscriptions = &mut snapshot.subscriptions;
    subscriptions.retain(|it| {
        Subscription::view(it)
            .status()
            .binding_clusters()
            .iter()
            .any(|bound| bound == key)
    });
    for subscription in subscriptions {
        *subscription = Arc::new(narrow_subscription(subscription, &cluster, bases, descriptions));
    }
    snapshot.pedia_clusters.retain(|it| {
        let member = search_api::PediaCluster::view(it).spec().managed_cluster();
        (member.namespace(), member.name()) == (meta::namespace(&cluster), meta::name(&cluster))
    });
    snapshot.requests.clear();
    snapshot.sources.retain(|source| {
        snapshot
            .subscriptions
            .iter()
            .any(|it| qualified_name(it) == qualified_name(source))
    });
    snapshot.globalizations.clear();
    snapshot.localizations.clear();
    (snapshot.scope, snapshot.clusters) = (Scope::Cluster, Some(vec![cluster]));
}

fn narrow_subscription(
    subscription: &Value,
    cluster: &Arc<Value>,
    bases: &[Arc<Value>],
    descriptions: &[Arc<Value>],
) -> Value {
    let mut own_descriptions = descriptions.to_vec();
    own_descriptions.retain(|it| meta::label(it, labels::SUBSCRIPTION_UID) == Some(meta::uid(subscription)));
    let feeds = Feed::all_from_spec(subscription);
    let states = distribution::status::feed_states(subscription, &feeds, cluster, &own_descriptions);
    let group = |cause: Cause| Group::new(cause, (1, 1), vec![meta::name(cluster).to_owned()]);
    let blocked = distribution::status::blocked(subscription, bases);
    let mut causes = Vec::from_iter(blocked.map(|it| group(Reason::Other(it.to_owned()).into())));
    let mut statuses = Vec::new();
    for (feed, state) in feeds.iter().zip(states).filter(|it| !it.1.is_absent) {
        let (mut status, available) = (feed.to_value(), state.cause.is_none());
        let replicas = state
            .replicas
            .map(|(ready, all)| json!({"readyReplicas": ready, "replicas": all}));
        status["feedStatusSummary"] = json!({"available": available, "replicaStatus": replicas});
        status["feedStatusDetails"] = json!([{"clusterId": fleet_api::clusters::ManagedCluster::view(cluster).spec().cluster_id(), "available": available}]);
        statuses.push(status);
        causes.extend(
            state
                .cause
                .map(|it| group(Cause::about(feed.clone(), Reason::Other(it)))),
        );
    }
    let mut available = condition(subscription, reasons::AVAILABLE).clone();
    if !meta::is_deleting(subscription) {
        available["type"] = json!(reasons::AVAILABLE);
        available["status"] = json!(if causes.is_empty() { "True" } else { "False" });
        available["message"] = json!(cause::join(&causes));
    }
    let mut narrowed = subscription.clone();
    narrowed["status"] = json!({
        "bindingClusters": [qualified_name(cluster)], "completedReleases": u8::from(causes.is_empty()),
        "aggregatedStatuses": statuses,
        "conditions": [condition(subscription, reasons::SCHEDULED_CONDITION), available],
    });
    narrowed
}
