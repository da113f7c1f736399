//! The rule that decides every deletion of a delivered object or Helm release. Pure.
//!
//! [`decide`] takes the object, the [`Cause`] of the request, what the [`Hub`] wants, and the object's [`Surroundings`] in the
//! member. Only it can make the [`Permit`] that a DELETE needs. The deployer reads the facts and carries the [`Verdict`] out.

mod cause;
mod facts;
mod hub;
mod id;
pub mod marks;
mod order;
mod rule;
mod surroundings;
mod uses;
mod verdict;

pub use crate::cause::Cause;
pub use crate::facts::{Facts, Holder, Member, Progress};
pub use crate::hub::{Application, Awaited, GoneBack, Hub, Interest, Receiver};
pub use crate::id::{Identity, ObjectId};
pub use crate::order::Stage;
pub use crate::rule::{decide, period};
pub use crate::surroundings::{Gap, Neighbor, Surroundings};
pub use crate::uses::is_user;
pub use crate::verdict::{KeepReason, Permit, Reason, Verdict};
