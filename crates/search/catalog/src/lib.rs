//! The fleet's objects in SQL, with a journal of their changes: [`Catalog`], on SQLite, PostgreSQL or MySQL, from
//! [`open`]. It is independent of member clusters and HTTP.
//!
//! Every change takes the next sequence number, in commit order. An object's row holds the number of its last change;
//! the journal holds only versions that were replaced or deleted, so a first sync writes each object once.

mod config;
mod count;
mod error;
mod history;
mod journal;
mod mysql;
mod page;
mod postgres;
mod record;
mod remote;
mod sql;
mod sqlite;

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use query::{Gvr, Period, Query, ResourceFilter};
use tokio::sync::watch;

pub use config::StorageConfig;
pub use count::Counts;
pub use error::Error;
pub use history::{History, HistoryContext, HistoryEntry, Retention, SyncPhase};
pub use record::ObjectRecord;

use config::Database;
use remote::{Pool, ServerCatalog};

/// The newest schema version, which equals the number of migrations for each database. Each migration sets
/// `search_state.version` to its own number.
///
/// The values that [`query::status`], [`query::is_unhealthy`] and [`query::images`] return are stored, so a change to
/// them needs a migration that starts the backfill again, as `schema-2.sql` does.
pub const SCHEMA_VERSION: usize = 2;
/// The maximum number of changes in a group commit, and of rows deleted per transaction when removing a stream.
const MAX_TRANSACTION_ROWS: usize = 2_000;

/// The objects of one resource in one cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ResourceStream {
    pub cluster: String,
    pub gvr: Gvr,
}

/// Where a stream's synchronization resumes. The catalog only stores and compares it.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Cursor {
    /// The member's resourceVersion.
    pub resource_version: String,
    /// A hash of the sync settings that produced the stored objects.
    pub fingerprint: String,
}

/// One change of a stream.
#[derive(Debug, Clone)]
pub enum Change {
    /// Creates or replaces an object.
    Put(ObjectRecord),
    Delete {
        /// Empty for a cluster-scoped object.
        namespace: String,
        name: String,
    },
}

/// Changes that are committed together, in order.
#[derive(Debug, Clone)]
pub struct Batch {
    pub stream: ResourceStream,
    pub kind: String,
    /// The changes; an object may occur several times.
    pub changes: Vec<Change>,
    /// The stream's new cursor; `None` keeps the stored one.
    pub cursor: Option<Cursor>,
    /// The cursor that the changes continue from. If the stored cursor differs, the batch fails with
    /// [`Error::Diverged`].
    pub expected_cursor: Option<Cursor>,
    /// How the changes were observed; `None` ends the stream's history.
    pub history: Option<HistoryContext>,
}

/// How many of a batch's changes had an effect.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct WriteCounts {
    pub added: u64,
    /// Objects with new content.
    pub updated: u64,
    pub deleted: u64,
}

/// A stored object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectRow {
    /// The object's cluster and resource.
    pub stream: Arc<ResourceStream>,
    pub kind: Arc<str>,
    /// The sequence number of its last change.
    pub sequence: u64,
    /// The bytes that [`ObjectRecord::new`] serialized.
    pub json: Bytes,
}

/// A page of list results.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The objects, in the query's order.
    pub rows: Vec<ObjectRow>,
    /// Where a watch starts: the sequence number at the list's first page.
    pub sequence: u64,
    /// Set if more objects follow; for [`Query::resume`].
    pub continue_token: Option<String>,
    /// How many objects follow, if requested. It is negative for an offset past the end.
    pub remaining: Option<i64>,
}

/// A change in the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The object's cluster and resource.
    pub stream: Arc<ResourceStream>,
    pub sequence: u64,
    /// The object before; `None` if it was added.
    pub old: Option<Bytes>,
    /// The object after; `None` if it was deleted.
    pub new: Option<Bytes>,
}

/// A range of journal entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Events {
    /// The changes of the requested resources, in order.
    pub events: Vec<Event>,
    /// The last sequence number examined.
    pub sequence: u64,
}

/// A database of objects. Every method may fail with [`Error::Unavailable`], and every read with [`Error::Timeout`].
pub trait Catalog: Send + Sync + Debug {
    /// Commits rows, journal and cursor in one transaction, and creates the stream. A put of identical content and a
    /// delete of a missing object have no effect. A batch whose future is dropped or fails may still have been
    /// committed.
    fn write(&self, batch: Batch) -> BoxFuture<'_, Result<WriteCounts, Error>>;

    /// The maximum size of an [`ObjectRecord`].
    fn max_object_bytes(&self) -> usize {
        usize::MAX
    }

    /// The streams of one cluster or of all, sorted.
    fn streams(&self, cluster: Option<&str>) -> BoxFuture<'_, Result<Vec<(ResourceStream, Cursor)>, Error>>;

