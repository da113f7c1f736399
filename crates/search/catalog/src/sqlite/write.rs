//! The writer thread. Batches that wait while it commits share the next commit.
//!
//! `search_postings` is an inverted index from terms to objects. A term is the hash of a label, or of a summary: a
//! distinct combination of resource type, kind, health, status and images, stored in `search_summaries`.

use std::collections::BTreeSet;
use std::sync::mpsc;

use rusqlite::types::Value;
use rusqlite::{
    Connection, OptionalExtension as _, Statement, TransactionBehavior, params, params_from_iter,
};
use serde_json::json;
use tokio::sync::{oneshot, watch};

use super::callbacks::terms_of;
use super::delivery_counts::{self, Deltas};
use super::history;
use crate::record::{ObjectColumns, hash};
use crate::{Batch, Change, Cursor, Error, MAX_TRANSACTION_ROWS, Retention, WriteCounts, sql};

type Reply<T> = oneshot::Sender<Result<T, Error>>;

pub(super) enum Job {
    Write(Box<Batch>, Reply<WriteCounts>),
    Execute(String, Vec<Value>, Reply<usize>),
    Trim(Retention, jiff::Timestamp, Reply<bool>),
}

/// Runs until the catalog is dropped. Replies to callers that stopped waiting are discarded.
pub(super) fn run(
    mut connection: Connection,
    queue: &mpsc::Receiver<Job>,
    sequence: &watch::Sender<u64>,
    env: &clock::Env,
) {
    // In the database of an earlier release this reads every object. Queries go on meanwhile.
    if let Err(error) = delivery_counts::ensure_built(&mut connection) {
        tracing::warn!(%error, "cannot index the search database; counts by application will be slow");
    }
    while let Ok(first) = queue.recv() {
        let (mut batches, mut replies, mut changes) = (Vec::new(), Vec::new(), 0);
        for job in std::iter::once(first)
            .chain(queue.try_iter())
            .take(MAX_TRANSACTION_ROWS)
        {
            match job {
                Job::Write(batch, reply) => {
                    changes += batch.changes.len();
                    batches.push(*batch);
                    replies.push(reply);
                }
                Job::Trim(retention, now, reply) => {
                    drop(reply.send(history::trim(&mut connection, retention, now)));
                }
                Job::Execute(text, params, reply) => {
                    drop(
                        reply.send(
                            connection
                                .execute(&text, params_from_iter(params))
                                .map_err(Error::from),
                        ),
                    );
                }
            }
            if changes >= MAX_TRANSACTION_ROWS {
                break;
            }
        }
        if batches.is_empty() {
            continue;
        }
        let last_commit = *sequence.borrow();
        let result = commit(&mut connection, &batches, last_commit, env.now().as_microsecond());
        if let Ok((_, newest)) = result {
            sequence.send_if_modified(|current| std::mem::replace(current, newest) != newest);
        }
        for (at, reply) in replies.into_iter().enumerate() {
            let outcome = result.as_ref().map_err(Clone::clone);
            drop(reply.send(outcome.and_then(|(written, _)| written[at].ok_or(Error::Diverged))));
        }
    }
}

/// Commits the batches in one transaction. The result of a diverged batch is `None`.
fn commit(
    connection: &mut Connection,
    batches: &[Batch],
    last_commit: u64,
    now: i64,
) -> Result<(Vec<Option<WriteCounts>>, u64), Error> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let mut writer = Writer::new(&transaction, now)?;
    let before = writer.sequence;
    let written: Vec<_> = batches
        .iter()
        .map(|batch| writer.write_batch(batch))
        .collect::<Result<_, _>>()?;
    let mut sequence = writer.sequence;
    drop(writer);
    let written_batches = batches.iter().zip(&written);
    let written_batches =
        Vec::from_iter(written_batches.filter_map(|(batch, written)| Some((batch, (*written)?))));
    history::expect_ready(crate::history::record(
        &mut &*transaction,
        &written_batches,
        before,
        now,
    ))?;
    if written.contains(&None) || before < crate::to_signed(last_commit) {
        sequence = crate::restart_sequence(sequence, now);
        transaction.execute("UPDATE search_state SET compacted = ?1", [sequence])?;
    }
    transaction.execute(
        "UPDATE search_state SET sequence = ?1 WHERE sequence <> ?1",
        [sequence],
    )?;
    transaction.commit()?;
    Ok((written, sequence.cast_unsigned()))
}

/// A row's type, cluster, namespace and name.
type RowKey<'a> = (i64, &'a str, &'a str, &'a str);

struct ExistingRow {
    id: i64,
    digest: i64,
    labels: Vec<i64>,
    summary: i64,
    kind: String,
    uid: Option<String>,
    owner_uid: Option<String>,
}

/// A row of `search_summaries`: type, kind, whether unhealthy, status and images.
pub(super) type Summary<'a> = (i64, &'a str, bool, Option<&'a str>, Option<&'a str>);

