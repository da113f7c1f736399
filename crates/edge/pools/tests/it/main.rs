//! Tests the controllers on an embedded control plane, with the RBAC rules from the install manifests.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod gateways;
mod health;
mod membership;
mod node_pools;
mod nodes;
mod platform;
mod proxy_upgrade;
mod test_cluster;
mod traffic;
mod workloads;
