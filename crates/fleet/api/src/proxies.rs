//! `proxies.clusternet.io/v1alpha1`: the tunnel and the cluster proxy, served by the hub alone.

use machinery::ApiResource;

pub const GROUP: &str = "proxies.clusternet.io";
pub const VERSION: &str = "v1alpha1";
/// The discovery name of the subresource from which a member fetches its Descriptions' payloads.
pub const PAYLOADS: &str = "sockets/payloads";
/// The subresource that lists the objects that the hub's Subscriptions still require in a member.
pub const DEMAND: &str = "sockets/demand";
/// In `ManagedCluster.status.features`: the agent reads [`DEMAND`] before it deletes anything.
pub const DEMAND_FEATURE: &str = "demand";
pub const SOCKETS: ApiResource = ApiResource::cluster(GROUP, VERSION, "sockets", "Socket");