    /// A stream's namespaces and names in byte order, starting after a key.
    fn keys(
        &self,
        stream: &ResourceStream,
        after: Option<&(String, String)>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<(String, String)>, Error>>;

    /// Deletes a stream and its objects. The objects are deleted in transactions of bounded size, and each deletion is
    /// journaled. The first transaction resets the cursor, so that a partly removed stream is never mistaken for a
    /// complete one.
    fn remove_stream(&self, stream: &ResourceStream) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns one object.
    fn get(
        &self,
        stream: &ResourceStream,
        namespace: &str,
        name: &str,
    ) -> BoxFuture<'_, Result<Option<ObjectRow>, Error>>;

    /// Returns one page of results, read from a single snapshot. Regardless of the query's limit, a page ends at
    /// 10,000 objects or about 16 MiB, and then has a continue token.
    fn list(&self, query: &Query) -> BoxFuture<'_, Result<Page, Error>>;

    /// Counts a query's objects by [`Query::count_by`], ignoring its limit. Fails with [`Error::Query`] if there are
    /// too many groups, instead of omitting some.
    fn count(&self, query: &Query) -> BoxFuture<'_, Result<Counts, Error>>;

    /// Examines up to `limit` changes after a sequence number, and returns the changes to `resources` (to any
    /// resource, if that is empty). A reader has caught up when [`Events::sequence`] reaches [`Catalog::sequence`],
    /// however few events it gets. Fails with [`Error::Expired`] if `after` is compacted or newer than the database.
    fn events(
        &self,
        resources: &[ResourceFilter],
        after: u64,
        limit: usize,
    ) -> BoxFuture<'_, Result<Events, Error>>;

    /// Reads the sequence numbers that [`Catalog::events`] accepts, with one statement.
    fn journal_range(&self) -> BoxFuture<'_, Result<RangeInclusive<u64>, Error>>;

    /// Drops all but the newest `keep` changes from the journal.
    fn compact(&self, keep: u64) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns one page of the changes made during `period`. A change is included if the query matches the object
    /// before or after the change. The query's order, position, owner search and `whereSQL` are ignored.
    fn history(&self, query: &Query, period: &Period) -> BoxFuture<'_, Result<History, Error>>;

    /// Deletes history that is no longer kept, in one bounded transaction. True if it should be called again at once.
    fn trim_history(&self, retention: Retention, now: jiff::Timestamp) -> BoxFuture<'_, Result<bool, Error>>;

    /// The newest sequence number, which is above 1. On a database server it also follows other processes' commits.
    fn sequence(&self) -> watch::Receiver<u64>;

    /// Whether the database server responded to the last poll, and accepts writes.
    ///
    /// # Errors
    /// [`Error::Unavailable`] or [`Error::ReadOnly`].
    fn check_health(&self) -> Result<(), Error>;
}

/// Opens a database, and creates or migrates its schema.
///
/// # Errors
/// [`Error::UnsupportedSchema`] for a newer schema, [`Error::Config`] for a misconfiguration, else
/// [`Error::Unavailable`].
pub async fn open(config: &StorageConfig, env: clock::Env) -> Result<Arc<dyn Catalog>, Error> {
    let timeout = config.query_timeout;
    Ok(match &config.database {
        Database::Sqlite(path) => Arc::new(sqlite::Sqlite::open(path, timeout, env).await?),
        Database::Postgres(server) => {
            let pool = |size| postgres::Pool::new(server, size).map(Pool::Postgres);
            Arc::new(Box::pin(ServerCatalog::open(pool, server.max_connections, timeout, env)).await?)
        }
        Database::Mysql(server) => {
            let pool = |size| mysql::Pool::new(server, size).map(Pool::Mysql);
            Arc::new(Box::pin(ServerCatalog::open(pool, server.max_connections, timeout, env)).await?)
        }
    })
}

/// Deletes every object of a stream and resets its cursor.
async fn clear_stream(catalog: &dyn Catalog, stream: &ResourceStream) -> Result<(), Error> {
    let mut after = None;
    loop {
        let keys = catalog.keys(stream, after.as_ref(), MAX_TRANSACTION_ROWS).await?;
        after = keys.last().cloned();
        if after.is_none() {
            return Ok(());
        }
        let changes = keys
            .into_iter()
            .map(|(namespace, name)| Change::Delete { namespace, name })
            .collect();
        let cursor = Some(Cursor::default());
        catalog
            .write(Batch {
                stream: stream.clone(),
                kind: String::new(),
                changes,
                cursor,
                expected_cursor: None,
                history: None,
            })
            .await?;
    }
}

/// The migrations that a schema of this version lacks.
fn pending_migrations(
    migrations: &'static [&'static str; SCHEMA_VERSION],
    found: i64,
) -> Result<&'static [&'static str], Error> {
    let pending = usize::try_from(found)
        .ok()
        .and_then(|found| migrations.get(found..));
    pending.ok_or(Error::UnsupportedSchema {
        found,
        supported: SCHEMA_VERSION,
    })
}

/// Logs the progress of a backfill, which delays the start.
#[derive(Default)]
struct BackfillProgress {
    objects: usize,
}

impl BackfillProgress {
    fn add(&mut self, objects: usize) {
        if objects > 0 && self.objects.is_multiple_of(50 * MAX_TRANSACTION_ROWS) {
            tracing::info!(objects_done = self.objects, "migrating the search database");
        }
        self.objects += objects;
    }
}

/// A new database's sequence starts at the current time in microseconds. That exceeds every sequence number of an
/// earlier database, so a watch that resumes from such a number expires instead of missing changes.
fn first_sequence(env: &clock::Env) -> i64 {
    env.now().as_microsecond().max(2)
}

fn initial_sequence_sql(env: &clock::Env) -> String {
    let first = first_sequence(env);
    format!("UPDATE search_state SET sequence = {first}, compacted = {first}")
}

/// Returns the sequence number at which the journal restarts after the database was restored. A writer detects a
/// restore when a batch has [diverged](Error::Diverged) or its own last commit is missing.
///
/// A restored database would otherwise reuse numbers that watches have already seen. The sequence therefore jumps to
/// the current time, as in a new database.
fn restart_sequence(sequence: i64, now: i64) -> i64 {
    now.max(sequence + 1)
}

/// Converts a count or a sequence number to the databases' signed integer type.
fn to_signed(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}
