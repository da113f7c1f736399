//! Kubernetes' API Priority and Fairness, without HTTP, time or tasks.
//!
//! A [`FlowSchema`] assigns a request to a priority level and a flow, [`limits`] computes each level's seats, and a
//! level's [`Queues`] decide which request gets one.

pub mod defaults;
mod level;
mod queues;
mod schema;

pub use level::{Limits, limits};
pub use queues::{Queues, Rejection, Ticket, Weight};
pub use schema::{FlowSchema, Request, Target};
