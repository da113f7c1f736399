//! Determines each cluster's share of a divided feed.
//!
//! The share is an input to rendering a Base, so a member never starts with the full replica count. Equivalent
//! Localizations are generated for users and other programs, but Tombolo does not read them.

use std::sync::Arc;

use fleet_api::apps::{FeedInventory, Subscription};
use fleet_api::{apps, labels, reasons};
use machinery::meta::{self, OwnerReference};
use serde_json::{Value, json};

use crate::action::{Action, Plan};
use crate::feed::Feed;
use crate::labels as names;

/// The name of the override in a generated Localization.
const OVERRIDE_NAME: &str = "dividing scheduling replicas";
/// The highest priority that the CRD allows.
const PRIORITY: u32 = 1_000;

/// One cluster's share of a feed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Share {
    pub feed: Feed,
    /// The JSON pointer to the feed's replica count.
    pub path: String,
    pub replicas: u64,
}

/// How a Base's feeds are divided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Division {
    Undivided,
    /// These feeds are divided; the others are delivered in full.
    Shares(Vec<Share>),
    /// The division is not known yet, so nothing may be delivered.
    Unknown {
        /// The reason of a warning event, if one should be emitted.
        reason: Option<&'static str>,
        message: String,
    },
}

impl Division {
    fn unknown(reason: Option<&'static str>, message: impl Into<String>) -> Self {
        Self::Unknown {
            reason,
            message: message.into(),
        }
    }

    pub fn share(&self, feed: &Feed) -> Option<&Share> {
        match self {
            Self::Shares(shares) => shares.iter().find(|share| share.feed.is_same(feed)),
            Self::Undivided | Self::Unknown { .. } => None,
        }
    }
}

/// Returns the division for a cluster namespace, from the Subscription's status and its FeedInventory.
pub fn for_cluster(subscription: Option<&Value>, inventory: Option<&Value>, namespace: &str) -> Division {
    let Some(subscription) = subscription else {
        return Division::unknown(None, "its Subscription was deleted");
    };
    if !Subscription::view(subscription).is_dividing() {
        return Division::Undivided;
    }
    let status = Subscription::view(subscription).status();
    let mut bound = status.binding_clusters().iter();
    let is_cluster = |key: &str| key.split_once('/').is_some_and(|(it, _)| it == namespace);
    let Some(index) = bound.position(is_cluster) else {
        return Division::unknown(None, "the cluster is no longer bound");
    };
    let Some(replicas) = Some(status.replicas()).filter(|replicas| !replicas.is_empty()) else {
        return Division::Undivided;
    };
    let Some(inventory) = inventory else {
        return Division::unknown(None, "the FeedInventory does not exist");
    };
    let mut shares = Vec::new();
    for entry in FeedInventory::view(inventory).spec().feeds() {
        let feed = entry.feed();
        let list = replicas.at(&feed.key());
        if !entry.is_divided() || list.is_empty() {
            continue;
        }
        let Some(count) = fleet_api::view::unsigned(list.at(index)) else {
            let message = format!("status.replicas of {feed} has no entry for cluster {index}");
            return Division::unknown(Some(reasons::BAD_SCHEDULING_RESULT), message);
        };
        let path = entry.replica_json_path().unwrap_or_default();
        if path.is_empty() {
            let message = format!("replicaJsonPath of {feed} is unset");
            return Division::unknown(Some(reasons::REPLICA_JSON_PATH_UNSET), message);
        }
        shares.push(Share {
            feed,
            path: path.to_owned(),
            replicas: count,
        });
    }
    Division::Shares(shares)
}

/// Returns whether a Localization was generated for a Base.
pub fn is_generated(localization: &Value) -> bool {
    meta::controller(localization).is_some_and(|owner| owner.kind == apps::BASES.kind)
}

