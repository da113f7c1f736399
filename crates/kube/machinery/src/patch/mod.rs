//! JSON patch (RFC 6902), JSON merge patch (RFC 7386) and strategic merge patch: applying them, and computing three-way
//! patches from the last-applied, desired and live objects.

mod changes;
mod json;
mod merge;
mod order;
mod strategic;
#[cfg(test)]
mod tests;
mod three_way;

use crate::schema::Schema;
use crate::{ApiError, Reason};

pub use changes::{changed_paths, equal_except};
pub use json::{MAX_OPERATIONS, json_patch};
pub use merge::{json_merge_diff, merge_diff, merge_patch};
pub use strategic::strategic_merge;
pub use three_way::strategic_diff;

/// The schema that supplies a strategic merge patch with patch strategies and merge keys.
pub type TypeInfo = Schema;

/// The reason why a patch failed, with kube-apiserver's messages.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    /// The patch is malformed (400).
    #[error("{0}")]
    Malformed(String),
    /// The patch has more operations than allowed (413).
    #[error("The allowed maximum operations in a JSON patch is {limit}, got {count}")]
    TooManyOperations {
        limit: usize,
        /// The number of operations.
        count: usize,
    },
    /// The patch does not apply to the object (422).
    #[error("{0}")]
    DoesNotApply(String),
    /// The patch cannot be merged into the object (500).
    #[error("{0}")]
    Unmergeable(String),
    /// A `test` operation failed (422).
    #[error("testing value {path} failed: test failed")]
    TestFailed { path: String },
}

/// The resulting error has no `details`. If a 422 has details, kubectl prints them instead of the message.
impl From<PatchError> for ApiError {
    fn from(error: PatchError) -> Self {
        let reason = match error {
            PatchError::Malformed(_) => Reason::BadRequest,
            PatchError::TooManyOperations { .. } => Reason::RequestEntityTooLarge,
            PatchError::DoesNotApply(_) | PatchError::TestFailed { .. } => Reason::Invalid,
            PatchError::Unmergeable(_) => Reason::Unknown,
        };
        Self::new(reason, error.to_string())
    }
}
