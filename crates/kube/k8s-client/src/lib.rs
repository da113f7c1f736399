//! Kubernetes client machinery: a client for untyped objects, a watch cache, a work queue, leader election, events,
//! kubeconfigs, a REST mapper, and the [`controller`] runtime built on them.
//!
//! A [`Client`] talks to an in-process server ([`Client::from_service`]) or over HTTPS, and its callers cannot tell
//! which. This crate has no business logic and no rules for specific kinds.

mod cache;
mod client;
pub mod controller;
pub mod deep_nesting;
mod elect;
mod error;
pub mod fuzz;
mod headers;
mod https;
mod impersonation;
mod kubeconfig;
mod mapper;
mod options;
mod page;
mod queue;
mod rate;
mod recorder;
mod reload;
mod retry;
mod transport;
mod validation;
mod watch;

#[cfg(test)]
mod fake;

pub use cache::{Cache, CacheOptions, Change, Changes, StoredObject};
pub use client::{Client, ListResult, ReadLimits};
pub use elect::{Elector, ElectorConfig, Leadership};
pub use error::{BoxError, Error};
pub use https::{BundleVerifier, Connection, CountingStream, Dialer, Trust, traffic_metrics};
pub use impersonation::IdentityError;
pub use kubeconfig::{ConfigOverrides, Kubeconfig, Target};
pub use machinery::ObjectKey;
pub use mapper::{AGGREGATED_DISCOVERY, DiscoveredResource, Discovery, Mapper};
pub use options::{
    DeleteOptions, DryRun, ListOptions, Patch, Propagation, ResponseFormat, WatchOptions, query_string,
};
pub use queue::{Outcome, Queue, QueueOptions};
pub use rate::Rate;
pub use recorder::{EventType, Recorder};
pub use retry::poll_until_some;
pub use tokio_util::sync::CancellationToken;
pub use transport::Body;
pub use validation::FieldValidation;
pub use watch::{WatchEvent, WatchStream};
