//! Write transactions. Each locks the row of `search_state`.
//!
//! A stream holds the objects of one resource in one cluster. A type is the numeric ID of a GVR.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::session::STATEMENT_BYTES;
use super::wire::Row;
use super::{Client, IS_READ_ONLY, read, stream_params};
use crate::remote::plan::{self, ObjectVersion, Plan, RowKey};
use crate::sql::{self, Param};
use crate::{Batch, Cursor, Error, MAX_TRANSACTION_ROWS, ResourceStream, WriteCounts};

/// The maximum number of keys in an `IN` list. The servers plan longer ones without their indexes.
const MAX_IN_LIST_KEYS: usize = 500;

/// Starts a transaction that holds the writers' lock; returns the newest sequence number.
pub(super) async fn lock(client: &mut Client) -> Result<i64, Error> {
    client.begin_write().await?;
    let text = format!("SELECT sequence, version, {IS_READ_ONLY} FROM search_state FOR UPDATE");
    let check = |row: &Row<'_>| {
        plan::check_schema_version(row.integer(1)?)?;
        if row.integer(2)? == 1 {
            return Err(Error::ReadOnly);
        }
        row.integer(0)
    };
    client.query_one(&text, check).await
}

/// Runs one statement, and counts the rows that it changed.
async fn execute(client: &mut Client, text: &str, params: &[Param]) -> Result<u64, Error> {
    lock(client).await?;
    let count = client.run(text, params).await?;
    client.commit().await.map(|()| count)
}

pub(crate) async fn advance_compaction_point(client: &mut Client, keep: i64) -> Result<u64, Error> {
    execute(client, sql::ADVANCE_COMPACTION_POINT, &[Param::Integer(keep)]).await
}

/// Deletes a batch of compacted journal entries and returns their count.
pub(crate) async fn trim_journal(client: &mut Client) -> Result<u64, Error> {
    let text = format!(
        "DELETE FROM search_journal WHERE sequence <= (SELECT compacted FROM search_state WHERE id = 1)
         ORDER BY sequence LIMIT {MAX_TRANSACTION_ROWS}"
    );
    execute(client, &text, &[]).await
}

pub(crate) async fn delete_stream(client: &mut Client, stream: ResourceStream) -> Result<(), Error> {
    execute(client, &sql::delete_empty_stream(), &stream_params(&stream, &[]))
        .await
        .map(drop)
}

/// Commits the batches in one transaction. The result of a diverged batch is `None`.
pub(crate) async fn commit(
    client: &mut Client,
    batches: Vec<Batch>,
    last_commit: u64,
    now: i64,
) -> Result<(Vec<Option<WriteCounts>>, u64), Error> {
    let sequence = lock(client).await?;
    let cursors = read::streams_of(client, plan::clusters(&batches)).await?;
    let (batches, is_kept) = plan::drop_diverged(cursors.into_iter().collect(), batches);
    let types = write_streams(client, &batches).await?;
    let mut plan = Plan::new(
        sequence,
        read_stored_versions(client, plan::keys(&batches, &types)).await?,
    );
    let written = plan.add_all(&batches, &types, &is_kept);
    if written.contains(&None) || sequence < crate::to_signed(last_commit) {
        plan.sequence = crate::restart_sequence(plan.sequence, now);
        client
            .run(
                "UPDATE search_state SET compacted = $1",
                &[Param::Integer(plan.sequence)],
            )
            .await?;
    }
    if plan.sequence != sequence {
        move_to_journal(client, &plan).await?;
        insert(client, &plan, now).await?;
        client
            .run(
                "UPDATE search_state SET sequence = $1",
                &[Param::Integer(plan.sequence)],
            )
            .await?;
    }
    let written_batches = Vec::from_iter(batches.iter().zip(written.iter().flatten().copied()));
    crate::history::record(client, &written_batches, sequence, now).await?;
    client.commit().await?;
    Ok((written, plan.sequence.cast_unsigned()))
}

fn text(text: &str) -> Param {
    Param::Text(text.to_owned())
}

/// Returns placeholders such as `($1, $2), ($3, $4)`.
fn placeholder_tuples(rows: usize, width: usize) -> String {
    let tuple =
        |row: usize| Vec::from_iter((1..=width).map(|column| format!("${}", row * width + column))).join(",");
    format!("({})", Vec::from_iter((0..rows).map(tuple)).join("),("))
}

/// Collects rows for statements of a bounded size.
struct Inserter<'a, const N: usize> {
    client: &'a mut Client,
    /// The statement up to `VALUES`.
    insert_prefix: &'a str,
    params: Vec<Param>,
    bytes: usize,
}

impl<'a, const N: usize> Inserter<'a, N> {
    fn new(client: &'a mut Client, insert_prefix: &'a str) -> Self {
        Self {
            client,
            insert_prefix,
            params: Vec::new(),
            bytes: 0,
        }
    }

