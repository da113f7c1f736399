//! The writer task. Batches that wait while it commits share the next commit, which takes a fixed number of
//! statements however many changes it has.

use std::collections::{BTreeMap, HashMap};

use tokio::sync::{mpsc, oneshot, watch};
use tokio_postgres::Transaction;
use tokio_postgres::binary_copy::BinaryCopyInWriter;
use tokio_postgres::types::{ToSql, Type};

use super::{Client, Params, Pool, SILENCE, read, stream_params, with_client};
use crate::record::Columns;
use crate::{Batch, Change, Cursor, Error, SCHEMA_VERSION, Stream, TRANSACTION_ROWS, Written, signed, sql};

pub(super) type Job = (Batch, oneshot::Sender<Result<Written, Error>>);

/// A row's type, cluster, namespace and name.
type Key<'a> = (i64, &'a str, &'a str, &'a str);

pub(super) async fn run(
    pool: Pool,
    mut queue: mpsc::UnboundedReceiver<Job>,
    sequence: watch::Sender<u64>,
    env: clock::Env,
) {
    while let Some(first) = queue.recv().await {
        let mut changes = first.0.changes.len();
        let mut jobs = vec![first];
        while changes.max(jobs.len()) < TRANSACTION_ROWS
            && let Ok(job) = queue.try_recv()
        {
            changes += job.0.changes.len();
            jobs.push(job);
        }
        let (batches, replies): (Vec<_>, Vec<_>) = jobs.into_iter().unzip();
        let now = env.now().as_microsecond();
        let result = with_client(&pool, SILENCE, move |client| {
            Box::pin(commit(client, batches, now))
        })
        .await;
        if let Ok((_, newest)) = result {
            sequence.send_if_modified(|known| newest > *known && std::mem::replace(known, newest) != newest);
        }
        for (at, reply) in replies.into_iter().enumerate() {
            // The caller may no longer wait.
            let outcome = result.as_ref().map_err(Clone::clone);
            drop(reply.send(outcome.and_then(|(written, _)| written[at].ok_or(Error::Diverged))));
        }
    }
}

/// Starts a transaction that holds the writers' lock; gives the newest sequence number. Each later statement sees all
/// earlier writers' commits.
pub(super) async fn lock(client: &mut Client) -> Result<(Transaction<'_>, i64), Error> {
    let transaction = client.begin_write().await?;
    // A process that hangs loses the lock. Without statistics the planner would scan a table that has just grown.
    let settings =
        "SET LOCAL idle_in_transaction_session_timeout = '30s'; SET LOCAL statement_timeout = '50s';
        SET LOCAL enable_seqscan = off; SET LOCAL jit = off";
    let state = transaction.query_typed_one("SELECT sequence, version FROM search_state FOR UPDATE", &[]);
    let ((), state) = futures::future::try_join(transaction.batch_execute(settings), state).await?;
    match state.try_get(1)? {
        found if found != signed(SCHEMA_VERSION) => Err(Error::Version {
            found,
            supported: SCHEMA_VERSION,
        }),
        _ => Ok((transaction, state.try_get(0)?)),
    }
}

pub(super) async fn delete_stream(client: &mut Client, stream: Stream) -> Result<(), Error> {
    let (transaction, _) = lock(client).await?;
    transaction
        .execute_typed(&sql::delete_empty_stream(), &stream_params(&stream))
        .await?;
    Ok(transaction.commit().await?)
}