pub(super) fn summary<'a>(type_id: i64, kind: &'a str, columns: &'a ObjectColumns) -> Summary<'a> {
    (
        type_id,
        kind,
        columns.unhealthy,
        columns.status.as_deref(),
        columns.images.as_deref(),
    )
}

/// The summary in the first five columns of a row.
pub(super) fn stored_summary<'a>(row: &'a rusqlite::Row<'_>) -> rusqlite::Result<Summary<'a>> {
    let text = |column: usize| Ok::<_, rusqlite::Error>(row.get_ref(column)?.as_str_or_null()?);
    Ok((
        row.get(0)?,
        row.get_ref(1)?.as_str()?,
        row.get(2)?,
        text(3)?,
        text(4)?,
    ))
}

/// Returns a summary's index term, which is part of the stored format.
pub(super) fn summary_term(summary: Summary<'_>) -> i64 {
    hash(&json!(summary).to_string())
}

pub(super) const ADD_SUMMARY: &str = "INSERT OR IGNORE INTO search_summaries VALUES (?, ?, ?, ?, ?, ?)";
pub(super) const ADD_POSTING: &str = "INSERT OR IGNORE INTO search_postings (type, cluster, namespace, name, term, object) VALUES (?, ?, ?, ?, ?, ?)";

struct Writer<'a> {
    connection: &'a Connection,
    now: i64,
    sequence: i64,
    find_type: Statement<'a>,
    add_type: Statement<'a>,
    add_stream: Statement<'a>,
    find_cursor: Statement<'a>,
    set_cursor: Statement<'a>,
    find_object: Statement<'a>,
    copy_to_journal: Statement<'a>,
    delete: Statement<'a>,
    insert: Statement<'a>,
    update: Statement<'a>,
    add_posting: Statement<'a>,
    delete_posting: Statement<'a>,
    add_summary: Statement<'a>,
    delete_summary: Statement<'a>,
}

impl<'a> Writer<'a> {
    fn new(connection: &'a Connection, now: i64) -> rusqlite::Result<Self> {
        const CONTENT_COLUMNS: &str = "sequence, digest, kind, uid, owner_uid, resource_version, created_at, deleted_at, synced_at, labels, images, status, unhealthy, searchable, object";
        const CONTENT_PLACEHOLDERS: &str = "?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?";
        const KEY_CONDITION: &str = "type = ?1 AND cluster = ?2 AND namespace = ?3 AND name = ?4";
        let prepare = |text: &str| connection.prepare(text);
        Ok(Self {
            connection,
            now,
            sequence: connection.query_row(sql::SELECT_STATE, [], |row| row.get(0))?,
            find_type: prepare(&format!("SELECT {}", sql::SELECT_TYPE_ID))?,
            add_type: prepare(r#"INSERT INTO search_types ("group", version, resource) VALUES (?, ?, ?)"#)?,
            add_stream: prepare("INSERT OR IGNORE INTO search_streams (cluster, type) VALUES (?, ?)")?,
            find_cursor: prepare(
                "SELECT resource_version, fingerprint FROM search_streams WHERE cluster = ? AND type = ?",
            )?,
            set_cursor: prepare("INSERT OR REPLACE INTO search_streams VALUES (?, ?, ?, ?)")?,
            find_object: prepare(&format!(
                "SELECT type, kind, unhealthy, status, images, id, digest, labels, uid, owner_uid \
                 FROM search_objects WHERE {KEY_CONDITION}"
            ))?,
            copy_to_journal: prepare(
                "INSERT INTO search_journal SELECT ?, sequence, type, cluster, object FROM search_objects WHERE id = ?",
            )?,
            delete: prepare("DELETE FROM search_objects WHERE id = ?")?,
            insert: prepare(&format!(
                "INSERT INTO search_objects ({CONTENT_COLUMNS}, type, cluster, namespace, name) \
                 VALUES ({CONTENT_PLACEHOLDERS}, ?, ?, ?, ?)"
            ))?,
            update: prepare(&format!(
                "UPDATE search_objects SET ({CONTENT_COLUMNS}) = ({CONTENT_PLACEHOLDERS}) WHERE id = ?"
            ))?,
            add_posting: prepare(ADD_POSTING)?,
            delete_posting: prepare(&format!(
                "DELETE FROM search_postings WHERE {KEY_CONDITION} AND term = ?5"
            ))?,
            add_summary: prepare(ADD_SUMMARY)?,
            delete_summary: prepare(
                "DELETE FROM search_summaries WHERE term = ?1 AND NOT EXISTS (SELECT 1 FROM search_postings WHERE term = ?1)",
            )?,
        })
    }

    fn write_batch(&mut self, batch: &Batch) -> rusqlite::Result<Option<WriteCounts>> {
        let (cluster, gvr) = (batch.stream.cluster.as_str(), &batch.stream.gvr);
        let resource = [&gvr.group, &gvr.version, &gvr.resource];
        let stored_type_id: Option<i64> = self.find_type.query_row(resource, |row| row.get(0))?;
        if batch.expected_cursor.is_some() {
            let read = |row: &rusqlite::Row<'_>| {
                Ok(Cursor {
                    resource_version: row.get(0)?,
                    fingerprint: row.get(1)?,
                })
            };
            if self
                .find_cursor
                .query_row((cluster, stored_type_id), read)
                .optional()?
                != batch.expected_cursor
            {
                return Ok(None);
            }
        }
        let type_id = stored_type_id.map_or_else(|| self.add_type.insert(resource), Ok)?;
        match &batch.cursor {
            Some(cursor) => {
                self.set_cursor
                    .execute((cluster, type_id, &cursor.resource_version, &cursor.fingerprint))?
            }
            None => self.add_stream.execute((cluster, type_id))?,
        };
        let (mut written, mut deltas) = (WriteCounts::default(), Deltas::new(gvr));
        for change in &batch.changes {
            let (namespace, name) = change.key();
            let key = (type_id, cluster, namespace, name);
            let existing = self.read_existing(key)?;
            let (counter, new) = match (change, &existing) {
                (Change::Delete { .. }, None) => continue,
                (Change::Put(record), Some(existing)) if existing.digest == record.columns.digest => continue,
                (Change::Delete { .. }, Some(_)) => (&mut written.deleted, None),
                (Change::Put(record), Some(_)) => (&mut written.updated, Some(&*record.columns)),
                (Change::Put(record), None) => (&mut written.added, Some(&*record.columns)),
            };
            *counter += 1;
            self.apply_change(key, &batch.kind, existing.as_ref(), new)?;
            if let Some(old) = &existing {
                deltas.add(
                    namespace,
                    &old.kind,
                    old.uid.as_deref(),
                    old.owner_uid.as_deref(),
                    -1,
                );
            }
            if let Some(new) = new {
                deltas.add(
                    namespace,
                    &batch.kind,
                    new.uid.as_deref(),
                    new.owner_uid.as_deref(),
                    1,
                );
            }
        }
        deltas.write(self.connection, type_id, cluster)?;
        Ok(Some(written))
    }

