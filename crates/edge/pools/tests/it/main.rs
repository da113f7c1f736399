//! The controllers on an embedded control plane, with the RBAC rules that are shipped.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod gateways;
mod node_pools;
mod nodes;
mod platform;
mod traffic;
mod workloads;
mod world;
