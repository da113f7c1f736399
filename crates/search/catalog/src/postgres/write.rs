//! Write transactions. A commit takes a fixed number of statements however many changes it has.
//!
//! A stream holds the objects of one resource in one cluster. A type is the numeric ID of a GVR.

use std::collections::{BTreeMap, HashMap};

use tokio_postgres::Transaction;
use tokio_postgres::binary_copy::BinaryCopyInWriter;
use tokio_postgres::types::{ToSql, Type};

use super::{Client, Params, SERVER_TIMEOUT, read, stream_params};
use crate::remote::plan::{self, ObjectVersion, Plan, RowKey};
use crate::{Batch, Error, MAX_TRANSACTION_ROWS, ResourceStream, WriteCounts, sql, to_signed};

/// Starts a transaction that holds the writers' lock; returns the newest sequence number. Each later statement sees all
/// earlier writers' commits.
pub(super) async fn lock(client: &mut Client) -> Result<(Transaction<'_>, i64), Error> {
    let transaction = client.begin_write().await?;
    // The timeouts release the lock if a process hangs. Sequential scans are disabled because, without statistics, the
    // planner would scan a table that has just grown.
    let settings =
        "SET LOCAL idle_in_transaction_session_timeout = '30s'; SET LOCAL statement_timeout = '50s';
        SET LOCAL enable_seqscan = off; SET LOCAL jit = off";
    let state = transaction.query_typed_one("SELECT sequence, version FROM search_state FOR UPDATE", &[]);
    let ((), state) = futures::future::try_join(transaction.batch_execute(settings), state).await?;
    plan::check_schema_version(state.try_get(1)?)?;
    Ok((transaction, state.try_get(0)?))
}

pub(crate) async fn advance_compaction_point(client: &mut Client, keep: i64) -> Result<u64, Error> {
    Ok(client
        .execute_typed(sql::ADVANCE_COMPACTION_POINT, &[(&keep, Type::INT8)])
        .await?)
}

/// Deletes a batch of compacted journal entries and returns their count.
pub(crate) async fn trim_journal(client: &mut Client) -> Result<u64, Error> {
    Ok(client
        .execute_typed(
            sql::TRIM_JOURNAL,
            &[(&to_signed(MAX_TRANSACTION_ROWS), Type::INT8)],
        )
        .await?)
}

pub(crate) async fn delete_stream(client: &mut Client, stream: ResourceStream) -> Result<(), Error> {
    let (transaction, _) = lock(client).await?;
    transaction
        .execute_typed(&sql::delete_empty_stream(), &stream_params(&stream))
        .await?;
    Ok(transaction.commit().await?)
}

/// Commits the batches in one transaction. The result of a diverged batch is `None`.
pub(crate) async fn commit(
    client: &mut Client,
    batches: Vec<Batch>,
    last_commit: u64,
    now: i64,
) -> Result<(Vec<Option<WriteCounts>>, u64), Error> {
    let (transaction, sequence) = lock(client).await?;
    let clusters = plan::clusters(&batches);
    let text = format!("{} WHERE s.cluster = ANY($1)", sql::SELECT_STREAMS);
    let rows = transaction
        .query_typed(&text, &[(&clusters, Type::TEXT_ARRAY)])
        .await?;
    let cursors = rows.iter().map(read::stream).collect::<Result<_, _>>()?;
    let (batches, is_kept) = plan::drop_diverged(cursors, batches);
    let types = write_streams(&transaction, &batches).await?;
    let mut plan = Plan::new(
        sequence,
        read_stored_versions(&transaction, &batches, &types).await?,
    );
    let written = plan.add_all(&batches, &types, &is_kept);
    if written.contains(&None) || sequence < crate::to_signed(last_commit) {
        plan.sequence = crate::restart_sequence(plan.sequence, now);
        let restart = "UPDATE search_state SET compacted = $1";
        transaction
            .execute_typed(restart, &[(&plan.sequence, Type::INT8)])
            .await?;
    }
    if plan.sequence != sequence {
        move_to_journal(&transaction, &plan).await?;
        insert(&transaction, &plan, now).await?;
        transaction
            .execute_typed(
                "UPDATE search_state SET sequence = $1",
                &[(&plan.sequence, Type::INT8)],
            )
            .await?;
    }
    let written_batches = Vec::from_iter(batches.iter().zip(written.iter().flatten().copied()));
    let mut session = read::TimedTransaction {
        transaction,
        timeout: SERVER_TIMEOUT,
    };
    crate::history::record(&mut session, &written_batches, sequence, now).await?;
    session.transaction.commit().await?;
    Ok((written, plan.sequence.cast_unsigned()))
}

/// Creates types and streams, and stores cursors; returns each batch's type.
async fn write_streams(transaction: &Transaction<'_>, batches: &[Batch]) -> Result<Vec<i64>, Error> {
    let mut type_ids = BTreeMap::new();
    for row in transaction.query_typed(sql::SELECT_TYPES, &[]).await? {
        type_ids.insert(read::gvr(&row)?, row.try_get::<_, i64>(0)?);
    }
    let mut types = Vec::new();
    for Batch { stream, .. } in batches {
        if !type_ids.contains_key(&stream.gvr) {
            let add = "INSERT INTO search_types SELECT coalesce(max(id), 0) + 1, $1, $2, $3 FROM search_types RETURNING id";
            let added = transaction
                .query_typed_one(add, &stream_params(stream)[..3])
                .await?;
            type_ids.insert(stream.gvr.clone(), added.try_get(0)?);
        }
        types.push(type_ids[&stream.gvr]);
    }
    let cursors = plan::cursors(batches, &types);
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

/// The stored versions of the objects that the batches change.
async fn read_stored_versions<'a>(
    transaction: &Transaction<'_>,
    batches: &'a [Batch],
    types: &[i64],
) -> Result<HashMap<RowKey<'a>, ObjectVersion<'a>>, Error> {
    let keys = plan::keys(batches, types);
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
    let mut versions = HashMap::new();
    for row in transaction.query_typed(find, &params).await? {
        let position = row.try_get::<_, i64>(0)? as usize - 1;
        versions.insert(
            keys[position],
            ObjectVersion {
                sequence: row.try_get(1)?,
                digest: row.try_get(2)?,
                content: None,
            },
        );
    }
    Ok(versions)
}

/// Moves replaced rows to the journal, and adds the versions superseded within this commit.
async fn move_to_journal(transaction: &Transaction<'_>, plan: &Plan<'_>) -> Result<(), Error> {
    if plan.replaced.is_empty() {
        return Ok(());
    }
    let (sequences, previous, types, clusters, objects): (Vec<_>, Vec<_>, Vec<_>, Vec<_>, Vec<_>) = plan
        .replaced
        .iter()
        .map(|(sequence, (type_id, cluster, ..), old)| {
            (
                *sequence,
                old.sequence,
                *type_id,
                *cluster,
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
    let rows = plan.rows();
    if rows.is_empty() {
        return Ok(());
    }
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
