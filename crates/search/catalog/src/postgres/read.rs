//! Read queries. Each list and each journal range is read from a single snapshot.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use query::{Gvr, Query, ResourceFilter, Test};
use tokio_postgres::Transaction;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::{Client, Params, stream_params};
use crate::count::CountsBuilder;
use crate::journal::{EventsBuilder, JournalRow};
use crate::page::{BorrowedRow, PageBuilder, Snapshot};
use crate::sql::{self, Dialect, Param, Statement};
use crate::{Counts, Cursor, Error, Events, ObjectRow, Page, ResourceStream, to_signed};

pub(crate) async fn streams(
    client: &mut Client,
    cluster: Option<String>,
) -> Result<Vec<(ResourceStream, Cursor)>, Error> {
    let text = format!(
        "{} WHERE $1 IS NULL OR s.cluster = $1 ORDER BY 1, 2, 3, 4",
        sql::SELECT_STREAMS
    );
    let rows = client.query_typed(&text, &[(&cluster, Type::TEXT)]).await?;
    rows.iter().map(stream).collect()
}

/// A row of [`sql::SELECT_STREAMS`].
pub(super) fn stream(row: &tokio_postgres::Row) -> Result<(ResourceStream, Cursor), Error> {
    let text = |column: usize| {
        row.try_get(column)
            .map(|bytes| String::from_utf8_lossy(bytes).into_owned())
    };
    let cursor = Cursor {
        resource_version: text(4)?,
        fingerprint: text(5)?,
    };
    let (cluster, gvr) = (row.try_get(0)?, gvr(row)?);
    Ok((ResourceStream { cluster, gvr }, cursor))
}

pub(super) fn gvr(row: &tokio_postgres::Row) -> Result<Gvr, Error> {
    Ok(Gvr {
        group: row.try_get(1)?,
        version: row.try_get(2)?,
        resource: row.try_get(3)?,
    })
}

pub(crate) async fn keys(
    client: &mut Client,
    stream: ResourceStream,
    after: (String, String),
    limit: usize,
) -> Result<Vec<(String, String)>, Error> {
    let limit = to_signed(limit);
    let rest: Params<'_> = vec![
        (&after.0, Type::TEXT),
        (&after.1, Type::TEXT),
        (&limit, Type::INT8),
    ];
    let rows = client
        .query_typed(&sql::select_keys(), &[stream_params(&stream), rest].concat())
        .await?;
    rows.iter()
        .map(|row| Ok((row.try_get(0)?, row.try_get(1)?)))
        .collect()
}

pub(crate) async fn get(
    client: &mut Client,
    stream: Arc<ResourceStream>,
    namespace: String,
    name: String,
) -> Result<Option<ObjectRow>, Error> {
    if [&stream.cluster, &namespace, &name]
        .iter()
        .any(|part| part.contains('\0'))
    {
        return Ok(None);
    }
    let rest: Params<'_> = vec![(&namespace, Type::TEXT), (&name, Type::TEXT)];
    let Some(row) = client
        .query_typed(&sql::select_object(), &[stream_params(&stream), rest].concat())
        .await?
        .pop()
    else {
        return Ok(None);
    };
    Ok(Some(ObjectRow {
        stream,
        kind: row.try_get::<_, &str>(0)?.into(),
        sequence: row.try_get::<_, i64>(1)?.cast_unsigned(),
        json: Bytes::copy_from_slice(row.try_get::<_, &str>(2)?.as_bytes()),
    }))
}

pub(crate) async fn list(client: &mut Client, query: Query, timeout: Duration) -> Result<Page, Error> {
    // Disable sorting when an index already provides the default order, which is the case unless the query filters by
    // label, status or owner. Right after a first sync the planner has no statistics, and would otherwise sort a whole
    // resource for each page.
    let has_label = query
        .filters
        .iter()
        .any(|filter| !filter.negated && matches!(filter.test, Test::Label(..) | Test::Status(_)));
    let has_index_order = query.order.is_empty() && query.owner.is_none() && !has_label;
    let settings = if has_index_order {
        "SET LOCAL enable_sort = off"
    } else {
        ""
    };
    let (session, snapshot) = TimedTransaction::begin(client, timeout, settings).await?;
    let mut page = PageBuilder::new(&query, &snapshot);
    let statement = sql::select(Dialect::Postgres, &snapshot, &query, None);
    session
        .each_row(statement, |row| page.push(&decode_row(row)?))
        .await?;
    let mut count = None;
    if page.needs_count() {
        let on_row = |row: &tokio_postgres::Row| {
            count = row.try_get(0)?;
            Ok(true)
        };
        session
            .each_row(sql::count(Dialect::Postgres, &snapshot, &query, None), on_row)
            .await?;
    }
    Ok(page.finish(count))
}