/// A batch that has diverged gives `None`.
async fn commit(
    client: &mut Client,
    batches: Vec<Batch>,
    now: i64,
) -> Result<(Vec<Option<Written>>, u64), Error> {
    let (transaction, sequence) = lock(client).await?;
    let continues = continuing(&transaction, &batches).await?;
    let batches = batches
        .into_iter()
        .zip(&continues)
        .filter(|(_, continues)| **continues);
    let batches: Vec<Batch> = batches.map(|(batch, _)| batch).collect();
    let types = write_streams(&transaction, &batches).await?;
    let mut plan = Plan {
        sequence,
        current: stored(&transaction, &batches, &types).await?,
        replaced: Vec::new(),
    };
    let mut added = batches
        .iter()
        .zip(types)
        .map(|(batch, type_id)| plan.add(batch, type_id));
    let written: Vec<_> = continues
        .iter()
        .map(|continues| continues.then(|| added.next())?)
        .collect();
    if written.contains(&None) {
        plan.sequence = crate::restart_sequence(plan.sequence, now);
        let restart = "UPDATE search_state SET compacted = $1";
        transaction
            .execute_typed(restart, &[(&plan.sequence, Type::INT8)])
            .await?;
    }
    if plan.sequence != sequence {
        archive(&transaction, &plan).await?;
        insert(&transaction, &plan, now).await?;
        transaction
            .execute_typed(
                "UPDATE search_state SET sequence = $1",
                &[(&plan.sequence, Type::INT8)],
            )
            .await?;
    }
    let pairs = Vec::from_iter(batches.iter().zip(written.iter().flatten().copied()));
    let mut session = read::Reader {
        transaction,
        timeout: SILENCE,
    };
    crate::history::record(&mut session, &pairs, sequence, now).await?;
    session.transaction.commit().await?;
    Ok((written, plan.sequence.cast_unsigned()))
}

/// Whether each batch continues from its stream's cursor, as stored or as the batches before it leave it.
async fn continuing(transaction: &Transaction<'_>, batches: &[Batch]) -> Result<Vec<bool>, Error> {
    let clusters: Vec<&str> = batches
        .iter()
        .map(|batch| batch.stream.cluster.as_str())
        .collect();
    let text = format!("{} WHERE s.cluster = ANY($1)", sql::STREAMS);
    let rows = transaction
        .query_typed(&text, &[(&clusters, Type::TEXT_ARRAY)])
        .await?;
    let mut cursors = BTreeMap::new();
    for row in &rows {
        let cursor: (&[u8], &[u8]) = (row.try_get(4)?, row.try_get(5)?);
        cursors.insert(
            Stream {
                cluster: row.try_get(0)?,
                gvr: read::gvr(row)?,
            },
            cursor,
        );
    }
    let mut all = Vec::new();
    for batch in batches {
        let stored = cursors.get(&batch.stream);
        let continues = batch
            .after
            .as_ref()
            .is_none_or(|after| stored == Some(&bytes_of(after)));
        if let Some(cursor) = batch.cursor.as_ref().filter(|_| continues) {
            cursors.insert(batch.stream.clone(), bytes_of(cursor));
        }
        all.push(continues);
    }
    Ok(all)
}

fn bytes_of(cursor: &Cursor) -> (&[u8], &[u8]) {
    (cursor.resource_version.as_bytes(), cursor.fingerprint.as_bytes())
}

