//! Types that several kinds share.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The pattern of a cluster id: a UUID, hex digits in either case.
pub(crate) const UUID: &str = "^[0-9a-fA-F]{8}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{12}$";
/// The pattern of a cluster name.
pub(crate) const CLUSTER_NAME: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?([a-z0-9]([-a-z0-9]*[a-z0-9]))*";

/// A reference to an object that is delivered to member clusters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Feed {
    /// Kind of the object.
    pub kind: String,
    /// API group and version of the object.
    pub api_version: String,
    /// Namespace of the object; unset for a cluster-scoped object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Name of the object.
    pub name: String,
}
