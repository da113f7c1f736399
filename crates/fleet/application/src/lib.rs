//! Changes an application on a hub: applies, plans and deletes it, keeps its history, and steers its Rollout.
//!
//! The CLI, the console and the controller of Sources all call this crate. It takes typed requests and returns typed
//! plans, outcomes and [`Error`]s. It reads no files and prints nothing: an [`Observer`] follows a long operation.

pub mod agent_upgrade;
pub mod applied;
pub mod apply;
mod cached;
mod charts;
pub mod clusters;
pub mod confinement;
mod dangling;
pub mod data_loss;
pub mod delete;
pub mod desired;
mod error;
pub mod explain;
pub mod failures;
pub mod history;
mod hold;
mod kept_objects;
pub mod manifest;
#[cfg(test)]
mod mask_tests;
pub mod metadata;
mod observer;
pub mod ownership;
pub mod pause;
pub mod plan;
pub mod preview;
pub mod purge;
pub mod recovery;
pub mod rollout;
pub mod scale;

pub mod source;
pub mod subscription;
pub mod sync;
mod text;
pub mod three_way;
pub mod write;

pub use distribution::mask;
pub use error::{Error, ErrorKind, ObjectError};
pub use observer::{Confirmed, Event, Observer, ObserverError, Unattended};
pub use text::documents;
pub use write::DryRunMode;
