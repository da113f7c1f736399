//! The plans of the node pool controllers, and the defaults, validation ([`admission`]) and [`conversion`] of their
//! kinds. Objects are JSON; time is an argument. No I/O: the `pools` crate watches and writes.

pub mod admission;
pub mod conversion;
pub mod node;
pub mod node_pool;
pub mod project;
