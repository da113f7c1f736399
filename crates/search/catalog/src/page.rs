//! Builds a [`Page`] from the rows of any database.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use query::{Gvr, PageKey, Query};

use crate::{Error, ObjectRow, Page, ResourceStream, to_signed};

/// The limit on JSON bytes in a page or a journal range.
pub(crate) const MAX_PAGE_BYTES: usize = 16 << 20;
const MAX_ROWS: usize = 10_000;

/// The catalog's state at the start of a read transaction.
pub(crate) struct Snapshot {
    /// The newest sequence number.
    pub(crate) sequence: i64,
    /// The compaction point: the journal has every change after this sequence number.
    pub(crate) compacted: i64,
    /// The resources by type ID.
    pub(crate) types: BTreeMap<i64, Gvr>,
}

impl Snapshot {
    pub(crate) fn type_ids(&self, is_selected: impl Fn(&Gvr) -> bool) -> Vec<i64> {
        self.types
            .iter()
            .filter(|(_, gvr)| is_selected(gvr))
            .map(|(id, _)| *id)
            .collect()
    }

    pub(crate) fn gvr(&self, type_id: i64) -> Result<&Gvr, Error> {
        let gvr = self.types.get(&type_id);
        gvr.ok_or_else(|| Error::Unavailable(format!("search_types has no row {type_id}")))
    }

    /// Returns a row's stream, reusing the previous row's if they are equal.
    pub(crate) fn stream(
        &self,
        previous: Option<&Arc<ResourceStream>>,
        cluster: &str,
        type_id: i64,
    ) -> Result<Arc<ResourceStream>, Error> {
        let gvr = self.gvr(type_id)?;
        let reused = previous
            .filter(|stream| stream.cluster == cluster && stream.gvr == *gvr)
            .cloned();
        Ok(reused.unwrap_or_else(|| {
            Arc::new(ResourceStream {
                cluster: cluster.to_owned(),
                gvr: gvr.clone(),
            })
        }))
    }
}

/// The columns of a [`BorrowedRow`], in order.
pub(crate) const OBJECT_COLUMNS: &str =
    "o.cluster, o.namespace, o.name, o.type, o.kind, o.sequence, o.object";

pub(crate) struct BorrowedRow<'a> {
    pub(crate) cluster: &'a str,
    pub(crate) namespace: &'a str,
    pub(crate) name: &'a str,
    pub(crate) type_id: i64,
    pub(crate) kind: &'a str,
    pub(crate) sequence: i64,
    pub(crate) json: &'a [u8],
}

/// How many rows to select: one more than a page holds, which shows whether another page follows.
pub(crate) fn rows_to_select(query: &Query) -> usize {
    query.limit.unwrap_or(MAX_ROWS).clamp(1, MAX_ROWS) + 1
}

pub(crate) struct PageBuilder<'a> {
    query: &'a Query,
    snapshot: &'a Snapshot,
    rows: Vec<ObjectRow>,
    bytes: usize,
    /// The key of the last row that fits.
    last_key: Option<PageKey>,
    has_more: bool,
}

impl<'a> PageBuilder<'a> {
    pub(crate) fn new(query: &'a Query, snapshot: &'a Snapshot) -> Self {
        Self {
            query,
            snapshot,
            rows: Vec::new(),
            bytes: 0,
            last_key: None,
            has_more: false,
        }
    }

    /// Adds a row. Returns false if the page was full.
    pub(crate) fn push(&mut self, stored: &BorrowedRow<'_>) -> Result<bool, Error> {
        if self.last_key.is_some() {
            self.has_more = true;
            return Ok(false);
        }
        let previous = self.rows.last();
        let stream = self
            .snapshot
            .stream(previous.map(|row| &row.stream), stored.cluster, stored.type_id)?;
        let kind = previous
            .map(|row| &row.kind)
            .filter(|kind| ***kind == *stored.kind)
            .cloned();
        let kind = kind.unwrap_or_else(|| stored.kind.into());
        self.rows.push(ObjectRow {
            stream,
            kind,
            sequence: stored.sequence.cast_unsigned(),
            json: Bytes::copy_from_slice(stored.json),
        });
        self.bytes += stored.json.len();
        if self.bytes >= MAX_PAGE_BYTES || self.rows.len() + 1 >= rows_to_select(self.query) {
            self.last_key = Some(PageKey {
                cluster: stored.cluster.to_owned(),
                namespace: stored.namespace.to_owned(),
                name: stored.name.to_owned(),
                type_id: stored.type_id,
            });
        }
        Ok(true)
    }

    /// Whether the remaining count was requested and needs a separate query.
    pub(crate) fn needs_count(&self) -> bool {
        self.query.with_remaining_count && (self.has_more || self.rows.is_empty())
    }

    /// Builds the page. `count` is the number of matching rows after the previous page's last key, including the rows
    /// that `OFFSET` skips.
    pub(crate) fn finish(self, count: Option<i64>) -> Page {
        let query = self.query;
        let sequence = query
            .position
            .sequence
            .unwrap_or(self.snapshot.sequence.cast_unsigned());
        let remaining = count.map_or(0, |count| count - to_signed(self.rows.len()) - sql_offset(query));
        Page {
            continue_token: self
                .last_key
                .filter(|_| self.has_more)
                .map(|last_key| query.continue_token(self.rows.len(), &last_key, sequence)),
            remaining: query.with_remaining_count.then_some(remaining),
            rows: self.rows,
            sequence,
        }
    }
}

/// The `OFFSET`.
pub(crate) fn sql_offset(query: &Query) -> i64 {
    if query.position.after.is_some() {
        0
    } else {
        query.position.offset
    }
}
