//! Simulated clusters: nodes and workloads in an embedded control plane, whose pods start, fail and stop as configured.
//! Each node's version and operating system identify it as simulated.
//!
//! Every controller is a pure function from a [`snapshot::Snapshot`] to [`action::Action`]s; [`run`] watches, plans
//! and applies. There is no container runtime, network or storage, so PersistentVolumeClaims stay Pending.
//!
//! The names of new pods derive from a random seed. The seed stays the same while created pods are missing from the
//! snapshot, so planning again produces the same names instead of extra pods.

pub mod action;
mod backend;
pub mod behaviour;
mod budgets;
mod claims;
mod commands;
mod container_logs;
mod daemonsets;
mod deployments;
mod exec;
pub mod fuzz;
mod jobs;
mod kubelet;
mod metrics;
mod nodes;
mod owned_objects;
mod plan;
mod replicasets;
mod runner;
mod scheduling;
pub mod snapshot;
mod spdy;
mod statefulsets;
mod streams;
mod upgrade;

pub use backend::SimulatedPods;
pub use metrics::SimulatedMetrics;
pub use nodes::NodeSpec;
pub use plan::{Plan, plan};
pub use runner::{Config, Error, run};
