//! The Kubernetes REST protocol over any [`source::ObjectSource`]: requests in, objects as stored bytes out.
//!
//! The entry type is [`ApiServer`]. A request passes through who (`authn`, `impersonate`), may they (`authz`) and
//! what (`request_info`, `registry`, the handlers); nothing here knows what the objects are for. Listeners, keys and
//! identities are the shell of this crate, everything else can be driven in-process through [`ApiServer::handle`].

mod addresses;
mod admission;
mod aggregation;
pub mod audit;
pub mod authn;
pub mod authz;
mod backend;
pub mod bootstrap_policy;
pub mod controllers;
mod definitions;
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

pub use self::admission::starting;
pub use backend::{PodBackend, Subject};
pub use server::{ApiServer, Config, Guard};
