//! Read queries. Each list and each journal range is read from a single snapshot.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use query::{Gvr, Query, ResourceFilter};

use super::{Client, scan, stream_params, wire};
use crate::count::CountsBuilder;
use crate::journal::{EventsBuilder, JournalRow};
use crate::page::{BorrowedRow, PageBuilder, Snapshot};
use crate::sql::{self, Dialect, Param, SELECT_TYPE_ID};
use crate::{Counts, Cursor, Error, Events, ObjectRow, Page, ResourceStream, to_signed};

pub(crate) async fn streams(
    client: &mut Client,
    cluster: Option<String>,
) -> Result<Vec<(ResourceStream, Cursor)>, Error> {
    streams_of(client, cluster.into_iter().collect()).await
}

/// Returns the streams of `clusters`, or of all clusters if it is empty.
pub(super) async fn streams_of(
    client: &mut Client,
    clusters: Vec<String>,
) -> Result<Vec<(ResourceStream, Cursor)>, Error> {
    let condition = if clusters.is_empty() {
        ""
    } else {
        "WHERE s.cluster IN ($1)"
    };
    let text = format!("{} {condition} ORDER BY 1, 2, 3, 4", sql::SELECT_STREAMS);
    let read = |row: &wire::Row<'_>| {
        let stream = ResourceStream {
            cluster: row.text(0)?.into(),
            gvr: gvr(row)?,
        };
        let cursor = Cursor {
            resource_version: row.text(4)?.into(),
            fingerprint: row.text(5)?.into(),
        };
        Ok((stream, cursor))
    };
    client.query_all(&text, &[Param::Texts(clusters)], read).await
}

fn gvr(row: &wire::Row<'_>) -> Result<Gvr, Error> {
    Ok(Gvr {
        group: row.text(1)?.into(),
        version: row.text(2)?.into(),
        resource: row.text(3)?.into(),
    })
}

pub(super) async fn types(client: &mut Client) -> Result<BTreeMap<i64, Gvr>, Error> {
    let rows = client.query_all(sql::SELECT_TYPES, &[], |row| Ok((row.integer(0)?, gvr(row)?)));
    Ok(rows.await?.into_iter().collect())
}

pub(crate) async fn keys(
    client: &mut Client,
    stream: ResourceStream,
    after: (String, String),
    limit: usize,
) -> Result<Vec<(String, String)>, Error> {
    // MySQL cannot use an index for a row-value comparison.
    let text = format!(
        "SELECT namespace, name FROM search_objects FORCE INDEX (search_objects_key) WHERE type = {SELECT_TYPE_ID} AND cluster = $4
         AND (namespace > $5 OR namespace = $5 AND name > $6) ORDER BY namespace, name LIMIT {}",
        to_signed(limit)
    );
    let read = |row: &wire::Row<'_>| Ok((row.text(0)?.into(), row.text(1)?.into()));
    client
        .query_all(&text, &stream_params(&stream, &[&after.0, &after.1]), read)
        .await
}

pub(crate) async fn get(
    client: &mut Client,
    stream: Arc<ResourceStream>,
    namespace: String,
    name: String,
) -> Result<Option<ObjectRow>, Error> {
    let read = |row: &wire::Row<'_>| {
        Ok(ObjectRow {
            stream: stream.clone(),
            kind: row.text(0)?.into(),
            sequence: row.integer(1)?.cast_unsigned(),
            json: Bytes::copy_from_slice(row.text(2)?.as_bytes()),
        })
    };
    let params = stream_params(&stream, &[&namespace, &name]);
    Ok(client
        .query_all(&sql::select_object(), &params, read)
        .await?
        .pop())
}

/// Starts a read transaction.
pub(super) async fn begin(client: &mut Client, timeout: Duration) -> Result<Snapshot, Error> {
    client.begin_read(timeout).await?;
    let (sequence, compacted) = client
        .query_one(sql::SELECT_STATE, |row| Ok((row.integer(0)?, row.integer(1)?)))
        .await?;
    Ok(Snapshot {
        sequence,
        compacted,
        types: types(client).await?,
    })
}

pub(crate) async fn list(client: &mut Client, query: Query, timeout: Duration) -> Result<Page, Error> {
    let snapshot = begin(client, timeout).await?;
    let mut page = PageBuilder::new(&query, &snapshot);
    let mut count = None;
    if !query.order.is_empty() {
        count = Some(scan::fill_sorted_page(client, &snapshot, &query, &mut page).await?);
    } else if !sql::mysql::is_query_exact_in_sql(&query) {
        count = Some(scan::fill_page(client, &snapshot, &query, &mut page).await?);
    } else {
        let select = sql::select(Dialect::Mysql, &snapshot, &query, None);
        client
            .each_row(&select.text, &select.params, |row| page.push(&decode_row(row)?))
            .await?;
        if page.needs_count() {
            let select = sql::count(Dialect::Mysql, &snapshot, &query, None);
            count = client
                .query_all(&select.text, &select.params, |row| row.integer(0))
                .await?
                .pop();
        }
    }
    client.end_read().await?;
    Ok(page.finish(count))
}

pub(crate) async fn count(client: &mut Client, query: Query, timeout: Duration) -> Result<Counts, Error> {
    let snapshot = begin(client, timeout).await?;
    let mut counts = CountsBuilder::new(&query, &snapshot);
    if sql::mysql::is_query_exact_in_sql(&query) && !sql::counts_by_field(&query) {
        let select = sql::groups(Dialect::Mysql, &snapshot, &query, None);
        let push = |row: &wire::Row<'_>| {
            let columns = (1..=query.count_by.len()).map(|at| row.optional_text(at));
            counts
                .push(row.integer(0)?, &columns.collect::<Result<Vec<_>, _>>()?)
                .map(|()| true)
        };
        client.each_row(&select.text, &select.params, push).await?;
    } else {
        scan::count_matches(client, &snapshot, &query, &mut counts).await?;
    }
    client.end_read().await?;
    Ok(counts.finish())
}

pub(super) fn decode_row<'a>(row: &wire::Row<'a>) -> Result<BorrowedRow<'a>, Error> {
    Ok(BorrowedRow {
        cluster: row.text(0)?,
        namespace: row.text(1)?,
        name: row.text(2)?,
        type_id: row.integer(3)?,
        kind: row.text(4)?,
        sequence: row.integer(5)?,
        json: row.text(6)?.as_bytes(),
    })
}

pub(crate) async fn journal_range(client: &mut Client) -> Result<RangeInclusive<u64>, Error> {
    let range = |row: &wire::Row<'_>| Ok(row.integer(1)?.cast_unsigned()..=row.integer(0)?.cast_unsigned());
    client.query_one(sql::SELECT_STATE, range).await
}

pub(crate) async fn events(
    client: &mut Client,
    resources: Vec<ResourceFilter>,
    after: u64,
    limit: usize,
    timeout: Duration,
) -> Result<Events, Error> {
    let snapshot = begin(client, timeout).await?;
    let mut events = EventsBuilder::new(&snapshot, after, limit)?;
    let select = events.statement(Dialect::Mysql, &resources);
    let push = |row: &wire::Row<'_>| {
        events.push(&JournalRow {
            sequence: row.integer(0)?,
            is_new: row.integer(1)? == 1,
            cluster: row.text(2)?,
            type_id: row.integer(3)?,
            json: row.text(4)?.as_bytes(),
        })
    };
    client.each_row(&select.text, &select.params, push).await?;
    client.end_read().await?;
    Ok(events.finish())
}
