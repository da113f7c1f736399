//! Brings the objects of Descriptions into a child and keeps them there: the same for the agent, which does it from
//! inside (`Pull`), and for the controllers, which do it from the parent (`Push`).
//!
//! Pure: [`plan`] (which objects), `desired` (their content), `step` (what to do about one), `fields` (which fields are
//! ours), `drift`, `finished`, `order`, `disposal` (the one decision to delete, for objects and Helm releases), `needs` and
//! [`demand`] (what that decision knows of the hub) and [`outcome`]. With a client: `apply` and `write` for one object,
//! [`Removal`], `watches`, [`contents`] for what a Description only refers to, [`find`] for everything that was applied, and
//! [`Deployer`], the loop over Descriptions.
//! Deliberately absent: whose turn it is (`distribution::sync`; here it comes in as a [`Duty`]), where the clients come
//! from, and running Helm.

mod apply;
pub mod contents;
pub mod demand;
mod deployer;
mod desired;
mod disposal;
mod drift;
mod fields;
mod finished;
mod found;
pub mod fuzz;
mod metrics;
mod needs;
mod order;
pub mod outcome;
pub mod plan;
mod problem;
pub mod release;
mod removal;
mod step;
mod watches;
mod write;

pub use crate::contents::Contents;
pub use crate::deployer::{Deployer, Duty, Parts, Uninstall};
pub use crate::disposal::{Kept, Needs};
pub use crate::found::{Found, find};
pub use crate::metrics::Metrics;
pub use crate::removal::{Fate, Removal};
