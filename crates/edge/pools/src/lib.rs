//! The node pool controllers and their webhooks, in place of Yurt-Manager: the I/O layer around `pools-plan`'s plans.
//! The entry type is [`Server`]. It does not depend on the node proxy.

mod config;
mod controllers;
pub mod install;
mod manifest_upgrade;
mod server;

pub use config::{Config, ConfigError};
pub use controllers::{CONTROLLERS, ControllerRegistration, run};
pub use manifest_upgrade::{ManifestUpgrade, UpgradeError};
pub use pools_plan::autonomy::monitor::Settings as LifecycleSettings;
pub use server::{Endpoint, Server, ServingCa, serve_status};
