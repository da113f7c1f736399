//! The Subscription of an agent upgrade, which names its clusters by ID.

use fleet_api::apps::{MANIFESTS, SUBSCRIPTIONS, Subscription};
use fleet_api::labels::CLUSTER_ID;
use machinery::json::strings;
use machinery::meta;
use serde_json::{Value, json};

use crate::Action;

/// The prefix of an upgrade's name in the system namespace.
pub const PREFIX: &str = "agent-upgrade-";

pub fn subscribers(ids: &[&str]) -> Value {
    json!([{"clusterAffinity": {"matchExpressions": [{"key": CLUSTER_ID, "operator": "In", "values": ids}]}}])
}

pub fn cluster_ids(upgrade: &Value) -> Vec<&str> {
    let all = Subscription::view(upgrade).spec().subscribers().iter();
    all.flat_map(|it| strings(&it.cluster_affinity()["matchExpressions"][0]["values"]))
        .collect()
}

/// Takes a removed cluster out of an upgrade, and deletes the upgrade with its last cluster. A cluster that joins again
/// has the same ID, and would get the upgrade's image whatever it has joined with.
pub fn withdraw(subscription: &Value, cluster_id: &str, reserved_namespace: &str) -> Vec<Action> {
    let (name, mut ids) = (meta::name(subscription), cluster_ids(subscription));
    if !name.starts_with(PREFIX) || meta::is_deleting(subscription) || !ids.contains(&cluster_id) {
        return Vec::new();
    }
    ids.retain(|it| *it != cluster_id);
    if ids.is_empty() {
        let name = format!("jobs.{}.{name}", meta::namespace(subscription));
        let job = json!({"metadata": {"namespace": reserved_namespace, "name": name}});
        return vec![
            Action::delete(&SUBSCRIPTIONS, subscription),
            Action::delete(&MANIFESTS, &job),
        ];
    }
    let patch = json!({
        "metadata": {"resourceVersion": meta::resource_version(subscription)},
        "spec": {"subscribers": subscribers(&ids)},
    });
    vec![Action::patch(&SUBSCRIPTIONS, subscription, patch)]
}
