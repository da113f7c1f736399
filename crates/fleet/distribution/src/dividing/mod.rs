//! How a workload's replicas are divided among clusters, and how they move between them.

pub mod division;
pub mod inventory;
pub mod min_available;
pub mod moves;
pub mod replicas;
pub mod scheduler_wait;
pub mod stateful;
pub mod undivided;
