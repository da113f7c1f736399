//! Installs, upgrades and uninstalls a cluster's HelmReleases by running the `helm` binary. The agent (`Pull`) and the
//! controllers (`Push`) both use this crate.
//!
//! [`Helm`] wraps the binary with its limits and a chart cache, and [`Releases`] is the controller for one cluster. The
//! `helm-plan` crate decides what to run and what to report. This crate does not build clients or decide who deploys: the
//! caller passes that as a [`Mode`].

mod admission;
mod credential_helpers;
mod error;
mod gateway;
mod history;
pub mod post_render;
mod program;
mod pull;
pub mod registry;
mod releases;
mod render;

pub use helm_plan::command::Schema;

pub use crate::admission::{Admission, Verdict, Write};
pub use crate::credential_helpers::CredentialHelper;
pub use crate::error::Error;
pub use crate::history::hand_back;
pub use crate::program::{Helm, Invocation, Model, Options};
pub use crate::pull::Chart;
pub use crate::releases::{Approval, Mode, Releases};
pub use crate::render::Render;
