//! Serves the Kubernetes REST protocol over any [`storage_api::ObjectSource`].
//!
//! The entry type is [`ApiServer`]. A request passes through authentication (`authn`, `impersonate`), authorization
//! (`authz`) and the handlers; all are independent of the application's resources. Everything except listeners, keys
//! and identities can be driven in-process through [`ApiServer::handle`].

mod admission;
mod aggregation;
mod allocator;
pub mod audit;
pub mod authn;
pub mod authz;
mod backend;
pub mod bootstrap_policy;
pub mod controllers;
mod crds;
mod error;
mod flow;
pub mod fuzz;
mod handlers;
pub mod impersonate;
mod object;
mod openapi;
pub mod outbound;
mod paths;
mod registry;
mod reviews;
mod selection;
pub mod server;
mod stored;
pub mod tokens;

pub use self::admission::during_startup;
pub use ::admission::Request as AdmissionRequest;
pub use backend::{ConnectTarget, PodBackend};
pub use server::{AdmissionHook, ApiServer, Config, Guard};
