//! The node pool controllers and their webhooks, in place of Yurt-Manager: the shell around `pooling`'s plans. The
//! entry point is [`run`]. It does not know the node proxy.

mod config;
mod controllers;
pub mod install;
mod manifest_upgrade;

pub use config::{Config, ConfigError};
pub use controllers::{CONTROLLERS, Registration, run};
pub use manifest_upgrade::{ManifestUpgrade, UpgradeError};
