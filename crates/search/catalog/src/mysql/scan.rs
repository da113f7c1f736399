//! Filters, sorts and counts rows in Rust, for queries that MySQL can only prefilter.

use query::{Attribute, Query, delivery_uid};
use serde_json::json;

use super::Client;
use super::evaluate::{Candidate, Scalar, compare, predicate_reads_object, reads_object};
use super::read::decode_row;
use super::wire::Row;
use crate::count::CountsBuilder;
use crate::page::{self, OBJECT_COLUMNS, PageBuilder, Snapshot};
use crate::sql::mysql::{ScanOptions, is_exact_in_sql};
use crate::sql::{self, Param};
use crate::{Error, to_signed};

/// How many objects of a sorted page one statement fetches.
const ROWS_PER_FETCH: usize = 500;

/// Passes each matching object to `on_match` until it returns false.
async fn each_match(
    client: &mut Client,
    snapshot: &Snapshot,
    query: &Query,
    mut scan: ScanOptions,
    mut on_match: impl FnMut(&Candidate<'_>) -> Result<bool, Error>,
) -> Result<(), Error> {
    let residual_filters: Vec<_> = query
        .filters
        .iter()
        .filter(|filter| !is_exact_in_sql(filter))
        .collect();
    scan.needs_object |=
        !residual_filters.is_empty() || query.where_sql.as_ref().is_some_and(predicate_reads_object);
    let select = sql::mysql::scan(snapshot, query, &scan);
    let check = |row: &Row<'_>| {
        let stored = decode_row(row)?;
        let gvr = snapshot.gvr(stored.type_id)?;
        let candidate = Candidate::new(row, stored, gvr)?;
        let passes = query
            .where_sql
            .as_ref()
            .is_none_or(|it| candidate.evaluate_predicate(it) == Some(true))
            && residual_filters
                .iter()
                .all(|it| it.matches(candidate.stored.cluster, gvr, candidate.object()));
        Ok(!passes || on_match(&candidate)?)
    };
    client.each_row(&select.text, &select.params, check).await
}

/// Fills a page in the default order. Returns the number of matches, if requested.
pub(super) async fn fill_page(
    client: &mut Client,
    snapshot: &Snapshot,
    query: &Query,
    page: &mut PageBuilder<'_>,
) -> Result<i64, Error> {
    let mut count = 0;
    let scan = ScanOptions {
        needs_object: true,
        is_ordered: true,
    };
    let on_match = |candidate: &Candidate<'_>| {
        count += 1;
        Ok(count <= page::sql_offset(query) || page.push(&candidate.stored)? || query.with_remaining_count)
    };
    each_match(client, snapshot, query, scan, on_match).await?;
    Ok(count)
}

/// Fills a page in the query's order; returns the number of matches. It keeps only the sort keys up to the page's end.
pub(super) async fn fill_sorted_page(
    client: &mut Client,
    snapshot: &Snapshot,
    query: &Query,
    page: &mut PageBuilder<'_>,
) -> Result<i64, Error> {
    struct SortEntry {
        sort_values: Vec<Option<Scalar>>,
        /// Cluster, namespace, name and type ID.
        default_order: ([String; 3], i64),
        sequence: i64,
    }
    let skipped = usize::try_from(page::sql_offset(query)).unwrap_or(0);
    let row_limit = skipped.saturating_add(page::rows_to_select(query));
    let sort_and_truncate = |entries: &mut Vec<SortEntry>| {
        entries.sort_by(|a, b| {
            compare(&query.order, &a.sort_values, &b.sort_values)
                .then_with(|| a.default_order.cmp(&b.default_order))
        });
        entries.truncate(row_limit);
    };
    let (mut entries, mut count) = (Vec::<SortEntry>::new(), 0_usize);
    let scan = ScanOptions {
        needs_object: query.order.iter().any(|key| reads_object(&key.by)),
        is_ordered: false,
    };
    let on_match = |candidate: &Candidate<'_>| {
        let (values, stored) = (
            query.order.iter().map(|key| candidate.value(&key.by)),
            &candidate.stored,
        );
        let key = [stored.cluster, stored.namespace, stored.name].map(str::to_owned);
        entries.push(SortEntry {
            sort_values: values.collect(),
            default_order: (key, stored.type_id),
            sequence: stored.sequence,
        });
        if entries.len() / 2 > row_limit {
            sort_and_truncate(&mut entries);
        }
        count += 1;
        Ok(true)
    };
    each_match(client, snapshot, query, scan, on_match).await?;
    sort_and_truncate(&mut entries);
    let text = format!(
        "SELECT {OBJECT_COLUMNS} FROM search_objects o WHERE o.sequence IN ($1) ORDER BY field(o.sequence, $1)"
    );
    let mut accepts_more = true;
    for chunk in entries.get(skipped..).unwrap_or_default().chunks(ROWS_PER_FETCH) {
        let sequences = Param::Integers(chunk.iter().map(|entry| entry.sequence).collect());
        let push = |row: &Row<'_>| page.push(&decode_row(row)?).inspect(|more| accepts_more = *more);
        client.each_row(&text, &[sequences], push).await?;
        if !accepts_more {
            break;
        }
    }
    Ok(to_signed(count))
}

pub(super) async fn count_matches(
    client: &mut Client,
    snapshot: &Snapshot,
    query: &Query,
    counts: &mut CountsBuilder<'_>,
) -> Result<(), Error> {
    let scan = ScanOptions {
        needs_object: true,
        is_ordered: false,
    };
    let on_match = |candidate: &Candidate<'_>| {
        let gvr = snapshot.gvr(candidate.stored.type_id)?;
        let column = |attribute: &Attribute| {
            let values = || attribute.values(candidate.stored.cluster, candidate.object());
            match attribute {
                Attribute::Kind => format!("{} {}", candidate.stored.type_id, candidate.stored.kind),
                Attribute::App => format!(
                    "{}/{}",
                    candidate.stored.cluster,
                    delivery_uid(gvr, candidate.object())
                ),
                Attribute::Field(_) => json!(values()).to_string(),
                Attribute::Cluster
                | Attribute::Namespace
                | Attribute::Name
                | Attribute::Status
                | Attribute::Image => values().join("\n"),
            }
        };
        let columns = Vec::from_iter(query.count_by.iter().map(column));
        counts
            .push(1, &Vec::from_iter(columns.iter().map(|it| Some(it.as_str()))))
            .map(|()| true)
    };
    each_match(client, snapshot, query, scan, on_match).await
}