/// Creates types and streams, and stores cursors; gives each batch's type.
async fn write_streams(transaction: &Transaction<'_>, batches: &[Batch]) -> Result<Vec<i64>, Error> {
    let mut known = BTreeMap::new();
    for row in transaction.query_typed(sql::TYPES, &[]).await? {
        known.insert(read::gvr(&row)?, row.try_get::<_, i64>(0)?);
    }
    let (mut types, mut cursors) = (Vec::new(), BTreeMap::new());
    for Batch { stream, cursor, .. } in batches {
        if !known.contains_key(&stream.gvr) {
            let add = "INSERT INTO search_types SELECT coalesce(max(id), 0) + 1, $1, $2, $3 FROM search_types RETURNING id";
            let added = transaction
                .query_typed_one(add, &stream_params(stream)[..3])
                .await?;
            known.insert(stream.gvr.clone(), added.try_get(0)?);
        }
        let type_id = known[&stream.gvr];
        let newest = cursors.entry((stream.cluster.as_str(), type_id)).or_insert(None);
        *newest = cursor.as_ref().or(*newest);
        types.push(type_id);
    }
    let (clusters, ids): (Vec<&str>, Vec<i64>) = cursors.keys().copied().unzip();
    let versions: Vec<_> = cursors
        .values()
        .map(|cursor| cursor.map(|cursor| cursor.resource_version.as_bytes()))
        .collect();
    let fingerprints: Vec<_> = cursors
        .values()
        .map(|cursor| cursor.map(|cursor| cursor.fingerprint.as_bytes()))
        .collect();
    let upsert = "INSERT INTO search_streams
        SELECT c, t, coalesce(v, ''), coalesce(f, '') FROM unnest($1, $2, $3, $4) AS given(c, t, v, f)
        WHERE v IS NOT NULL OR NOT EXISTS (SELECT FROM search_streams s WHERE s.cluster = c AND s.type = t)
        ON CONFLICT (cluster, type) DO UPDATE SET resource_version = excluded.resource_version, fingerprint = excluded.fingerprint";
    let params: Params<'_> = vec![
        (&clusters, Type::TEXT_ARRAY),
        (&ids, Type::INT8_ARRAY),
        (&versions, Type::BYTEA_ARRAY),
        (&fingerprints, Type::BYTEA_ARRAY),
    ];
    transaction.execute_typed(upsert, &params).await?;
    Ok(types)
}

/// One version of an object.
struct Version<'a> {
    sequence: i64,
    digest: i64,
    /// Its kind and columns, if this transaction brings it; else it is in the table.
    content: Option<(&'a str, &'a Columns)>,
}

fn key<'a>(batch: &'a Batch, type_id: i64, change: &'a Change) -> Key<'a> {
    let (namespace, name) = change.key();
    (type_id, &batch.stream.cluster, namespace, name)
}

/// The stored versions of the objects that the batches change.
async fn stored<'a>(
    transaction: &Transaction<'_>,
    batches: &'a [Batch],
    types: &[i64],
) -> Result<HashMap<Key<'a>, Version<'a>>, Error> {
    let mut keys = Vec::new();
    for (batch, type_id) in batches.iter().zip(types) {
        keys.extend(batch.changes.iter().map(|change| key(batch, *type_id, change)));
    }
    let (ids, clusters, namespaces, names): (Vec<i64>, Vec<&str>, Vec<&str>, Vec<&str>) =
        keys.iter().copied().collect();
    let find = "SELECT k.n, o.sequence, o.digest FROM unnest($1, $2, $3, $4) WITH ORDINALITY AS k(t, c, ns, name, n),
        LATERAL (SELECT sequence, digest FROM search_objects
            WHERE type = k.t AND cluster = k.c AND namespace = k.ns AND name = k.name LIMIT 1) o";
    let params: Params<'_> = vec![
        (&ids, Type::INT8_ARRAY),
        (&clusters, Type::TEXT_ARRAY),
        (&namespaces, Type::TEXT_ARRAY),
        (&names, Type::TEXT_ARRAY),
    ];
    let mut found = HashMap::new();
    for row in transaction.query_typed(find, &params).await? {
        let position = row.try_get::<_, i64>(0)? as usize - 1;
        found.insert(
            keys[position],
            Version {
                sequence: row.try_get(1)?,
                digest: row.try_get(2)?,
                content: None,
            },
        );
    }
    Ok(found)
}

/// What the changes amount to when they are applied in order.
struct Plan<'a> {
    sequence: i64,
    current: HashMap<Key<'a>, Version<'a>>,
    /// Versions for the journal, each with the change that replaced or deleted it.
    replaced: Vec<(i64, Key<'a>, Version<'a>)>,
}

