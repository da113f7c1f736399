//! Reads a Subscription's [revisions](distribution::revision), has a command's writes recorded as one, and rolls back.

mod content;
mod log;

mod record;
mod rollback;
mod store;
mod undo;

use machinery::meta;
use serde_json::Value;

pub use distribution::revision::ObjectChange;

pub(crate) use self::content::{applied_digest, get_all};
pub(crate) use self::log::contents_since;
pub use self::log::{revision_changes, revision_log};
pub(crate) use self::record::{Recorder, current_user, observe};
pub use self::undo::{Undone, preview_undo, undo, undo_target};
use crate::ErrorKind;

/// Why a revision or a version cannot be read or restored.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error("Subscription {subscription} has no revision history")]
    Empty { subscription: String },
    #[error("the history has no revision {0}")]
    NoRevision(u64),
    /// There is no revision to roll back to. Without a `number`, the one before the current state was requested.
    #[error(
        "Subscription {subscription} has no {}: its history holds {}",
        .number.map_or("earlier revision".to_owned(), |it| format!("revision {it}")),
        range(*.oldest, *.newest)
    )]
    NoTarget {
        subscription: String,
        number: Option<u64>,
        oldest: u64,
        newest: u64,
    },
    #[error("revision {number} is corrupt: {problem}")]
    Corrupt { number: u64, problem: String },
    #[error("the revision is corrupt: {0} is not a template")]
    NotATemplate(Box<fleet_api::feed::Feed>),
    /// A Rollout's version cannot be loaded.
    #[error("version {version}: {problem}")]
    UnreadableVersion { version: String, problem: String },
}

impl HistoryError {
    /// Returns the error for a Subscription without revisions.
    pub fn empty(subscription: &Value) -> Self {
        Self::Empty {
            subscription: meta::namespaced_name(subscription),
        }
    }

    pub(crate) fn kind(&self) -> ErrorKind {
        match self {
            Self::Empty { .. }
            | Self::NoRevision(_)
            | Self::NoTarget { .. }
            | Self::Corrupt { .. }
            | Self::NotATemplate(_)
            | Self::UnreadableVersion { .. } => ErrorKind::Missing,
        }
    }
}

fn range(oldest: u64, newest: u64) -> String {
    if oldest == newest {
        format!("only revision {oldest}")
    } else {
        format!("revisions {oldest} to {newest}")
    }
}
