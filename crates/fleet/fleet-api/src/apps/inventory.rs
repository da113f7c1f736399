//! FeedInventory: the replicas and scheduling requirements of a Subscription's feeds.

use std::collections::BTreeMap;

use crd_derive::View;
use k8s_openapi::api::core::v1::{Affinity, ResourceRequirements, Toleration};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::feed::Feed;

crd::kind! {
    /// A FeedInventory lists the replicas and resource requirements of the feeds of the Subscription of the same name.
    /// Other controllers may write it.
    FeedInventory {
        /// The feeds' requirements.
        spec: FeedInventorySpec,
    }
}

/// The requirements of a Subscription's feeds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct FeedInventorySpec {
    /// The requirements of each feed, in the Subscription's order.
    pub feeds: Vec<FeedOrder>,
}

/// The requirements of one feed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct FeedOrder {
    /// The feed.
    #[serde(flatten)]
    pub feed: Feed,
    /// Desired number of replicas; unset if the feed has no replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub desired_replicas: Option<i32>,
    /// Scheduling requirements of each replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_requirements: Option<ReplicaRequirements>,
    /// JSON pointer to the number of replicas, such as `/spec/replicas`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_json_path: Option<String>,
}

/// The scheduling requirements of one replica.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaRequirements {
    /// The replica's node selector.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("x-kubernetes-map-type" = "atomic"))]
    pub node_selector: BTreeMap<String, String>,
    /// The replica's tolerations.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tolerations: Vec<Toleration>,
    /// The replica's affinity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<Affinity>,
    /// The replica's resource requests and limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "resources")]
    pub resources: Option<ResourceRequirements>,
}

fn resources(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
    let mut schema = generator.subschema_for::<ResourceRequirements>();
    if let Some(claims) = schema
        .pointer_mut("/properties/claims")
        .and_then(|claims| claims.as_object_mut())
    {
        claims.insert("x-kubernetes-list-type".to_owned(), "map".into());
        claims.insert(
            "x-kubernetes-list-map-keys".to_owned(),
            serde_json::json!(["name"]),
        );
    }
    schema
}

impl<'a> FeedInventoryView<'a> {
    /// Returns the entry of a feed.
    pub fn entry(self, feed: &Feed) -> Option<FeedOrderView<'a>> {
        let mut entries = self.spec().feeds().iter();
        entries.find(|entry| feed.is_same_as_json(entry.json()))
    }
}

impl FeedOrderView<'_> {
    /// Returns whether the feed has replicas to divide.
    pub fn is_divided(self) -> bool {
        self.desired_replicas().is_some()
    }

    /// Returns `desiredReplicas`, unless it is negative.
    pub fn desired(self) -> Option<u64> {
        crd::view::unsigned(self.desired_replicas())
    }
}
