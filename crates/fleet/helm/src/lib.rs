//! Installs, upgrades and uninstalls the HelmReleases of a cluster by running the `helm` program: the same for the agent
//! (`Pull`) and for the controllers (`Push`).
//!
//! [`Helm`] is the program, with its limits and the charts that were pulled; [`Releases`] is the controller of one
//! cluster. What to run and what to report is decided in `charts`. Deliberately absent: whose turn it is, which comes in
//! as a [`Duty`], and where the clients come from.

mod gateway;
mod process;
mod program;
mod pull;
mod releases;

pub use charts::command::Schema;

pub use crate::process::Error;
pub use crate::program::{Helm, Invocation, Model, Options};
pub use crate::pull::Chart;
pub use crate::releases::{Approval, Duty, Releases};
