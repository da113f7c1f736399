//! A page of history. SQL selects by time, stream, namespace and name; the other filters are evaluated as for a watch.
//!
//! A stream holds the objects of one resource in one cluster. A type is the numeric ID of a GVR.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use query::{Filter, Period, Query, Test};

use super::{
    History, HistoryEntry, RetentionClass, Session, SqlRow, active_recordings, join_numbers, plain_statement,
    query_integers, snapshot,
};
use crate::page::{MAX_PAGE_BYTES, Snapshot};
use crate::sql::{Builder, Dialect, Statement};
use crate::{Error, ResourceStream};

/// The maximum number of changes examined per page.
const MAX_EXAMINED: usize = 2_000;

fn filters_by_name(filter: &Filter) -> bool {
    matches!(filter.test, Test::Namespace(_) | Test::Name(_))
}

/// Reads a page of changes to objects that match the query before or after the change.
pub(crate) async fn read<S: Session>(
    session: &mut S,
    query: &Query,
    period: &Period,
) -> Result<History, Error> {
    let snapshot = snapshot(session, 0, 0).await?;
    let (mut history, mut streams, mut classes) = (History::default(), BTreeMap::new(), BTreeSet::new());
    for (stream, recording) in active_recordings(session, &snapshot, Vec::new()).await? {
        if query.includes_cluster(&stream.cluster) && query.includes_history_of(&stream.gvr) {
            if stream.gvr.is_events() {
                classes.insert(RetentionClass::Event as i64);
            } else {
                classes.insert(RetentionClass::Content as i64);
                classes.extend(period.with_status.then_some(RetentionClass::Status as i64));
            }
            history.started_at.insert(stream.clone(), recording.started_at);
            streams.insert(recording.id, Arc::new(stream));
        }
    }
    history.dropped_at = dropped_streams(session, &snapshot, query, period).await?;
    if streams.is_empty() {
        return Ok(history);
    }
    let select_trimmed_at = format!(
        "SELECT max(trimmed_at) FROM search_history_classes WHERE class IN ({})",
        join_numbers(classes.clone())
    );
    history.trimmed_at = query_integers(session, select_trimmed_at)
        .await?
        .first()
        .map_or(0, |[time]| *time);
    let is_evaluated_in_sql = |filter: &&Filter| {
        filters_by_name(filter) || matches!(filter.test, Test::Cluster(_) | Test::Resource(_))
    };
    let residual_filters = Vec::from_iter(query.filters.iter().filter(|filter| !is_evaluated_in_sql(filter)));
    let limit = query.limit.unwrap_or(MAX_EXAMINED).min(MAX_EXAMINED);
    let row_limit = if residual_filters.is_empty() {
        limit
    } else {
        MAX_EXAMINED
    };
    let statement = select_changes(
        S::DIALECT,
        &snapshot,
        query,
        period,
        (&streams, &classes),
        row_limit,
    );
    let (mut examined, mut bytes) = (0, 0);
    let on_row = |row: &dyn SqlRow| {
        let (stream, namespace) = (&streams[&row.integer(2)?], row.text(5)?);
        let ResourceStream { cluster, gvr } = &**stream;
        let (versions, noticed_at) = ([row.text(6)?, row.text(7)?], row.integer(0)?);
        let matches = |json: &&str| {
            serde_json::from_str(json).is_ok_and(|object| {
                residual_filters
                    .iter()
                    .all(|it| it.matched_at(cluster, gvr, &object, noticed_at))
            })
        };
        let is_granted = (query.grants.as_ref())
            .is_none_or(|grants| grants.iter().any(|it| it.allows(cluster, gvr, namespace)));
        let is_match =
            |json: &str| is_granted && !json.is_empty() && (residual_filters.is_empty() || matches(&json));
        let [matched_before, matches_after] = versions.map(is_match);
        if matched_before || matches_after {
            let [old, new] =
                versions.map(|json| (!json.is_empty()).then(|| Bytes::copy_from_slice(json.as_bytes())));
            history.entries.push(HistoryEntry {
                stream: Arc::clone(stream),
                action: row.text(4)?.to_owned(),
                noticed_at,
                earliest_at: row.integer(3)?,
                matched_before,
                matches_after,
                old,
                new,
            });
        }
        examined += 1;
        bytes += versions[0].len() + versions[1].len();
        if examined == row_limit || history.entries.len() == limit || bytes >= MAX_PAGE_BYTES {
            history.continue_token = Some(period.continue_token((noticed_at, row.integer(1)?)));
        }
        Ok(history.continue_token.is_none())
    };
    session.each_row(statement, on_row).await?;
    Ok(history)
}

async fn dropped_streams(
    session: &mut impl Session,
    snapshot: &Snapshot,
    query: &Query,
    period: &Period,
) -> Result<BTreeMap<ResourceStream, i64>, Error> {
    let text = format!(
        "SELECT cluster, type, seen_at FROM search_history_streams WHERE rules = '' AND seen_at >= {} ORDER BY seen_at",
        period.since
    );
    let mut dropped = BTreeMap::new();
    let on_row = |row: &dyn SqlRow| {
        let stream = snapshot.stream(None, row.text(0)?, row.integer(1)?)?;
        if query.includes_cluster(&stream.cluster) && query.includes_history_of(&stream.gvr) {
            dropped.insert(Arc::unwrap_or_clone(stream), row.integer(2)?);
        }
        Ok(true)
    };
    session.each_row(plain_statement(text), on_row).await?;
    Ok(dropped)
}

/// Builds the statement that selects a page of changes. A change that was detected late is included if it may have
/// happened in the period.
fn select_changes(
    dialect: Dialect,
    snapshot: &Snapshot,
    query: &Query,
    period: &Period,
    (streams, classes): (&BTreeMap<i64, Arc<ResourceStream>>, &BTreeSet<i64>),
    row_limit: usize,
) -> Statement {
    let mut sql = Builder::new(dialect, snapshot);
    let (time, sequence) = period.after.unwrap_or((period.since, 0));
    let mut conditions = vec![
        format!("noticed_at >= {time} AND (noticed_at > {time} OR sequence > {sequence})"),
        format!("earliest_at < {}", period.before),
        format!("stream IN ({})", join_numbers(streams.keys().copied())),
        // With several classes, `+ 0` stops the planner from using the index on `class`. That index returns rows in
        // time order only within a single class.
        format!(
            "class {} ({})",
            if classes.len() == 1 { "=" } else { "+ 0 IN" },
            join_numbers(classes.clone())
        ),
    ];
    for filter in query.filters.iter().filter(|filter| filters_by_name(filter)) {
        conditions.push(sql.filter(filter, "h"));
    }
    sql.finish(format!(
        "SELECT noticed_at, sequence, stream, earliest_at, action, namespace, old_object, new_object FROM search_history h
         WHERE {} ORDER BY noticed_at, sequence LIMIT {row_limit}",
        conditions.join(" AND ")
    ))
}
