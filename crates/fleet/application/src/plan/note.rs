//! The remarks of a plan.

use std::fmt;

/// A remark, which displays as a sentence. Those that a caller can add advice to have a variant of their own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    /// The Subscription names a profile that [`PlanOptions::placement`](super::PlanOptions::placement) lacks.
    UnknownProfile { scheduler_name: String },
    /// No Subscription uses a new template, so the objects may be an application that has none yet.
    NewApplication,
    /// Some clusters cannot be updated. `is_new` if one of them could until now.
    Blocked {
        reason: String,
        count: usize,
        is_new: bool,
    },
    /// Any other sentence.
    Remark(String),
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blocked { reason, count, .. } => {
                write!(f, "Nothing changes in {count} cluster(s) for now: {reason}.")
            }
            Self::UnknownProfile { scheduler_name } => write!(
                f,
                "The placement is assumed not to change: spec.schedulerName {scheduler_name:?} is not a profile of \
                 the default scheduler configuration."
            ),
            Self::NewApplication => {
                f.write_str("To preview a new application, name its Subscription and select its clusters.")
            }
            Self::Remark(text) => f.write_str(text),
        }
    }
}
