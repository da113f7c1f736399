//! Backfills the derived columns of objects stored under an earlier schema. Each transaction holds the writers' lock
//! and records its progress, so replicas share the work and an interrupted backfill continues at the next start.

use tokio_postgres::Transaction;
use tokio_postgres::types::Type;

use super::{Client, Params, write};
use crate::record::ObjectColumns;
use crate::{Error, MAX_TRANSACTION_ROWS, to_signed};

/// How many objects are in memory at once.
const ROWS_PER_BATCH: usize = MAX_TRANSACTION_ROWS / 10;

pub(super) async fn run(client: &mut Client) -> Result<(), Error> {
    let mut progress = crate::BackfillProgress::default();
    loop {
        let (transaction, _) = write::lock(client).await?;
        let state = transaction
            .query_typed_one("SELECT backfill FROM search_state", &[])
            .await?;
        let Some(after) = state.try_get(0)? else {
            return Ok(transaction.commit().await?);
        };
        let processed = backfill_batch(&transaction, after).await?;
        transaction
            .execute_typed(
                "UPDATE search_state SET backfill = $1",
                &[(&processed.last(), Type::INT8)],
            )
            .await?;
        transaction.commit().await?;
        progress.add(processed.len());
    }
}

/// Processes the next objects, and returns their sequence numbers.
async fn backfill_batch(transaction: &Transaction<'_>, after: i64) -> Result<Vec<i64>, Error> {
    let select = "SELECT sequence, object FROM search_objects WHERE sequence > $1 ORDER BY sequence LIMIT $2";
    let rows = transaction
        .query_typed(
            select,
            &[(&after, Type::INT8), (&to_signed(ROWS_PER_BATCH), Type::INT8)],
        )
        .await?;
    let (mut processed, mut derived) = (Vec::new(), Vec::new());
    for row in rows {
        let sequence: i64 = row.try_get(0)?;
        processed.push(sequence);
        if let Some(new) = ObjectColumns::from_stored(row.try_get(1)?) {
            let terms: Vec<String> = new.terms().iter().map(i64::to_string).collect();
            derived.push((
                sequence,
                format!("{{{}}}", terms.join(",")),
                new.images,
                new.status,
                new.unhealthy,
            ));
        }
    }
    let (sequences, terms, images, statuses, unhealthy): (Vec<_>, Vec<_>, Vec<_>, Vec<_>, Vec<_>) =
        derived.into_iter().collect();
    let update = "UPDATE search_objects o SET labels = t::bigint[], images = i, status = s, unhealthy = u
        FROM unnest($1, $2, $3, $4, $5) AS derived(n, t, i, s, u)
        WHERE o.sequence = ANY($1) AND o.sequence = n AND (o.images, o.status, o.unhealthy) IS DISTINCT FROM (i, s, u)";
    let params: Params<'_> = vec![
        (&sequences, Type::INT8_ARRAY),
        (&terms, Type::TEXT_ARRAY),
        (&images, Type::TEXT_ARRAY),
        (&statuses, Type::TEXT_ARRAY),
        (&unhealthy, Type::BOOL_ARRAY),
    ];
    transaction.execute_typed(update, &params).await?;
    Ok(processed)
}