impl<'a> Plan<'a> {
    fn add(&mut self, batch: &'a Batch, type_id: i64) -> Written {
        let mut written = Written::default();
        for change in &batch.changes {
            let key = key(batch, type_id, change);
            let sequence = self.sequence + 1;
            let (counter, old) = match (change, self.current.get(&key).map(|version| version.digest)) {
                (Change::Delete { .. }, None) => continue,
                (Change::Put(record), Some(digest)) if digest == record.0.digest => continue,
                (Change::Delete { .. }, Some(_)) => (&mut written.deleted, self.current.remove(&key)),
                (Change::Put(record), digest) => {
                    let new = Version {
                        sequence,
                        digest: record.0.digest,
                        content: Some((&batch.kind, &record.0)),
                    };
                    let counter = if digest.is_some() {
                        &mut written.updated
                    } else {
                        &mut written.added
                    };
                    (counter, self.current.insert(key, new))
                }
            };
            *counter += 1;
            self.sequence = sequence;
            self.replaced.extend(old.map(|old| (sequence, key, old)));
        }
        written
    }
}

/// Moves replaced rows to the journal, and adds the versions that never reach the table.
async fn archive(transaction: &Transaction<'_>, plan: &Plan<'_>) -> Result<(), Error> {
    if plan.replaced.is_empty() {
        return Ok(());
    }
    let (sequences, previous, types, clusters, objects): (Vec<_>, Vec<_>, Vec<_>, Vec<_>, Vec<_>) = plan
        .replaced
        .iter()
        .map(|(sequence, key, old)| {
            (
                *sequence,
                old.sequence,
                key.0,
                key.1,
                old.content.map(|(_, columns)| columns.json.as_str()),
            )
        })
        .collect();
    let text = "WITH gone AS (DELETE FROM search_objects WHERE sequence = ANY($2) RETURNING sequence, object)
        INSERT INTO search_journal SELECT s, p, t, c, coalesce(j, gone.object)
        FROM unnest($1, $2, $3, $4, $5) AS replaced(s, p, t, c, j) FULL JOIN gone ON gone.sequence = p";
    let params: Params<'_> = vec![
        (&sequences, Type::INT8_ARRAY),
        (&previous, Type::INT8_ARRAY),
        (&types, Type::INT8_ARRAY),
        (&clusters, Type::TEXT_ARRAY),
        (&objects, Type::TEXT_ARRAY),
    ];
    transaction.execute_typed(text, &params).await?;
    Ok(())
}

async fn insert(transaction: &Transaction<'_>, plan: &Plan<'_>, now: i64) -> Result<(), Error> {
    let mut rows: Vec<_> = plan
        .current
        .iter()
        .filter_map(|(key, version)| Some((version.sequence, key, version.content?)))
        .collect();
    if rows.is_empty() {
        return Ok(());
    }
    rows.sort_unstable_by_key(|(sequence, ..)| *sequence);
    let copy = "COPY search_objects (sequence, type, digest, created_at, deleted_at, synced_at, labels, cluster, namespace, name,
        kind, uid, owner_uid, resource_version, images, searchable, object, status, unhealthy) FROM STDIN BINARY";
    let types = [
        vec![Type::INT8; 6],
        vec![Type::INT8_ARRAY],
        vec![Type::TEXT; 11],
        vec![Type::BOOL],
    ]
    .concat();
    let mut writer = std::pin::pin!(BinaryCopyInWriter::new(transaction.copy_in(copy).await?, &types));
    for (sequence, (type_id, cluster, namespace, name), (kind, new)) in rows {
        let row: [&(dyn ToSql + Sync); 19] = [
            &sequence,
            type_id,
            &new.digest,
            &new.created_at,
            &new.deleted_at,
            &now,
            &new.terms(),
            cluster,
            namespace,
            name,
            &kind,
            &new.uid,
            &new.owner_uid,
            &new.resource_version,
            &new.images,
            &new.searchable,
            &new.json,
            &new.status,
            &new.unhealthy,
        ];
        writer.as_mut().write(&row).await?;
    }
    writer.finish().await?;
    Ok(())
}
