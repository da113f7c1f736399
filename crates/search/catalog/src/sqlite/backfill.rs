//! Backfills the derived columns and the summaries of objects stored under an earlier schema. Each transaction records
//! its progress, so an interrupted backfill continues at the next start.
//!
//! `search_postings` is an inverted index from terms to objects. A term is the hash of a label, or of a summary: a
//! distinct combination of resource type, kind, health, status and images, stored in `search_summaries`.

use rusqlite::{Connection, TransactionBehavior};

use super::write::{ADD_POSTING, ADD_SUMMARY, stored_summary, summary, summary_term};
use crate::record::ObjectColumns;
use crate::{MAX_TRANSACTION_ROWS, to_signed};

pub(super) fn run(connection: &mut Connection) -> rusqlite::Result<()> {
    let mut progress = crate::BackfillProgress::default();
    loop {
        let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let Some(after) = transaction.query_row("SELECT backfill FROM search_state", [], |row| row.get(0))?
        else {
            return Ok(());
        };
        let ids = backfill_batch(&transaction, after)?;
        transaction.execute("UPDATE search_state SET backfill = ?", [ids.last()])?;
        transaction.commit()?;
        progress.add(ids.len());
    }
}

/// Processes the next objects, and returns their ids.
fn backfill_batch(connection: &Connection, after: i64) -> rusqlite::Result<Vec<i64>> {
    let mut select = connection.prepare(
        "SELECT type, kind, unhealthy, status, images, id, cluster, namespace, name, object FROM search_objects
         WHERE id > ? ORDER BY id LIMIT ?",
    )?;
    let mut update =
        connection.prepare("UPDATE search_objects SET unhealthy = ?, status = ?, images = ? WHERE id = ?")?;
    let (mut add_summary, mut add_posting) =
        (connection.prepare(ADD_SUMMARY)?, connection.prepare(ADD_POSTING)?);
    let ids = select.query_map((after, to_signed(MAX_TRANSACTION_ROWS)), |row| {
        let text = |column: usize| Ok::<_, rusqlite::Error>(row.get_ref(column)?.as_str()?);
        let (old, id, columns) = (
            stored_summary(row)?,
            row.get(5)?,
            ObjectColumns::from_stored(text(9)?),
        );
        let (type_id, kind, ..) = old;
        let new = columns
            .as_ref()
            .map_or(old, |columns| summary(type_id, kind, columns));
        let (term, (type_id, kind, unhealthy, status, images)) = (summary_term(new), new);
        add_summary.execute((term, type_id, kind, unhealthy, status, images))?;
        add_posting.execute((type_id, text(6)?, text(7)?, text(8)?, term, id))?;
        if new != old {
            update.execute((unhealthy, status, images, id))?;
        }
        Ok(id)
    })?;
    ids.collect()
}
