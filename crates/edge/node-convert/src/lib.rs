//! Converts the kubeadm node that it runs on into an edge node ([`join`]), and back ([`leave`]). Both can also
//! run kubeadm, to join or leave the cluster.
//!
//! It installs the edge proxy as a systemd service and points the kubelet at it. It does not link the proxy, and does
//! not depend on the controller that runs it in a Job. Both commands can be repeated after an interruption.
//! [`upgrade()`] replaces the program of a converted node.

mod args;
mod cluster;
mod environment;
mod error;
mod files;
mod health;
mod host;
mod http_proxy;
mod kubeadm;
mod rollback;
mod steps;
mod upgrade;

pub use args::{HELP_HEADING, HostArgs, JoinArgs};
pub use error::Error;
pub use http_proxy::ProxyVariables;
pub use kubeadm::{BootstrapArgs, LeaveArgs, join, leave};
pub use upgrade::upgrade;