    fn read_existing(&mut self, key: RowKey<'_>) -> rusqlite::Result<Option<ExistingRow>> {
        let read = |row: &rusqlite::Row<'_>| {
            Ok(ExistingRow {
                id: row.get(5)?,
                digest: row.get(6)?,
                labels: terms_of(row.get_ref(7)?.as_blob()?).collect(),
                summary: summary_term(stored_summary(row)?),
                kind: row.get(1)?,
                uid: row.get(8)?,
                owner_uid: row.get(9)?,
            })
        };
        self.find_object.query_row(key, read).optional()
    }

    fn apply_change(
        &mut self,
        key: RowKey<'_>,
        kind: &str,
        old: Option<&ExistingRow>,
        new: Option<&ObjectColumns>,
    ) -> rusqlite::Result<()> {
        self.sequence += 1;
        if let Some(old) = old {
            self.copy_to_journal.execute([self.sequence, old.id])?;
        }
        let mut id = old.map_or(0, |old| old.id);
        match new {
            Some(new) => id = self.put(key, kind, old, new)?,
            None => drop(self.delete.execute([id])?),
        }
        let (type_id, cluster, namespace, name) = key;
        let summary = new.map(|new| summary(type_id, kind, new));
        let (old_term, new_term) = (old.map(|old| old.summary), summary.map(summary_term));
        let before: BTreeSet<i64> = old
            .iter()
            .flat_map(|old| &old.labels)
            .copied()
            .chain(old_term)
            .collect();
        let after: BTreeSet<i64> = new
            .iter()
            .flat_map(|new| &new.label_terms)
            .copied()
            .chain(new_term)
            .collect();
        for term in before.difference(&after) {
            self.delete_posting
                .execute((type_id, cluster, namespace, name, term))?;
        }
        for term in after.difference(&before) {
            self.add_posting
                .execute((type_id, cluster, namespace, name, term, id))?;
        }
        if old_term != new_term {
            if let Some(term) = old_term {
                self.delete_summary.execute([term])?;
            }
            if let Some((_, _, unhealthy, status, images)) = summary {
                self.add_summary
                    .execute((new_term, type_id, kind, unhealthy, status, images))?;
            }
        }
        Ok(())
    }

    /// Writes the row and returns its id.
    fn put(
        &mut self,
        (type_id, cluster, namespace, name): RowKey<'_>,
        kind: &str,
        old: Option<&ExistingRow>,
        new: &ObjectColumns,
    ) -> rusqlite::Result<i64> {
        let labels: Vec<u8> = new
            .label_terms
            .iter()
            .flat_map(|term| term.to_be_bytes())
            .collect();
        let content = params![
            self.sequence,
            new.digest,
            kind,
            new.uid,
            new.owner_uid,
            new.resource_version,
            new.created_at,
            new.deleted_at,
            self.now,
            labels,
            new.images,
            new.status,
            new.unhealthy,
            new.searchable,
            new.json
        ];
        match old {
            Some(old) => self
                .update
                .execute(&*[content, params![old.id]].concat())
                .map(|_| old.id),
            None => self
                .insert
                .insert(&*[content, params![type_id, cluster, namespace, name]].concat()),
        }
    }
}
