//! Fleet search: [`sync`] copies the objects of every PediaCluster into a [`catalog::Catalog`], and [`Api`] answers
//! `clusterpedia.io/v1beta1` from it. The two meet only in the catalog and in the status of PediaClusters, so they can
//! run in different processes. It does not know where PediaClusters come from (crate `import`).

mod api;
mod config;
pub mod sync;

pub use api::{Api, Unavailable};
pub use config::{Config, FlagError, Forwarding, Gates};

/// The annotation that names an object's cluster.
pub const CLUSTER_ANNOTATION: &str = "shadow.clusterpedia.io/cluster-name";
/// Holds the member's own resourceVersion where `metadata.resourceVersion` is the fleet's sequence number.
pub const VERSION_ANNOTATION: &str = "search.tombolo.io/resource-version";
