//! The scheduler: runs `placement` for every Subscription and writes the result.
//!
//! It watches Subscriptions, ManagedClusters and FeedInventories, caches only the fields that `placement` reads, and
//! reschedules on each relevant change. It binds with a merge patch of the status; writes run concurrently, at most one
//! per Subscription. For dynamic division it first queries the clusters' predictors concurrently, and schedules other
//! Subscriptions meanwhile. [`requeue`] decides which changes are relevant, and `placement::queue` orders the work. The
//! entry point is [`run`].

mod action;
mod cached;
mod conditions;
mod config;
mod controller;
mod direct_access;
pub mod metrics;
mod predecessors;
mod predictions;
mod predictors;
pub mod requeue;
mod status_writer;
mod teams;

pub use config::Config;
pub use controller::run;
pub use direct_access::{DirectAccess, InvalidNetwork, Network};
/// The profiles and percentages from the configuration file.
pub use placement::Config as PlacementConfig;
pub use predictors::predict;
