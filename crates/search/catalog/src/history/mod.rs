//! The history of object changes. The writer copies changes from the journal in the transaction that makes them. The
//! code is shared by all databases; each only supplies a [`Session`].
//!
//! A stream's history is a [`Recording`]. A recording starts once the stream has been fully listed. It ends when the
//! stream is removed or its sync rules change. The entries of an ended recording are never read, because they may
//! contain data that the new rules filter out.

mod read;
mod record;
mod trim;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use query::Gvr;

pub(crate) use read::read;
pub(crate) use record::record;
pub(crate) use trim::trim;

use crate::page::Snapshot;
use crate::sql::{self, Builder, Dialect, Param, Statement};
use crate::{Error, ResourceStream};

/// How the changes of a batch were observed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryContext {
    /// Identifies the rules that select and prune the stream's objects.
    pub rules_fingerprint: String,
    /// The sync phase that produced the batch.
    pub phase: SyncPhase,
    /// Objects may enter or leave the stream without being created or deleted.
    pub is_partial: bool,
}

/// The sync phase of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncPhase {
    /// A list is in progress.
    Listing,
    /// The batch completes a list.
    Listed,
    /// A resumed watch is replaying missed events.
    Replaying,
    /// A watch delivers changes as they happen.
    Watching,
}

/// How much history is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// The maximum age of an entry.
    pub age: Duration,
    pub bytes: u64,
}

/// One change of an object. Times are microseconds since the epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryEntry {
    /// The object's cluster and resource.
    pub stream: Arc<ResourceStream>,
    /// `Created`, `Changed`, `Deleted` or `Recreated`; in a partial stream also `Appeared` and `Disappeared`.
    pub action: String,
    /// When the change was stored.
    pub noticed_at: i64,
    /// The earliest time at which the change may have happened; 0 if unknown.
    pub earliest_at: i64,
    /// Whether the query matches `old`.
    pub matched_before: bool,
    /// Whether the query matches `new`.
    pub matches_after: bool,
    pub old: Option<Bytes>,
    pub new: Option<Bytes>,
}

/// A page of history. Times are microseconds since the epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    /// The changes, oldest first. A page may hold fewer entries than the limit, or none at all, even when it has a
    /// continue token.
    pub entries: Vec<HistoryEntry>,
    /// Set if more changes may follow.
    pub continue_token: Option<String>,
    /// When the history of each stream in the query's scope starts. A stream that is absent has none.
    pub started_at: BTreeMap<ResourceStream, i64>,
    /// The time at which each stream's history was dropped. Only streams in the query's scope are listed, and only if
    /// the drop happened during or after the requested period.
    pub dropped_at: BTreeMap<ResourceStream, i64>,
    /// The time before which retention has removed changes of the requested classes, or 0 if it has removed none.
    pub trimmed_at: i64,
}

/// The retention class of a change. Each class has its own size quota, so that changes of one class cannot evict those
/// of another. The discriminants are stored in the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RetentionClass {
    Content = 0,
    Status = 1,
    Event = 2,
}

/// The columns of a row.
pub(crate) trait SqlRow {
    /// An integer, or a boolean as 0 or 1.
    fn integer(&self, column: usize) -> Result<i64, Error>;
    fn text(&self, column: usize) -> Result<&str, Error>;
}

/// A transaction.
pub(crate) trait Session {
    const DIALECT: Dialect;

    /// Passes each row to `on_row` until it returns false.
    async fn each_row(
        &mut self,
        statement: Statement,
        on_row: impl FnMut(&dyn SqlRow) -> Result<bool, Error> + Send,
    ) -> Result<(), Error>;

    async fn execute(&mut self, statement: Statement) -> Result<(), Error>;
}

/// A statement without parameters. Only numbers are ever interpolated into SQL.
fn plain_statement(text: String) -> Statement {
    Statement {
        text,
        params: Vec::new(),
        callbacks: Vec::new(),
    }
}

fn join_numbers(numbers: impl IntoIterator<Item = i64>) -> String {
    Vec::from_iter(numbers.into_iter().map(|number| number.to_string())).join(", ")
}

/// The first `N` columns of each row.
async fn query_integers<const N: usize>(
    session: &mut impl Session,
    text: String,
) -> Result<Vec<[i64; N]>, Error> {
    let mut rows = Vec::new();
    let on_row = |row: &dyn SqlRow| {
        let mut cells = [0; N];
        for (column, cell) in cells.iter_mut().enumerate() {
            *cell = row.integer(column)?;
        }
        rows.push(cells);
        Ok(true)
    };
    session.each_row(plain_statement(text), on_row).await?;
    Ok(rows)
}

/// Builds a [`Snapshot`] whose journal holds the changes after `compacted`, up to `sequence`.
async fn snapshot(session: &mut impl Session, compacted: i64, sequence: i64) -> Result<Snapshot, Error> {
    let mut types = BTreeMap::new();
    let on_row = |row: &dyn SqlRow| {
        let gvr = Gvr {
            group: row.text(1)?.to_owned(),
            version: row.text(2)?.to_owned(),
            resource: row.text(3)?.to_owned(),
        };
        types.insert(row.integer(0)?, gvr);
        Ok(true)
    };
    session
        .each_row(plain_statement(sql::SELECT_TYPES.to_owned()), on_row)
        .await?;
    Ok(Snapshot {
        sequence,
        compacted,
        types,
    })
}

/// A row of `search_history_streams`. When a recording ends, `rules` becomes empty and `seen_at` is the end time. When
/// its entries have been deleted, `started_at` becomes 0. The row then stays for the retention period, so that
/// responses can report the gap.
struct Recording {
    id: i64,
    rules: String,
    started_at: i64,
    /// The stream was up to date at this time.
    seen_at: i64,
}

/// Returns the active recordings of `clusters`, or of all clusters if it is empty.
async fn active_recordings<S: Session>(
    session: &mut S,
    snapshot: &Snapshot,
    clusters: Vec<String>,
) -> Result<BTreeMap<ResourceStream, Recording>, Error> {
    let mut sql = Builder::new(S::DIALECT, snapshot);
    let mut text =
        "SELECT cluster, type, id, rules, started_at, seen_at FROM search_history_streams WHERE rules <> ''"
            .to_owned();
    if !clusters.is_empty() {
        let names = Vec::from_iter(clusters.into_iter().map(|name| sql.bind(Param::Text(name))));
        text += &format!(" AND cluster IN ({})", names.join(", "));
    }
    let mut recordings = BTreeMap::new();
    let on_row = |row: &dyn SqlRow| {
        let recording = Recording {
            id: row.integer(2)?,
            rules: row.text(3)?.to_owned(),
            started_at: row.integer(4)?,
            seen_at: row.integer(5)?,
        };
        let stream = snapshot.stream(None, row.text(0)?, row.integer(1)?)?;
        recordings.insert(Arc::unwrap_or_clone(stream), recording);
        Ok(true)
    };
    session.each_row(sql.finish(text), on_row).await?;
    Ok(recordings)
}
