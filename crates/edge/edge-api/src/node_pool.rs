//! NodePool in its three versions: a group of nodes, usually one site.

use std::collections::BTreeMap;
use std::fmt;

use crd::{Column, Crd, Scope, Version};
use crd_derive::View;
use k8s_openapi::api::core::v1::Taint;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::APPS_GROUP;

crd::kind! {
    /// A group of nodes, usually one site.
    NodePool {
        /// The pool's settings, and the attributes applied to its nodes.
        spec: Option<Spec>,
        /// The pool's nodes and leaders.
        status: Option<Status>,
    }
}

crd::kind! {
    /// A group of nodes, usually one site.
    NodePoolV1beta1 {
        /// The pool's settings, and the attributes applied to its nodes.
        spec: Option<SpecV1beta1>,
        /// The pool's nodes.
        status: Option<Members>,
    }
}

crd::kind! {
    /// A group of nodes, usually one site.
    NodePoolV1alpha1 {
        /// The pool's settings, and the attributes applied to its nodes.
        spec: Option<SpecV1alpha1>,
        /// The pool's nodes.
        status: Option<Members>,
    }
}

/// The fields that the spec has in every version.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
pub struct CommonSpec {
    /// `Edge` (the default) or `Cloud`. Immutable.
    pub r#type: Option<String>,
    /// Labels for every node of the pool.
    pub labels: Option<BTreeMap<String, String>>,
    /// Annotations for every node of the pool.
    pub annotations: Option<BTreeMap<String, String>>,
    /// Taints for every node of the pool.
    pub taints: Option<Vec<Taint>>,
}

/// The spec of v1alpha1.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
pub struct SpecV1alpha1 {
    /// The fields of every version.
    #[serde(flatten)]
    pub common: CommonSpec,
    /// Has no effect: nodes join a pool by their label `apps.openyurt.io/nodepool`.
    pub selector: Option<LabelSelector>,
}

/// The spec of v1beta1.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct SpecV1beta1 {
    /// The fields of every version.
    #[serde(flatten)]
    pub common: CommonSpec,
    /// The nodes have no pod network. Only for Edge pools. Immutable.
    pub host_network: Option<bool>,
}

/// The spec of v1beta2.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Spec {
    /// The fields of v1beta1.
    #[serde(flatten)]
    pub v1beta1: SpecV1beta1,
    /// The nodes reach each other directly. Immutable.
    pub inter_connectivity: Option<bool>,
    /// Elect leaders, whose edge proxies serve the pool-scope resources to the other nodes.
    pub enable_leader_election: Option<bool>,
    /// `random` (the default): any ready node may lead. `mark`: only those that `leaderNodeLabelSelector` selects.
    pub leader_election_strategy: Option<String>,
    /// The labels of the nodes that may lead, under the strategy `mark`.
    pub leader_node_label_selector: Option<BTreeMap<String, String>>,
    /// How many leaders to elect. Default 1.
    pub leader_replicas: Option<i32>,
    /// The resources that the leaders watch for the whole pool. A new pool always has Services and EndpointSlices.
    pub pool_scope_metadata: Option<Vec<Resource>>,
}

/// A resource of the API.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
pub struct Resource {
    /// The API group; empty for the core group.
    pub group: String,
    /// The version.
    pub version: String,
    /// The lower-case plural.
    pub resource: String,
}

/// The status before v1beta2.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Members {
    /// The names of the pool's nodes, sorted.
    pub nodes: Option<Vec<String>>,
    /// The number of ready nodes.
    pub ready_node_num: Option<i32>,
    /// The number of nodes that are not ready.
    pub unready_node_num: Option<i32>,
}

/// The status of v1beta2.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// The pool's nodes.
    #[serde(flatten)]
    pub members: Members,
    /// `LeaderReady`, while leader election is enabled, and `ProxyUpgraded` after `tombolo edge upgrade`.
    pub conditions: Option<Vec<crate::app_set::LenientCondition>>,
    /// The leaders.
    pub leader_endpoints: Option<Vec<Leader>>,
    /// When the leaders last changed.
    pub leader_last_elected_time: Option<Time>,
    /// How many leaders there are.
    pub leader_num: Option<i32>,
    /// The state of the upgrade that the condition `ProxyUpgraded` describes.
    pub proxy_upgrade: Option<ProxyUpgrade>,
}

/// What the controller must remember of a pool's upgrade, because it outlasts the Jobs and the nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ProxyUpgrade {
    /// The requested image.
    pub image: String,
    /// The revision of the request.
    pub revision: i64,
    /// Whether a node has a Job, or has failed.
    pub active: bool,
    /// The first failure, which has stopped the upgrade.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<NodeFailure>,
    /// The pool that has failed with this image. This one waits until that one has the image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_by: Option<String>,
}

/// The failed upgrade of a node's proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct NodeFailure {
    /// The name of the Node.
    pub node_name: String,
    /// Why it failed.
    pub cause: String,
}

impl fmt::Display for NodeFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {}: {}", self.node_name, self.cause)
    }
}

/// A leader of a pool.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Leader {
    /// The name of its Node.
    pub node_name: String,
    /// The node's InternalIP.
    pub address: String,
}

impl<'a> SpecView<'a> {
    /// Returns the fields that every version has.
    pub fn common(self) -> CommonSpecView<'a> {
        self.v1beta1().common()
    }

    pub fn is_host_network(self) -> bool {
        self.v1beta1().host_network() == Some(true)
    }
}

impl NodePoolView<'_> {
    pub fn has_ready_node(self) -> bool {
        self.status().members().ready_node_num() > Some(0)
    }
}

const TYPE: Column = Column::text("Type", ".spec.type");
const READY: Column = Column::new("ReadyNodes", ".status.readyNodeNum", "integer");
const NOT_READY: Column = Column::new("NotReadyNodes", ".status.unreadyNodeNum", "integer");
const LEADERS: Column = Column::new("LeaderNodes", ".status.leaderNum", "integer");
const ELECTED: Column = Column::new("LeaderElectionAge", ".status.leaderLastElectedTime", "date");
const AGE: Column = Column::age("Age");

pub(crate) fn crd() -> Value {
    let crd = Crd {
        group: APPS_GROUP,
        kind: "NodePool",
        plural: "nodepools",
        scope: Scope::Cluster,
        short_names: &["np"],
        categories: &["yurt"],
        versions: &[
            Version {
                deprecated: Some(
                    "apps.openyurt.io/v1alpha1 NodePool is deprecated; use apps.openyurt.io/v1beta2",
                ),
                status: true,
                columns: &[TYPE, READY, NOT_READY, AGE],
                ..Version::new("v1alpha1", NodePoolV1alpha1::json_schema)
            },
            Version {
                status: true,
                columns: &[TYPE, READY, NOT_READY, AGE],
                ..Version::new("v1beta1", NodePoolV1beta1::json_schema)
            },
            Version {
                storage: true,
                status: true,
                columns: &[TYPE, READY, NOT_READY, LEADERS, ELECTED, AGE],
                ..Version::new("v1beta2", NodePool::json_schema)
            },
        ],
        conversion: crate::WEBHOOK_CONVERSION,
    };
    crd.generate().expect("v1beta2 is the one storage version")
}
