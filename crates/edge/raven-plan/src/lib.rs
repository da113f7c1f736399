//! Plans the cross-region pod network: from the Gateways, [`plan()`] computes one node's WireGuard peers, links,
//! routes, rules and nftables table. No sockets, no netlink, no clock. IPv4 only.

pub mod diagnosis;
mod key;
pub mod lease;
mod nat;
pub mod network;
mod nftables;
mod plan;
mod region;
pub mod report;
mod subnets;

pub use key::PublicKey;
pub use nat::NatType;
pub use plan::{CandidateEndpoint, Host, Peer, Plan, RemoteRegion, Role, Settings, Tunnel, plan};
pub use region::{Problem, read_gateway};
pub use subnets::SubnetMap;
