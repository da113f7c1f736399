//! Renders what each cluster receives (Subscription → Base per cluster → Description per cluster) and aggregates
//! status.
//!
//! Every `plan` is a pure function from a snapshot of objects to a [`Plan`]: ordered actions, their events, and when to
//! reconcile next. Planning again after a plan was executed yields no writes. Objects are untyped values, so that
//! unknown fields are preserved. The controllers take the snapshots and execute the plans; this crate has no clients
//! and no clocks.
//!
//! [`services`] handles the opposite direction: the Services that clusters export and import.

pub mod action;
pub mod base;
pub mod change_set;
pub mod chart;
mod defaults;
pub mod deferred;
pub mod dependencies;
pub mod description;
pub mod division;
pub mod feed;
pub mod field;
pub mod fuzz;
pub mod inventory;
pub mod kept;
pub mod labels;
pub mod min_available;
pub mod moves;
pub mod overrides;
pub mod pack;
pub mod payload;
pub mod policy;
pub mod protection;
pub mod release;
pub mod replicas;
pub mod rollout;
pub mod scheduler_wait;
pub mod services;
pub mod stateful;
pub mod status;
pub mod subscription;
pub mod sync;
pub mod team;
pub mod undivided;
pub mod version;

#[cfg(test)]
mod world;

pub use action::{Action, EventKind, Next, Plan, Target, replacing};
pub use feed::{Feed, FeedIndex};
