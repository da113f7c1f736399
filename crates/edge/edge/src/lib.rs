//! The edge proxy: serves a node's Kubernetes clients whether or not the cloud is reachable.
//!
//! [`run`] starts it. [`cloud`] connects to the API servers, and [`proxy`] serves requests.

mod addresses;
mod admin;
mod autonomy;
mod certs;
mod check;
pub mod cloud;
pub mod config;
#[cfg(target_os = "linux")]
mod dummy;
mod files;
mod heartbeat;
pub mod listen;
mod metrics;
mod node;
pub mod proxy;
pub mod status;

pub use certs::csr;
pub use config::Config;
pub use node::{Error, run};

/// The User-Agent of the proxy's own requests.
const USER_AGENT: &str = "tombolo-edge";

/// The `Accept` header of a request whose response body is not needed.
const ACCEPT_METADATA_ONLY: &str =
    "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";