pub(crate) async fn count(client: &mut Client, query: Query, timeout: Duration) -> Result<Counts, Error> {
    let (session, snapshot) = TimedTransaction::begin(client, timeout, "").await?;
    let mut counts = CountsBuilder::new(&query, &snapshot);
    let push = |row: &tokio_postgres::Row| {
        let columns = (1..row.len()).map(|at| row.try_get(at));
        counts.push(row.try_get(0)?, &columns.collect::<Result<Vec<_>, _>>()?)?;
        Ok(true)
    };
    session
        .each_row(sql::groups(Dialect::Postgres, &snapshot, &query, None), push)
        .await?;
    Ok(counts.finish())
}

fn decode_row(row: &tokio_postgres::Row) -> Result<BorrowedRow<'_>, Error> {
    Ok(BorrowedRow {
        cluster: row.try_get(0)?,
        namespace: row.try_get(1)?,
        name: row.try_get(2)?,
        type_id: row.try_get(3)?,
        kind: row.try_get(4)?,
        sequence: row.try_get(5)?,
        json: row.try_get::<_, &str>(6)?.as_bytes(),
    })
}

pub(crate) async fn journal_range(client: &mut Client) -> Result<RangeInclusive<u64>, Error> {
    let row = client.query_typed(sql::SELECT_STATE, &[]).await?.pop();
    let row = row.ok_or_else(|| Error::Unavailable("its schema is incomplete".into()))?;
    let column = |index: usize| row.try_get(index).map(i64::cast_unsigned);
    Ok(column(1)?..=column(0)?)
}

pub(crate) async fn events(
    client: &mut Client,
    resources: Vec<ResourceFilter>,
    after: u64,
    limit: usize,
    timeout: Duration,
) -> Result<Events, Error> {
    let (session, snapshot) = TimedTransaction::begin(client, timeout, "SET LOCAL enable_sort = off").await?;
    let mut events = EventsBuilder::new(&snapshot, after, limit)?;
    let statement = events.statement(Dialect::Postgres, &resources);
    let push = |row: &tokio_postgres::Row| {
        events.push(&JournalRow {
            sequence: row.try_get(0)?,
            is_new: row.try_get(1)?,
            cluster: row.try_get(2)?,
            type_id: row.try_get(3)?,
            json: row.try_get::<_, &str>(4)?.as_bytes(),
        })
    };
    session.each_row(statement, push).await?;
    Ok(events.finish())
}

/// A transaction; dropping it rolls it back asynchronously.
pub(super) struct TimedTransaction<'a> {
    pub(super) transaction: Transaction<'a>,
    pub(super) timeout: Duration,
}

impl<'a> TimedTransaction<'a> {
    /// Starts a read-only transaction.
    pub(super) async fn begin(
        client: &'a mut Client,
        timeout: Duration,
        settings: &str,
    ) -> Result<(Self, Snapshot), Error> {
        let transaction = client.begin_read().await?;
        // JIT compilation and starting parallel workers take longer than reading a page.
        let limits = format!(
            "SET LOCAL statement_timeout = {}; SET LOCAL jit = off; SET LOCAL max_parallel_workers_per_gather = 0; {settings}",
            timeout.as_millis()
        );
        let (state, types, ()) = futures::future::try_join3(
            transaction.query_typed_one(sql::SELECT_STATE, &[]),
            transaction.query_typed(sql::SELECT_TYPES, &[]),
            transaction.batch_execute(&limits),
        )
        .await?;
        let types = types
            .iter()
            .map(|row| Ok((row.try_get(0)?, gvr(row)?)))
            .collect::<Result<_, Error>>()?;
        let snapshot = Snapshot {
            sequence: state.try_get(0)?,
            compacted: state.try_get(1)?,
            types,
        };
        Ok((Self { transaction, timeout }, snapshot))
    }

    /// Passes each row to `on_row` until it returns false.
    pub(super) async fn each_row(
        &self,
        statement: Statement,
        mut on_row: impl FnMut(&tokio_postgres::Row) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let to_error = |error: tokio_postgres::Error| match error.as_db_error() {
            Some(error) if *error.code() == SqlState::QUERY_CANCELED => Error::Timeout(self.timeout),
            // Class 54: the statement exceeds one of the server's limits.
            Some(error) if error.code().code().starts_with("54") => Error::Query(
                machinery::ApiError::bad_request(format!("the query is too complex: {}", error.message())),
            ),
            _ => error.into(),
        };
        let rows = self
            .transaction
            .query_typed_raw(&statement.text, params(&statement))
            .await
            .map_err(to_error)?;
        let mut rows = std::pin::pin!(rows);
        while let Some(row) = rows.try_next().await.map_err(to_error)? {
            if !on_row(&row)? {
                break;
            }
        }
        Ok(())
    }
}

fn params(statement: &Statement) -> Params<'_> {
    let mut params = Params::new();
    for param in &statement.params {
        params.push(match param {
            Param::Text(text) => (text, Type::TEXT),
            Param::Integer(number) => (number, Type::INT8),
            Param::Real(number) => (number, Type::FLOAT8),
            Param::Texts(list) => (list, Type::TEXT_ARRAY),
            Param::Integers(list) => (list, Type::INT8_ARRAY),
        });
    }
    params
}
