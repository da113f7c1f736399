//! The health report of a cluster's sites: a Lease that the controller `sitehealth` renews, with the problems in an
//! annotation. The fleet reads the same format (`fleet_api::problems`).

use serde::{Deserialize, Serialize};

/// The name of the Lease. It is in [`NAMESPACE`](crate::NAMESPACE) whatever the working namespace is, so that readers find it.
pub const LEASE: &str = "tombolo-site-health";
/// On the Lease: a JSON array of [`Problem`]s.
pub const PROBLEMS_ANNOTATION: &str = "edge.tombolo.io/problems";
/// On a Service with pool topology: the pools in which it needs no endpoint, separated by commas, or `*`.
/// On a YurtAppSet, `*` says that it may select no pool.
pub const UNSERVED_POOLS_ANNOTATION: &str = "edge.tombolo.io/unserved-pools";

/// The cause of a [`Problem`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reason {
    PoolOffline,
    PoolNodesNotReady,
    EdgeNodesAtRisk,
    RegionWithoutEndpoint,
    NotReadyInPool,
    NoPoolSelected,
    NoEndpointInPool,
    ProxyUpgradeFailed,
}

/// What is wrong, and with which object. A problem of the pools themselves has no object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subject {
    pub reason: Reason,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub kind: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
}

/// One problem, with all pools that have it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    #[serde(flatten)]
    pub subject: Subject,
    pub message: String,
    /// The first pools by name.
    pub pools: Vec<String>,
    /// The number of all its pools.
    pub pool_count: usize,
    /// When it was first seen, in RFC 3339.
    pub since: String,
}

impl Subject {
    /// Returns a subject without an object.
    pub fn new(reason: Reason) -> Self {
        Self::of(reason, "", &serde_json::Value::Null)
    }

    /// Returns a subject with this object, whose projection may lack its kind.
    pub fn of(reason: Reason, kind: &str, object: &serde_json::Value) -> Self {
        Self {
            reason,
            kind: kind.to_owned(),
            namespace: machinery::meta::namespace(object).to_owned(),
            name: machinery::meta::name(object).to_owned(),
        }
    }
}
