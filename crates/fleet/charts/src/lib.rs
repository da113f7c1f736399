//! What to do about a Helm release, as pure functions: [`spec`] validates what users wrote, [`stored`] reads what Helm
//! recorded in the cluster, [`plan`] compares the two, [`command`] says what to run, and [`status`] what to report.
//!
//! The `helm` crate runs the program. This one knows no processes, clients or clocks, and renders no chart.

pub mod archive;
pub mod command;
mod manifest;
pub mod marks;
pub mod output;
pub mod plan;
pub mod spec;
pub mod status;
pub mod stored;
pub mod workload;

#[cfg(test)]
mod fixtures;
