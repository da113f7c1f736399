//! Catalog errors, classified by how the caller should react.

use std::time::Duration;

use machinery::ApiError;

/// An error of the catalog. Causes are stored as text so that the error can be cloned for each batch of a commit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The sequence number is outside the journal's range: relist.
    #[error("resourceVersion {requested} is outside the journal, which holds {oldest} to {newest}")]
    Expired {
        /// The requested sequence number.
        requested: u64,
        /// The oldest available sequence number.
        oldest: u64,
        /// The newest available sequence number.
        newest: u64,
    },
    /// The query is invalid.
    #[error("{}", .0.message)]
    Query(ApiError),
    /// A read took too long: narrow the query.
    #[error("the query took longer than {} ms: narrow it by cluster, kind, namespace or label", .0.as_millis())]
    Timeout(Duration),
    /// An object or a stream cannot be stored: skip it.
    #[error("cannot store {0}")]
    Unstorable(String),
    /// The stored cursor is not the one that a batch continues from: list again.
    #[error("the search database no longer holds the last write; it may have been restored or replaced")]
    Diverged,
    /// The database is a standby.
    #[error("the search database is read-only")]
    ReadOnly,
    /// The database failed: retry.
    #[error("the search database is unavailable: {0}")]
    Unavailable(String),
    /// The configuration is invalid.
    #[error("invalid storage configuration: {0}")]
    Config(String),
    /// The database was written by a newer release.
    #[error(
        "the search database has schema version {found}, and this release supports up to {supported}: upgrade Tombolo or use an empty database"
    )]
    UnsupportedSchema {
        /// The database's version.
        found: i64,
        /// The newest version that this release supports.
        supported: usize,
    },
}

impl Error {
    pub(crate) fn writer_stopped() -> Self {
        Self::Unavailable("its writer has stopped".into())
    }
}

/// Formats an error with its source chain.
pub(crate) fn format_with_sources(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for source in std::iter::successors(error.source(), |error| error.source()).map(ToString::to_string) {
        if !text.contains(&source) {
            text = format!("{text}: {source}");
        }
    }
    text
}