    async fn add(&mut self, row: [Param; N]) -> Result<(), Error> {
        self.bytes += row
            .iter()
            .map(|it| 20 + if let Param::Text(text) = it { text.len() } else { 0 })
            .sum::<usize>();
        self.params.extend(row);
        if self.bytes >= STATEMENT_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Error> {
        if std::mem::take(&mut self.bytes) > 0 {
            let text = format!(
                "{} VALUES {}",
                self.insert_prefix,
                placeholder_tuples(self.params.len() / N, N)
            );
            self.client.run(&text, &std::mem::take(&mut self.params)).await?;
        }
        Ok(())
    }
}

/// Creates types and streams, and stores cursors; returns each batch's type.
async fn write_streams(client: &mut Client, batches: &[Batch]) -> Result<Vec<i64>, Error> {
    let mut type_ids: BTreeMap<_, _> = read::types(client)
        .await?
        .into_iter()
        .map(|(id, gvr)| (gvr, id))
        .collect();
    let mut types = Vec::new();
    for Batch { stream, .. } in batches {
        if !type_ids.contains_key(&stream.gvr) {
            let id = type_ids.values().max().unwrap_or(&0) + 1;
            let add = format!("INSERT INTO search_types VALUES ({id}, $1, $2, $3)");
            client.run(&add, &stream_params(stream, &[])).await?;
            type_ids.insert(stream.gvr.clone(), id);
        }
        types.push(type_ids[&stream.gvr]);
    }
    let (cursors, empty) = (plan::cursors(batches, &types), Cursor::default());
    for (insert_prefix, has_cursor) in [
        ("REPLACE search_streams", true),
        ("INSERT IGNORE search_streams", false),
    ] {
        let mut streams = Inserter::new(client, insert_prefix);
        for ((cluster, type_id), cursor) in &cursors {
            if cursor.is_some() == has_cursor {
                let Cursor {
                    resource_version,
                    fingerprint,
                } = cursor.unwrap_or(&empty);
                streams
                    .add([
                        text(cluster),
                        Param::Integer(*type_id),
                        text(resource_version),
                        text(fingerprint),
                    ])
                    .await?;
            }
        }
        streams.flush().await?;
    }
    Ok(types)
}

/// The stored versions of these objects.
async fn read_stored_versions<'a>(
    client: &mut Client,
    keys: Vec<RowKey<'a>>,
) -> Result<HashMap<RowKey<'a>, ObjectVersion<'a>>, Error> {
    let mut versions = HashMap::new();
    for chunk in Vec::from_iter(BTreeSet::from_iter(keys)).chunks(MAX_IN_LIST_KEYS) {
        let select = format!(
            "SELECT type, cluster, namespace, name, sequence, digest FROM search_objects FORCE INDEX (search_objects_key)
             WHERE (type, cluster, namespace, name) IN ({})",
            placeholder_tuples(chunk.len(), 4)
        );
        let params = |&(type_id, cluster, namespace, name): &RowKey<'_>| {
            [
                Param::Integer(type_id),
                text(cluster),
                text(namespace),
                text(name),
            ]
        };
        let params = Vec::from_iter(chunk.iter().flat_map(params));
        let on_row = |row: &Row<'_>| {
            let key = (row.integer(0)?, row.text(1)?, row.text(2)?, row.text(3)?);
            let version = ObjectVersion {
                sequence: row.integer(4)?,
                digest: row.integer(5)?,
                content: None,
            };
            versions.extend(chunk.binary_search(&key).ok().map(|at| (chunk[at], version)));
            Ok(true)
        };
        client.each_row(&select, &params, on_row).await?;
    }
    Ok(versions)
}

/// Moves replaced rows to the journal, and adds the versions superseded within this commit.
async fn move_to_journal(client: &mut Client, plan: &Plan<'_>) -> Result<(), Error> {
    let (mut journal, mut moved) = (Inserter::new(client, "INSERT search_journal"), Vec::new());
    for (sequence, (type_id, cluster, ..), old) in &plan.replaced {
        let Some((_, columns)) = old.content else {
            moved.push((old.sequence, *sequence));
            continue;
        };
        let [sequence, previous, type_id] = [*sequence, old.sequence, *type_id].map(Param::Integer);
        journal
            .add([sequence, previous, type_id, text(cluster), text(&columns.json)])
            .await?;
    }
    journal.flush().await?;
    for chunk in moved.chunks(MAX_IN_LIST_KEYS) {
        let (previous, sequences) = chunk.iter().copied().unzip();
        let params = [previous, sequences].map(Param::Integers);
        for statement in [
            "INSERT search_journal SELECT elt(field(sequence, $1), $2), sequence, type, cluster, object
             FROM search_objects WHERE sequence IN ($1)",
            "DELETE FROM search_objects WHERE sequence IN ($1)",
            "DELETE FROM search_terms WHERE sequence IN ($1)",
        ] {
            client.run(statement, &params).await?;
        }
    }
    Ok(())
}

async fn insert(client: &mut Client, plan: &Plan<'_>, now: i64) -> Result<(), Error> {
    let null = || Param::Integers(Vec::new());
    let time = |time: Option<i64>| time.map_or_else(null, Param::Integer);
    let optional = |value: &Option<String>| value.clone().map_or_else(null, Param::Text);
    let insert_prefix = "INSERT search_objects (sequence, type, digest, created_at, deleted_at, synced_at, unhealthy, cluster, namespace,
        name, kind, uid, owner_uid, resource_version, status, images, searchable, object)";
    let (rows, mut objects) = (plan.rows(), Inserter::new(client, insert_prefix));
    for (sequence, (type_id, cluster, namespace, name), (kind, new)) in &rows {
        let row = [
            Param::Integer(*sequence),
            Param::Integer(*type_id),
            Param::Integer(new.digest),
            time(new.created_at),
            time(new.deleted_at),
            Param::Integer(now),
            Param::Integer(new.unhealthy.into()),
            text(cluster),
            text(namespace),
            text(name),
            text(kind),
            optional(&new.uid),
            optional(&new.owner_uid),
            text(&new.resource_version),
            optional(&new.status),
            optional(&new.images),
            optional(&new.searchable),
            text(&new.json),
        ];
        objects.add(row).await?;
    }
    objects.flush().await?;
    let mut terms = Inserter::new(client, "INSERT search_terms");
    for (sequence, _, (_, new)) in &rows {
        for term in new.terms() {
            terms.add([term, *sequence].map(Param::Integer)).await?;
        }
    }
    terms.flush().await
}
