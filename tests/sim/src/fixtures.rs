//! The objects that the scenarios deliver.

use clock::SplitMix;
use fleet_api::{annotations, apps};

use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::fleet::SIDE;
use super::invariants::NOTE;
use super::world::APP_LABEL;

/// The sample application: the same shape as `examples/nginx`.
pub(crate) const NAMESPACE: &str = "web";
pub(crate) const NAME: &str = "nginx";

/// How replicas are assigned to clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Strategy {
    /// Each cluster gets all.
    Replicated,
    /// Each cluster gets its share, and `floor` percent of the replicas must be ready at any time.
    Divided { floor: Option<u64> },
}

impl Strategy {
    pub(crate) fn choose(random: &mut SplitMix) -> Self {
        match random.below(4) {
            0 | 1 => Self::Replicated,
            2 => Self::Divided { floor: None },
            _ => Self::Divided {
                floor: Some(50 + random.below(51) as u64),
            },
        }
    }
}

pub(crate) fn templates(replicas: u64) -> [Value; 3] {
    let app = json!({"app": NAME});
    [
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}}),
        json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": {"name": NAME, "namespace": NAMESPACE, "labels": app},
            "spec": {"selector": app, "ports": [{"name": "http", "port": 80, "targetPort": 80}]},
        }),
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": NAME, "namespace": NAMESPACE, "labels": app},
            "spec": {
                "replicas": replicas, "selector": {"matchLabels": app},
                "template": {
                    "metadata": {"labels": app},
                    "spec": {"containers": [{"name": "nginx", "image": "nginx:1.29", "resources": {
                        "requests": {"cpu": "100m", "memory": "64Mi"},
                    }}]},
                },
            },
        }),
    ]
}

pub(crate) fn subscription(strategy: Strategy, weights: [u64; 2]) -> Value {
    let feeds: Vec<Value> = templates(0).iter().map(feed).collect();
    let mut subscription = json!({
        "apiVersion": apps::SUBSCRIPTIONS.api_version(), "kind": "Subscription",
        "metadata": {"name": NAME, "namespace": "default"},
        "spec": {"schedulingStrategy": "Replication", "subscribers": subscribers(weights), "feeds": feeds},
    });
    if let Strategy::Divided { floor } = strategy {
        subscription["spec"]["schedulingStrategy"] = json!("Dividing");
        subscription["spec"]["dividingScheduling"] = json!({"type": "Static"});
        if let Some(floor) = floor {
            subscription["metadata"]["annotations"] =
                json!({annotations::MIN_AVAILABLE: format!("{floor}%")});
        }
    }
    subscription
}

pub(crate) fn feed(object: &Value) -> Value {
    let mut feed = json!({
        "apiVersion": object["apiVersion"], "kind": object["kind"], "name": meta::name(object),
    });
    if !meta::namespace(object).is_empty() {
        feed["namespace"] = json!(meta::namespace(object));
    }
    feed
}

/// Returns the subscribers that select the application's clusters, one for each side.
pub(crate) fn subscribers(weights: [u64; 2]) -> Value {
    let subscriber = |side: &str, weight: u64| json!({"clusterAffinity": {"matchLabels": {APP_LABEL.0: APP_LABEL.1, SIDE: side}}, "weight": weight});
    json!([subscriber("left", weights[0]), subscriber("right", weights[1])])
}

/// Returns a Localization that annotates the Deployment in one cluster.
pub(crate) fn localization(namespace: &str, note: &str) -> Value {
    let deployment = feed(&templates(0)[2]);
    let value = json!({"metadata": {"annotations": {NOTE: note}}});
    json!({
        "apiVersion": apps::LOCALIZATIONS.api_version(), "kind": "Localization",
        "metadata": {"name": NOTE, "namespace": namespace},
        "spec": {"overridePolicy": "ApplyNow", "feed": deployment, "overrides": [
            {"name": NOTE, "type": "MergePatch", "value": value.to_string()},
        ]},
    })
}

/// Returns the shadow resource for an object's kind, where a write creates a template.
pub(crate) fn shadow(object: &Value) -> ApiResource {
    let ApiResource {
        plural,
        kind,
        namespaced,
        ..
    } = super::helm::resource(object).clone();
    ApiResource {
        group: "shadow".into(),
        version: "v1alpha1".into(),
        plural,
        kind,
        namespaced,
    }
}

pub(crate) fn namespace(object: &Value) -> Option<&str> {
    Some(meta::namespace(object)).filter(|namespace| !namespace.is_empty())
}
