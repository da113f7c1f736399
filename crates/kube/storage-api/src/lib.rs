//! The [`ObjectSource`] contract: objects that can be listed and watched by revision. `store` implements it, and
//! `apiserver` serves any implementation to Kubernetes clients. It knows nothing of HTTP, users or schemas.

pub mod conformance;
mod metadata;
mod object;
pub mod packed;

use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;

pub use metadata::{IndexedMetadata, PackedMetadata};
pub use object::{Draft, EncodingCache, Event, EventKind, Key, Object, Resource, Revision};

/// Objects with a revision: get, list at a revision, watch from a revision, write.
pub trait ObjectSource: Send + Sync + fmt::Debug {
    /// The newest revision that readers can see.
    fn revision(&self) -> Revision;

    /// The newest version of one object, `None` if there is none.
    fn get<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Arc<Object>>, Error>>;

    /// Objects of one resource in key order (namespace, then name).
    fn list<'a>(&'a self, request: &'a ListRequest<'a>) -> BoxFuture<'a, Result<Page, Error>>;

    /// Like [`Self::list`], for callers that need only keys and metadata ([`Object::metadata`]). The JSON may be empty.
    fn list_metadata<'a>(&'a self, request: &'a ListRequest<'a>) -> BoxFuture<'a, Result<Page, Error>> {
        self.list(request)
    }

    /// Watches every change of one resource after a revision, in revision order.
    fn watch<'a>(&'a self, request: &'a WatchRequest<'a>) -> BoxFuture<'a, Result<Box<dyn Watch>, Error>>;

    /// Applies one write, which is durable once the future completes. Returns the object's new version. For a delete,
    /// returns the object's last version with the revision of the deletion.
    fn write(&self, write: Write) -> BoxFuture<'_, Result<Arc<Object>, Error>>;
}

pub struct ListRequest<'a> {
    pub resource: &'a Resource,
    /// Only this namespace; `None` for all (and for cluster-scoped resources).
    pub namespace: Option<&'a str>,
    /// Objects that the filter rejects are omitted and do not count towards `limit`. The filter must not call back
    /// into the source. If the source keeps an object compressed, the filter may see it with an empty `json` field.
    pub filter: &'a (dyn Fn(&Object) -> bool + Send + Sync),
    /// The state at exactly this revision; `None` for the newest.
    pub at: Option<Revision>,
    /// Only objects after this (namespace, name): where the previous page ended.
    pub after: Option<(&'a str, &'a str)>,
    /// At most this many objects; 0 for all.
    pub limit: usize,
}

/// One page of a list.
#[derive(Debug, Clone)]
pub struct Page {
    /// The objects, in key order.
    pub objects: Vec<Arc<Object>>,
    /// The revision at which the page was read.
    pub revision: Revision,
    /// Whether more objects follow.
    pub more: bool,
    /// The number of remaining objects that match the filter, if it was cheap to count.
    pub remaining: Option<usize>,
}

pub struct WatchRequest<'a> {
    pub resource: &'a Resource,
    /// Only this namespace; `None` for all.
    pub namespace: Option<&'a str>,
    /// The watch delivers the events after this revision.
    pub after: Revision,
}

/// A cursor into the shared ring buffer of events. Events are not filtered by selectors.
pub trait Watch: Send {
    /// Waits for at least one event, and returns the available ones in order.
    ///
    /// # Errors
    /// [`Error::Expired`] once unread events have been evicted; [`Error::Closed`] when the source shuts down.
    fn next(&mut self) -> BoxFuture<'_, Result<Vec<Arc<Event>>, Error>>;

    /// Returns the revision up to which all events were delivered, for bookmarks.
    fn delivered_revision(&self) -> Revision;
}

/// One change with its precondition.
#[derive(Debug)]
pub struct Write {
    pub key: Key,
    /// The precondition.
    pub expect: Expect,
    pub change: Change,
}

/// The precondition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expect {
    /// No object has this key.
    Absent,
    /// The object's newest version has this revision.
    Revision(Revision),
    /// The object exists, at any revision.
    Present,
    /// No precondition.
    Any,
}

#[derive(Debug)]
pub enum Change {
    /// Stores this version.
    Put(Draft),
    Delete,
}

/// An error from an [`ObjectSource`].
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The key is taken (for [`Expect::Absent`]).
    #[error("{0} already exists")]
    AlreadyExists(Key),
    #[error("{0} not found")]
    NotFound(Key),
    /// The object is not at the expected revision.
    #[error("{key} was changed: it is at revision {found}")]
    Conflict {
        key: Key,
        /// The object's current revision.
        found: Revision,
    },
    /// The revision was evicted or predates a restore, so the client must relist.
    #[error("revision {requested} is no longer kept, the oldest is {oldest}")]
    Expired {
        requested: Revision,
        /// The oldest available revision.
        oldest: Revision,
    },
    /// The revision is newer than the source's.
    #[error("revision {requested} is not reached yet, the newest is {newest}")]
    Future { requested: Revision, newest: Revision },
    /// The disk is full. Deletes and small updates may still succeed.
    #[error(
        "no space left on the store's disk: only deletions and small updates are accepted until space is freed"
    )]
    Full,
    /// The object exceeds the source's size limit.
    #[error("{key} has {size} bytes, the limit is {limit}")]
    TooLarge {
        key: Key,
        /// Its size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// An object could not be converted from its storage version. Holds the reason.
    #[error("{0}")]
    Unconvertible(String),
    /// The source is shutting down, or its disk failed.
    #[error("the object store is closed: {0}")]
    Closed(String),
}
