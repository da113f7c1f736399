//! Read queries. Each runs in one transaction, on a blocking thread.
//!
//! `search_postings` is an inverted index from terms to objects. A term is the hash of a label, or of a summary: a
//! distinct combination of resource type, kind, health, status and images, stored in `search_summaries`.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use query::{Gvr, Query, ResourceFilter, Test};
use rusqlite::types::Value;
use rusqlite::{Connection, OptionalExtension as _, params_from_iter};
use serde_json::json;

use super::callbacks;
use super::delivery_counts;
use crate::count::CountsBuilder;
use crate::journal::{EventsBuilder, JournalRow};
use crate::page::{self, BorrowedRow, PageBuilder, Snapshot};
use crate::record::label_term;
use crate::sql::{self, Dialect, IndexLookup, Param, Statement};
use crate::{Counts, Cursor, Error, Events, ObjectRow, Page, ResourceStream, to_signed};

/// The maximum number of postings counted when estimating a filter's selectivity.
const SELECTIVITY_SAMPLE: i64 = 5_000;

pub(super) fn streams(
    connection: &Connection,
    cluster: Option<String>,
) -> Result<Vec<(ResourceStream, Cursor)>, Error> {
    let condition = if cluster.is_some() {
        "WHERE s.cluster = ?"
    } else {
        ""
    };
    let mut statement = connection.prepare(&format!(
        "{} {condition} ORDER BY 1, 2, 3, 4",
        sql::SELECT_STREAMS
    ))?;
    let rows = statement.query_map(params_from_iter(cluster), |row| {
        let cursor = Cursor {
            resource_version: row.get(4)?,
            fingerprint: row.get(5)?,
        };
        Ok((
            ResourceStream {
                cluster: row.get(0)?,
                gvr: gvr(row)?,
            },
            cursor,
        ))
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

fn gvr(row: &rusqlite::Row<'_>) -> rusqlite::Result<Gvr> {
    Ok(Gvr {
        group: row.get(1)?,
        version: row.get(2)?,
        resource: row.get(3)?,
    })
}

pub(super) fn keys(
    connection: &Connection,
    stream: &ResourceStream,
    after: &(String, String),
    limit: usize,
) -> Result<Vec<(String, String)>, Error> {
    let ResourceStream { cluster, gvr } = stream;
    let params = (
        &gvr.group,
        &gvr.version,
        &gvr.resource,
        cluster,
        &after.0,
        &after.1,
        to_signed(limit),
    );
    let mut statement = connection.prepare(&sql::select_keys())?;
    let rows = statement.query_map(params, |row| Ok((row.get(0)?, row.get(1)?)))?;
    Ok(rows.collect::<Result<_, _>>()?)
}

pub(super) fn get(
    connection: &Connection,
    stream: &Arc<ResourceStream>,
    namespace: &str,
    name: &str,
) -> Result<Option<ObjectRow>, Error> {
    let gvr = &stream.gvr;
    let params = (
        &gvr.group,
        &gvr.version,
        &gvr.resource,
        &stream.cluster,
        namespace,
        name,
    );
    let row = connection.query_row(&sql::select_object(), params, |row| {
        Ok(ObjectRow {
            stream: Arc::clone(stream),
            kind: row.get_ref(0)?.as_str()?.into(),
            sequence: row.get::<_, i64>(1)?.cast_unsigned(),
            json: Bytes::copy_from_slice(row.get_ref(2)?.as_bytes()?),
        })
    });
    Ok(row.optional()?)
}

fn snapshot(connection: &Connection) -> Result<Snapshot, Error> {
    let (sequence, compacted) =
        connection.query_row(sql::SELECT_STATE, [], |row| Ok((row.get(0)?, row.get(1)?)))?;
    let mut statement = connection.prepare(sql::SELECT_TYPES)?;
    let types = statement
        .query_map([], |row| Ok((row.get(0)?, gvr(row)?)))?
        .collect::<Result<_, _>>()?;
    Ok(Snapshot {
        sequence,
        compacted,
        types,
    })
}

pub(super) fn list(connection: &Connection, query: &Query) -> Result<Page, Error> {
    let snapshot = snapshot(connection)?;
    let lookup = choose_index_lookup(connection, &snapshot, query)?;
    let mut page = PageBuilder::new(query, &snapshot);
    let mut fetch = connection.prepare(&format!(
        "SELECT {} FROM search_objects o WHERE o.id = ?",
        page::OBJECT_COLUMNS
    ))?;
    each_row(
        connection,
        sql::select(Dialect::Sqlite, &snapshot, query, lookup.as_ref()),
        |id_row| {
            let mut rows = fetch.query([id_row.get::<_, i64>(0)?])?;
            let row = rows.next()?.ok_or(rusqlite::Error::QueryReturnedNoRows)?;
            page.push(&BorrowedRow {
                cluster: row.get_ref(0)?.as_str()?,
                namespace: row.get_ref(1)?.as_str()?,
                name: row.get_ref(2)?.as_str()?,
                type_id: row.get(3)?,
                kind: row.get_ref(4)?.as_str()?,
                sequence: row.get(5)?,
                json: row.get_ref(6)?.as_bytes()?,
            })
        },
    )?;
    let mut count = None;
    if page.needs_count() {
        each_row(
            connection,
            sql::count(Dialect::Sqlite, &snapshot, query, lookup.as_ref()),
            |row| {
                count = row.get(0)?;
                Ok(false)
            },
        )?;
    }
    Ok(page.finish(count))
}

pub(super) fn count(connection: &Connection, query: &Query) -> Result<Counts, Error> {
    let snapshot = snapshot(connection)?;
    let mut lookup = choose_index_lookup(connection, &snapshot, query)?;
    if lookup.is_none()
        && query.owner.is_none()
        && sql::counts_by_summary(query)
        && sql::required_delivery(query).is_none()
    {
        lookup = Some(summary_lookup(connection, &snapshot, query, Vec::new())?);
    }
    let mut counts = CountsBuilder::new(query, &snapshot);
    let statement = if sql::counts_by_delivery_uid(query) && delivery_counts::are_built(connection)? {
        sql::groups_by_delivery_uid(&snapshot, query)
    } else {
        sql::groups(Dialect::Sqlite, &snapshot, query, lookup.as_ref())
    };
    each_row(connection, statement, |row| {
        let columns = (1..=query.count_by.len()).map(|at| Ok(row.get_ref(at)?.as_str_or_null()?));
        counts.push(row.get(0)?, &columns.collect::<Result<Vec<_>, Error>>()?)?;
        Ok(true)
    })?;
    Ok(counts.finish())
}

/// Chooses the most selective index lookup to drive the query. A candidate is either a single label filter, or all
/// summary filters together. Returns `None` if there is no candidate, always for an owner search, and if the objects
/// of an application are likely to be fewer.
fn choose_index_lookup(
    connection: &Connection,
    snapshot: &Snapshot,
    query: &Query,
) -> Result<Option<IndexLookup>, Error> {
    if query.owner.is_some() {
        return Ok(None);
    }
    let (mut lookups, mut summary_filters) = (Vec::new(), Vec::new());
    for (position, filter) in query.filters.iter().enumerate() {
        if let (Test::Label(key, values), false) = (&filter.test, filter.negated) {
            lookups.push(IndexLookup {
                filters: vec![position],
                terms: values.iter().map(|value| label_term(key, value)).collect(),
                is_summary: false,
            });
        } else if sql::reads_only_summary(&filter.test) {
            summary_filters.push(position);
        }
    }
    if !summary_filters.is_empty() {
        lookups.push(summary_lookup(connection, snapshot, query, summary_filters)?);
    }
    let needs_lookup = sql::required_delivery(query).is_none();
    if lookups.len() < 2 && needs_lookup {
        return Ok(lookups.pop());
    }
    let mut sample = connection.prepare("SELECT count(*) FROM (SELECT 1 FROM search_postings WHERE term IN (SELECT value FROM json_each(?)) LIMIT ?)")?;
    let (mut best, mut fewest) = (None, SELECTIVITY_SAMPLE);
    for lookup in lookups {
        let count: i64 = sample.query_row((json!(lookup.terms).to_string(), fewest), |row| row.get(0))?;
        if best.is_none() && needs_lookup || count < fewest {
            (best, fewest) = (Some(lookup), count);
        }
    }
    Ok(best)
}

fn summary_lookup(
    connection: &Connection,
    snapshot: &Snapshot,
    query: &Query,
    filters: Vec<usize>,
) -> Result<IndexLookup, Error> {
    let mut terms = Vec::new();
    each_row(connection, sql::summaries(snapshot, query, &filters), |row| {
        terms.push(row.get(0)?);
        Ok(true)
    })?;
    Ok(IndexLookup {
        filters,
        terms,
        is_summary: true,
    })
}

pub(super) fn journal_range(connection: &Connection) -> Result<RangeInclusive<u64>, Error> {
    let (newest, oldest): (i64, i64) =
        connection.query_row(sql::SELECT_STATE, [], |row| Ok((row.get(0)?, row.get(1)?)))?;
    Ok(oldest.cast_unsigned()..=newest.cast_unsigned())
}

pub(super) fn events(
    connection: &Connection,
    resources: &[ResourceFilter],
    after: u64,
    limit: usize,
) -> Result<Events, Error> {
    let snapshot = snapshot(connection)?;
    let mut events = EventsBuilder::new(&snapshot, after, limit)?;
    each_row(connection, events.statement(Dialect::Sqlite, resources), |row| {
        events.push(&JournalRow {
            sequence: row.get(0)?,
            is_new: row.get(1)?,
            cluster: row.get_ref(2)?.as_str()?,
            type_id: row.get(3)?,
            json: row.get_ref(4)?.as_bytes()?,
        })
    })?;
    Ok(events.finish())
}

/// Passes each row to `on_row` until it returns false.
pub(super) fn each_row(
    connection: &Connection,
    statement: Statement,
    mut on_row: impl FnMut(&rusqlite::Row<'_>) -> Result<bool, Error>,
) -> Result<(), Error> {
    let (mut prepared, params) = prepare(connection, statement)?;
    let mut rows = prepared.query(params_from_iter(params))?;
    while let Some(row) = rows.next()?
        && on_row(row)?
    {}
    Ok(())
}

pub(super) fn prepare(
    connection: &Connection,
    statement: Statement,
) -> rusqlite::Result<(rusqlite::Statement<'_>, Vec<Value>)> {
    if !statement.callbacks.is_empty() {
        callbacks::register(connection, statement.callbacks)?;
    }
    let value = |param| match param {
        Param::Text(text) => Value::Text(text),
        Param::Integer(number) => Value::Integer(number),
        Param::Real(number) => Value::Real(number),
        Param::Texts(list) => Value::Text(json!(list).to_string()),
        Param::Integers(list) => Value::Text(json!(list).to_string()),
    };
    Ok((
        connection.prepare(&statement.text)?,
        statement.params.into_iter().map(value).collect(),
    ))
}
