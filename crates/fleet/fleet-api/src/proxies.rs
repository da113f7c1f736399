//! `proxies.clusternet.io/v1alpha1`: the tunnel and the cluster proxy, served by the hub alone.

use machinery::ApiResource;

pub const GROUP: &str = "proxies.clusternet.io";
pub const VERSION: &str = "v1alpha1";
/// The discovery name of the subresource from which a member fetches its Descriptions' payloads.
pub const PAYLOADS: &str = "sockets/payloads";
/// The subresource that lists the objects that the hub's Subscriptions still require in a member.
pub const DEMAND: &str = "sockets/demand";
/// In `ManagedCluster.status.features`: the agent is Tombolo's, and so is its hub, which serves [`DEMAND`].
pub const DEMAND_FEATURE: &str = "demand";
/// In `ManagedCluster.status.features`: the agent uses the longer intervals of a metered link.
pub const METERED_FEATURE: &str = "metered";
/// `true` or `false` on a ManagedCluster. It overrides the agent's `--metered`.
pub const METERED_ANNOTATION: &str = "clusters.tombolo.io/metered";
/// The subresource that issues an administrator a token for [`AS_PERSON`].
pub const MEMBER_TOKEN: &str = "members/token";
/// The subresource that forwards a request to a member for the person whom the caller's token is bound to.
pub const AS_PERSON: &str = "people/proxy";
pub const SOCKETS: ApiResource = ApiResource::cluster(GROUP, VERSION, "sockets", "Socket");

/// Returns the path of a cluster's `RESOURCE/SUBRESOURCE` on the hub.
pub fn path(subresource: &str, cluster_id: &str) -> String {
    let path = subresource.replace('/', &format!("/{cluster_id}/"));
    format!("/apis/{GROUP}/{VERSION}/{path}")
}

/// Returns the path on the hub below which a member's API server sees the caller's own identity.
pub fn as_caller_path(cluster_id: &str) -> String {
    path(crate::teams::AS_CALLER, cluster_id)
}
