//! Table-driven and property tests of the plans and the webhooks.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod app_sets;
mod autonomy;
mod certificates;
mod gateways;
mod health;
mod match_conditions;
mod node_conversion;
mod node_pools;
mod objects;
mod platform;
mod pool_leaders;
mod pool_webhooks;
mod traffic;
mod upgrades;
