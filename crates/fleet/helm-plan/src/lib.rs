//! Pure logic for Helm releases. [`spec`] validates what users wrote, [`stored`] reads what Helm recorded in the
//! cluster, [`plan`] compares the two, [`command`] builds the command lines and [`status`] builds the status.
//!
//! The `helm` crate runs the binary. This crate uses no processes, clients or clocks, and renders no chart.

pub mod archive;
pub mod command;
pub mod docker;
pub mod manifest;
pub mod markers;
pub mod output;
pub mod ownership;
pub mod patches;
pub mod plan;
pub mod remediation;
pub mod skipped;
pub mod spec;
pub mod status;
pub mod stored;
pub mod testing;
pub mod workload;

#[cfg(test)]
mod fixtures;
