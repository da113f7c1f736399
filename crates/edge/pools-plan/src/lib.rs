//! The plans of the node pool controllers, and the defaults, validation ([`admission`]) and [`conversion`] of their
//! kinds. Objects are JSON; time is an argument. No I/O: the `pools` crate watches and writes.

pub mod admission;
pub mod app_set;
pub mod autonomy;
pub mod conversion;
pub mod csr;
pub mod daemon_set;
pub mod gateway;
pub mod health;
pub mod load_balancer;
pub mod node;
pub mod node_conversion;
pub mod node_pool;
pub mod platform;
pub mod project;
pub mod static_set;
mod template;
pub mod topology;
mod upgrade;
