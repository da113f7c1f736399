//! Narrows a snapshot to one cluster.

use std::sync::Arc;

use fleet_api::apps::Subscription;
use fleet_api::cause::{self, Cause, Group, Message, Reason};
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
    let group = |causes| Group::new(causes, (1, 1), vec![meta::name(cluster).to_owned()]);
    let blocked = distribution::status::blocked(subscription, bases);
    let mut causes = Vec::from_iter(blocked.map(|it| group(it.causes())));
    // What the cluster says about all its objects is the cause of each of them, and is listed once.
    let mut unapplied = Vec::from_iter(
        own_descriptions
            .iter()
            .filter_map(|it| distribution::status::unapplied(it)),
    );
    unapplied.dedup();
    let unapplied = Vec::from_iter(unapplied.iter().flat_map(Message::causes));
    let mut statuses = Vec::new();
    // Without the cluster's conditions, these are what it last reported.
    let reported =
        distribution::status::feed_states(subscription, &feeds, &Arc::default(), &own_descriptions);
    for ((feed, last), state) in feeds
        .iter()
        .zip(reported)
        .zip(states)
        .filter(|it| !it.1.is_absent)
    {
        let (mut status, available) = (feed.to_value(), state.cause.is_none());
        let replicas = state
            .replicas
            .map(|(ready, all)| json!({"readyReplicas": ready, "replicas": all}));
        status["feedStatusSummary"] = json!({"available": available, "replicaStatus": replicas});
        status["feedStatusDetails"] = json!([{"clusterId": fleet_api::clusters::ManagedCluster::view(cluster).spec().cluster_id(), "available": available}]);
        statuses.push(status);
        for message in state.cause.into_iter().chain(last.cause) {
            let mut own = message.causes();
            let is_about_feed = |it: &Cause| {
                it.object.is_none() && matches!(it.reason, Reason::Other(_) | Reason::Unavailable(_))
            };
            let is_reported = unapplied
                .iter()
                .any(|it| message.to_string().starts_with(&it.to_string()));
            if own.first().is_some_and(is_about_feed) && !is_reported {
                own = vec![Cause::about(feed.clone(), Reason::Other(message.to_string()))];
            }
            for new in own.into_iter().map(|it| group(vec![it])) {
                if !causes.contains(&new) {
                    causes.push(new);
                }
            }
        }
    }
    // A chart's own state says only that it is not deployed.
    let of_charts = unapplied
        .iter()
        .filter(|it| it.object.as_ref().is_some_and(Feed::is_chart));
    for new in of_charts.map(|it| group(vec![it.clone()])) {
        if !causes.contains(&new) {
            causes.push(new);
        }
    }
    let mut available = condition(subscription, reasons::AVAILABLE).clone();
    if !meta::is_deleting(subscription) {
        available["type"] = json!(reasons::AVAILABLE);
        available["status"] = json!(if causes.is_empty() { "True" } else { "False" });
        cause::set(&mut available, &causes);
    }
    let mut applied =
        json!({"type": reasons::APPLIED, "status": if unapplied.is_empty() { "True" } else { "False" }});
    cause::set(&mut applied, &[unapplied.into()]);
    let mut narrowed = subscription.clone();
    narrowed["status"] = json!({
        "bindingClusters": [qualified_name(cluster)], "completedReleases": u8::from(causes.is_empty()),
        "aggregatedStatuses": statuses,
        "conditions": [condition(subscription, reasons::SCHEDULED_CONDITION), applied, available],
    });
    narrowed
}
