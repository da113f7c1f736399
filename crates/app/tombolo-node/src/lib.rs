//! The flags and entry points of the components that run on small machines. `tombolo` includes them too. `tombolo-node`
//! has only these, so it links no control plane and no database.

pub mod agent;
pub mod compat;
pub mod conversion;
pub mod edge;
mod edge_resync;
mod edge_status;
mod edge_upgrade;
pub mod flags;
pub mod helm;
pub mod iot;
mod join_file;
pub mod memory;
pub mod process;
pub mod raven;
mod raven_diagnose;
mod raven_proxy;
pub mod status;
pub mod tls;