/// Creates, updates and deletes a Base's generated Localizations.
pub(crate) fn plan_localizations(
    base: &Value,
    division: &Division,
    localizations: &[Arc<Value>],
    plan: &mut Plan,
) {
    let shares: &[Share] = match division {
        Division::Shares(shares) => shares,
        Division::Undivided => &[],
        Division::Unknown { .. } => return,
    };
    let owned = |it: &&Arc<Value>| meta::controller(it).is_some_and(|owner| owner.uid == meta::uid(base));
    let owned: Vec<&Arc<Value>> = localizations.iter().filter(owned).collect();
    let desired: Vec<Value> = shares.iter().map(|share| localization(base, share)).collect();
    for object in &desired {
        match owned
            .iter()
            .find(|current| meta::name(current) == meta::name(object))
        {
            None => plan.push(Action::Create {
                resource: apps::LOCALIZATIONS,
                object: object.clone(),
            }),
            Some(current) if current["spec"] != object["spec"] => {
                plan.push(Action::patch(
                    &apps::LOCALIZATIONS,
                    current,
                    json!({"spec": object["spec"]}),
                ));
            }
            Some(_) => {}
        }
    }
    for current in owned {
        let is_desired = desired
            .iter()
            .any(|object| meta::name(object) == meta::name(current));
        if !is_desired && !meta::is_deleting(current) {
            plan.push(Action::delete(&apps::LOCALIZATIONS, current));
        }
    }
}

fn localization(base: &Value, share: &Share) -> Value {
    let suffix = names::suffix(&[meta::uid(base), &share.feed.key()], 0);
    let mut owner = OwnerReference::controller_of(base);
    owner.api_version = apps::BASES.api_version();
    owner.kind = apps::BASES.kind.to_string();
    let (created_by, value) = names::created_by();
    let mut object = json!({
        "apiVersion": apps::LOCALIZATIONS.api_version(), "kind": apps::LOCALIZATIONS.kind,
        "metadata": {
            "namespace": meta::namespace(base), "name": format!("{}-{suffix}", meta::name(base)),
            "labels": {created_by: value}, "ownerReferences": [owner.to_value()],
        },
        "spec": {
            "overridePolicy": "ApplyNow", "priority": PRIORITY, "feed": share.feed.to_value(),
            "overrides": [{
                "name": OVERRIDE_NAME, "type": "JSONPatch",
                "value": json!([{"path": share.path, "value": share.replicas, "op": "replace"}]).to_string(),
            }],
        },
    });
    if let Some(subscription) = meta::label(base, labels::SUBSCRIPTION_UID) {
        meta::set_label(&mut object, subscription, &apps::SUBSCRIPTIONS.kind);
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subscription(replicas: &Value) -> Value {
        json!({"spec": {"schedulingStrategy": "Dividing"},
               "status": {"bindingClusters": ["ns-a/a", "ns-b/b"], "replicas": replicas}})
    }

    fn inventory(path: &str) -> Value {
        json!({"spec": {"feeds": [
            {"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "n", "name": "x", "desiredReplicas": 6, "replicaJsonPath": path},
            {"apiVersion": "v1", "kind": "Service", "namespace": "n", "name": "x"},
        ]}})
    }

    #[test]
    fn finds_each_clusters_share() {
        let divided = subscription(&json!({"apps/v1/Deployment/n/x": [4, 2], "v1/Service/n/x": []}));
        for (namespace, expected) in [("ns-a", 4), ("ns-b", 2)] {
            let Division::Shares(shares) =
                for_cluster(Some(&divided), Some(&inventory("/spec/replicas")), namespace)
            else {
                panic!("{namespace}")
            };
            assert_eq!(shares.len(), 1);
            assert_eq!(
                (shares[0].replicas, shares[0].path.as_str()),
                (expected, "/spec/replicas")
            );
        }
        let unknown = |division| match division {
            Division::Unknown { reason, .. } => reason,
            Division::Undivided | Division::Shares(_) => panic!("expected an unknown division"),
        };
        assert_eq!(
            unknown(for_cluster(
                Some(&divided),
                Some(&inventory("/spec/replicas")),
                "ns-c"
            )),
            None
        );
        assert_eq!(unknown(for_cluster(Some(&divided), None, "ns-a")), None);
        assert_eq!(
            unknown(for_cluster(Some(&divided), Some(&inventory("")), "ns-a")),
            Some("ReplicaJsonPathUnset")
        );
        let short = subscription(&json!({"apps/v1/Deployment/n/x": [6]}));
        assert_eq!(
            unknown(for_cluster(Some(&short), Some(&inventory("/x")), "ns-b")),
            Some("BadSchedulingResult")
        );
        assert_eq!(
            for_cluster(Some(&subscription(&json!({}))), None, "ns-a"),
            Division::Undivided
        );
        assert_eq!(
            unknown(for_cluster(None, None, "ns-a")),
            None,
            "an orphaned Base is left unchanged"
        );
    }
}
