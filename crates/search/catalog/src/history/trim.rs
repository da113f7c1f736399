//! Retention: deletes the entries of ended recordings, and the oldest entries of each class.

use jiff::Timestamp;

use super::{Retention, RetentionClass, Session, join_numbers, plain_statement, query_integers};
use crate::{Error, MAX_TRANSACTION_ROWS, to_signed};

/// Each class's percentage of the size limit.
const SIZE_PERCENTAGES: [(RetentionClass, i64); 3] = [
    (RetentionClass::Content, 70),
    (RetentionClass::Status, 20),
    (RetentionClass::Event, 10),
];
/// The maximum number of bytes deleted per transaction.
const TRANSACTION_BYTES: i64 = 16 << 20;
/// Ages are measured against a stored clock, which advances towards the system clock by at most this many microseconds
/// per trim run. A system clock that is set far ahead by mistake therefore does not erase history.
const MAX_CLOCK_STEP_MICROS: i64 = 300_000_000;

/// Performs one bounded step of a trim run; true if another step is needed.
pub(crate) async fn trim(
    session: &mut impl Session,
    retention: Retention,
    now: Timestamp,
) -> Result<bool, Error> {
    let ended_ids = "SELECT id FROM search_history_streams WHERE rules = '' AND started_at <> 0".to_owned();
    let ended_ids = join_numbers(
        query_integers(session, ended_ids)
            .await?
            .into_iter()
            .map(|[id]| id),
    );
    if !ended_ids.is_empty() {
        let rows = select_deletion_batch(session, &format!("stream IN ({ended_ids})")).await?;
        if rows.is_empty() {
            let text = format!("UPDATE search_history_streams SET started_at = 0 WHERE id IN ({ended_ids})");
            session.execute(plain_statement(text)).await?;
        }
        delete(session, &rows).await?;
        return Ok(true);
    }
    let select_classes = "SELECT bytes, clock FROM search_history_classes ORDER BY class".to_owned();
    let (now, mut clock_updates) = (now.as_microsecond(), Vec::new());
    for ((class, percentage), [bytes, clock]) in SIZE_PERCENTAGES
        .into_iter()
        .zip(query_integers(session, select_classes).await?)
    {
        let class = class as i64;
        let mut rows =
            select_deletion_batch(session, &format!("class = {class} ORDER BY noticed_at, sequence")).await?;
        let Some([_, _, oldest, _]) = rows.first() else {
            continue;
        };
        let clock = clock.max(*oldest).saturating_add(MAX_CLOCK_STEP_MICROS).min(now);
        let expiry_cutoff = clock.saturating_sub(to_signed(retention.age.as_micros()));
        let mut excess = bytes - to_signed(retention.bytes) / 100 * percentage;
        rows.retain(|[_, _, time, bytes]| {
            excess -= bytes;
            excess + bytes > 0 || *time < expiry_cutoff
        });
        if let Some([_, _, time, _]) = rows.last() {
            let text = format!(
                "UPDATE search_history_classes SET trimmed_at = {time} + 1 WHERE class = {class} AND trimmed_at <= {time}"
            );
            session.execute(plain_statement(text)).await?;
            delete(session, &rows).await?;
            return Ok(true);
        }
        clock_updates.push(format!(
            "UPDATE search_history_classes SET clock = {clock} WHERE class = {class} AND clock < {clock}"
        ));
    }
    let expiry_cutoff = now.saturating_sub(to_signed(retention.age.as_micros()));
    let delete_recordings =
        format!("DELETE FROM search_history_streams WHERE started_at = 0 AND seen_at < {expiry_cutoff}");
    for text in clock_updates.into_iter().chain([delete_recordings]) {
        session.execute(plain_statement(text)).await?;
    }
    Ok(false)
}

/// Selects the entries to delete in one transaction: the sequence number, class, time and size of each.
async fn select_deletion_batch(session: &mut impl Session, condition: &str) -> Result<Vec<[i64; 4]>, Error> {
    let text = format!(
        "SELECT sequence, class, noticed_at, bytes FROM search_history WHERE {condition} LIMIT {MAX_TRANSACTION_ROWS}"
    );
    let (mut rows, mut total) = (query_integers(session, text).await?, 0);
    rows.retain(|[_, _, _, bytes]| {
        total += bytes;
        total - bytes < TRANSACTION_BYTES
    });
    Ok(rows)
}

async fn delete(session: &mut impl Session, rows: &[[i64; 4]]) -> Result<(), Error> {
    for (class, _) in SIZE_PERCENTAGES {
        let class = class as i64;
        let rows = Vec::from_iter(rows.iter().filter(|[_, row_class, _, _]| *row_class == class));
        if rows.is_empty() {
            continue;
        }
        let (sequences, bytes) = (
            join_numbers(rows.iter().map(|[sequence, ..]| *sequence)),
            rows.iter().map(|[.., bytes]| *bytes).sum::<i64>(),
        );
        for text in [
            format!("DELETE FROM search_history WHERE sequence IN ({sequences})"),
            format!("UPDATE search_history_classes SET bytes = bytes - {bytes} WHERE class = {class}"),
        ] {
            session.execute(plain_statement(text)).await?;
        }
    }
    Ok(())
}
