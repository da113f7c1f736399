//! Stream keys, metadata and snapshots.

use std::sync::Arc;

use jiff::Timestamp;
use smol_str::SmolStr;

use crate::Object;

/// The principal that stands for the node's own identity.
pub const NODE_PRINCIPAL: &str = "node";

/// Identifies one list-and-watch on the cloud. Keys are stored unencrypted.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamKey {
    /// The principal that reads the stream: [`NODE_PRINCIPAL`], or a name for one user.
    pub principal: String,
    /// Empty for the core group.
    pub group: String,
    /// The API version within the group.
    pub version: String,
    /// The plural resource name.
    pub resource: String,
    /// Empty for all namespaces.
    pub namespace: String,
    /// The label selector; empty if there is none.
    pub label_selector: String,
    /// The field selector; empty if there is none.
    pub field_selector: String,
}

/// How far a stream's content can be trusted. Only a `Synced` stream may resume its watch; the others need a list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Integrity {
    /// Complete at its resourceVersion.
    #[default]
    Synced,
    /// The log was damaged. Every object is present, but some in an earlier version.
    Stale,
    /// The log was damaged or its key is lost. Objects may be missing.
    Incomplete,
    /// Read from YurtHub's cache, which does not record the selectors that it was listed with.
    Imported,
}

/// A stream without its objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamInfo {
    pub key: StreamKey,
    /// The resourceVersion from which the watch resumes.
    pub resource_version: SmolStr,
    /// Whether the contents are complete and current.
    pub integrity: Integrity,
    pub objects: usize,
    /// When the last list, event or bookmark arrived.
    pub last_updated: Timestamp,
    /// When the stream was created or last touched, measured by [`crate::Mirror::running_time`]. It is saved only once
    /// an hour, so after a restart it can be up to an hour too early.
    pub last_used: Timestamp,
}

/// A stream's objects at one resourceVersion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    pub resource_version: SmolStr,
    /// Whether the contents are complete and current.
    pub integrity: Integrity,
    /// Sorted by namespace, then name.
    pub objects: Vec<Arc<Object>>,
}
