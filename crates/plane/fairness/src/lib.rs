//! Whose request is answered next: Kubernetes' API Priority and Fairness, without HTTP, time or tasks.
//!
//! A [`FlowSchema`] says to which priority level and flow a request belongs, [`limits`] how many seats each level has,
//! and a level's [`Queues`] who gets one.

pub mod defaults;
mod level;
mod queues;
mod schema;

pub use level::{Limits, limits};
pub use queues::{Queues, Refusal, Ticket, Weight};
pub use schema::{FlowSchema, Request, Target};
