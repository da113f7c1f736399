//! The Kubernetes wire protocol without a storage back end: listeners, request parsing, content negotiation, `Status`,
//! list, watch and Table encoding, discovery, health and metrics.
//!
//! A server implements [`listen::Handle`], or [`GroupHandler`] for one API group. A [`resource::Descriptor`] describes
//! a resource, and a [`present::Presenter`] encodes its objects in the negotiated form.

pub mod authn;
pub mod authz;
pub mod body;
pub mod bulk;
pub mod canonical;
pub mod decode;
pub mod discovery;
pub mod document;
pub mod error;
pub mod fuzz;
pub mod group;
pub mod health;
pub mod identity;
pub mod kinds;
pub mod listen;
pub mod metrics;
pub mod negotiate;
pub mod openapi;
pub mod options;
pub mod pki;
pub mod plain;
pub mod present;
pub mod pretty;
pub mod query;
pub mod read;
pub mod relay;
pub mod request_info;
pub mod resource;
pub mod respond;
pub mod scale;
pub mod table;
pub mod throttled_log;
pub mod user;
pub mod validation;
pub mod watch_keepalive;

pub use body::{Body, BoxError};
pub use group::GroupHandler;
pub use read::read_body;
pub use request_info::RequestInfo;
pub use user::{Caller, Peer, UserInfo};
