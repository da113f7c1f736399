//! Schedules a Subscription: computes a binding from a snapshot of clusters, with a verdict for each cluster.
//!
//! [`decide`] runs the whole cycle: match by label, filter, score, select subgroups, divide replicas and sort.
//! [`place`] does the same and also returns the verdicts. Both are pure: the scheduler takes the snapshot and executes
//! the result, and if capacity predictions are needed it fetches them and calls again. [`Fleet`] indexes the clusters
//! by label, [`queue::Queue`] orders pending Subscriptions, and [`config::Config`] parses the scheduler's configuration
//! file. [`capacity`], [`quota`] and [`workload`] are the agent's side of a prediction.
//! This crate has no clients and no clocks.

pub mod admission;
pub mod bind;
mod by_capacity;
pub mod capacity;
pub mod config;
pub mod constraints;
pub mod decision;
pub mod divide;
pub mod dynamic;
mod evaluation;
pub mod explain;
pub mod fleet;
pub mod fuzz;
pub mod interner;
pub mod model;
pub mod outage;
pub mod plan;
mod predecessor;
pub mod predict;
pub mod preview;
pub mod queue;
pub mod quota;
pub mod reported;
pub mod reservations;
pub mod rules;
pub mod sampling;
pub mod score;
pub mod shares;
pub mod subgroups;
pub mod taints;
#[cfg(test)]
mod tests;
mod weighted;
pub mod workload;

pub use bind::{Binding, status_patch};
pub use config::{Config, ConfigError, PredictorArgs, Profile};
pub use decision::{
    Decision, Failure, FitError, Obstacle, Placement, Snapshot, Tolerance, UNDIVIDED_MESSAGE, Verdict,
    Waiting,
};
pub use fleet::Fleet;
pub use fleet_api::feed::Feed;
pub use interner::KeyInterner;
pub use model::{
    Bound, Cluster, ClusterKey, InvalidSubscription, Inventory, InventoryFeed, Strategy, Subscriber,
    Subscription,
};
pub use outage::{FailOver, Health, Report};
pub use plan::{decide, place, prune_binding};
pub use predict::{Estimate, Prediction, Predictor};
