//! Applies the objects of Descriptions to a member cluster and keeps them in sync. The agent runs this code inside the
//! member (`Pull`), and the controllers run it on the hub (`Push`).
//!
//! - Pure modules: [`plan`] (which objects), `desired` (their content), `step` (the action for one object), `fields`
//!   (field ownership), `drift`, `finished`, `run`, `schedule`, `markers`, `needs` and [`demand`] (what the hub tells the
//!   [`deletion`] rule) and [`outcome`].
//! - Modules with a client: `apply` and `write` (one object), [`Removal`] (asks that rule, and deletes), `watches`, [`contents`] (referenced and
//!   sealed objects), [`find_applied`] (lists all applied objects) and [`Deployer`], the Description controller.
//!
//! This crate does not build clients, run Helm or decide who deploys. `distribution::sync` decides that, and the caller
//! passes the result as a [`Mode`].

pub mod account;
mod apply;
pub mod contents;
pub mod demand;
mod deployer;
mod desired;
mod drift;
mod dropped;
mod fields;
mod finished;
pub mod fuzz;
mod job_record;
mod markers;
mod metrics;
mod namespaces;
mod needs;
pub mod outcome;
mod pacing;
pub mod plan;
mod pre_pull;
mod predecessor;
pub mod preview;
mod problem;
pub mod release;
mod release_drift;
mod release_hooks;
mod release_moves;
mod removal;
mod run;
mod scan;
mod schedule;
mod step;
pub mod team;
mod watches;
mod write;

pub use crate::contents::Contents;
pub use crate::deployer::{Deployer, DeployerConfig, Mode, RESYNC_PERIOD, Uninstall};
pub use crate::dropped::dropped_field;
pub use crate::metrics::Metrics;
pub use crate::problem::explain_identity;
pub use crate::release_drift::{DriftPolicy, ReleaseDrift};
pub use crate::release_moves::{Restore, is_same_application};
pub use crate::removal::{Dropped, Removal, RemovalResult, delete};
pub use crate::scan::{AppliedObjects, find_applied};
