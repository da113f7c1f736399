//! Reconstructs change events from stored object versions.
//!
//! For the change with sequence number N, the new version is the `search_objects` row with `sequence = N`. If the
//! object has changed again since, that version is in the `search_journal` row with `previous = N` instead. The old
//! version is the `search_journal` row with `sequence = N`.

use bytes::Bytes;
use query::ResourceFilter;

use crate::page::{MAX_PAGE_BYTES, Snapshot};
use crate::sql::{Builder, Dialect, Param, Statement};
use crate::{Error, Event, Events, to_signed};

const MAX_CHANGES: usize = 10_000;

/// The old or the new version of a changed object: a row of [`EventsBuilder::statement`].
pub(crate) struct JournalRow<'a> {
    pub(crate) sequence: i64,
    pub(crate) is_new: bool,
    pub(crate) cluster: &'a str,
    pub(crate) type_id: i64,
    pub(crate) json: &'a [u8],
}

pub(crate) struct EventsBuilder<'a> {
    snapshot: &'a Snapshot,
    after: i64,
    until: i64,
    events: Vec<Event>,
    bytes: usize,
}

impl<'a> EventsBuilder<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot, requested: u64, limit: usize) -> Result<Self, Error> {
        let (oldest, newest) = (
            snapshot.compacted.cast_unsigned(),
            snapshot.sequence.cast_unsigned(),
        );
        if !(oldest..=newest).contains(&requested) {
            return Err(Error::Expired {
                requested,
                oldest,
                newest,
            });
        }
        // Sequence numbers have no gaps, so limiting their range bounds the number of rows read.
        let after = to_signed(requested);
        let until = snapshot
            .sequence
            .min(after + to_signed(limit.clamp(1, MAX_CHANGES)));
        Ok(Self {
            snapshot,
            after,
            until,
            events: Vec::new(),
            bytes: 0,
        })
    }

    pub(crate) fn statement(&self, dialect: Dialect, resources: &[ResourceFilter]) -> Statement {
        let mut sql = Builder::new(dialect, self.snapshot);
        let (after, until) = (
            sql.bind(Param::Integer(self.after)),
            sql.bind(Param::Integer(self.until)),
        );
        // `+ 0` stops the query planner from using the index on `type`.
        let types = sql.integer_in(
            "type + 0",
            self.snapshot
                .type_ids(|gvr| ResourceFilter::any_matches(resources, gvr)),
        );
        let part = |table: &str, column: &str, is_new: bool| {
            format!(
                "SELECT {column}, {is_new}, cluster, type, object FROM {table} WHERE {column} > {after} AND {column} <= {until} AND {types}"
            )
        };
        let parts = [
            part("search_objects", "sequence", true),
            part("search_journal", "previous", true),
            part("search_journal", "sequence", false),
        ];
        sql.finish(format!("{} ORDER BY 1", parts.join(" UNION ALL ")))
    }

    /// Adds a row. Returns false if the result is full.
    pub(crate) fn push(&mut self, version: &JournalRow<'_>) -> Result<bool, Error> {
        let sequence = version.sequence.cast_unsigned();
        let last = self.events.last();
        if last.is_none_or(|last| last.sequence != sequence) {
            if self.bytes >= MAX_PAGE_BYTES {
                self.until = version.sequence - 1;
                return Ok(false);
            }
            let stream =
                self.snapshot
                    .stream(last.map(|last| &last.stream), version.cluster, version.type_id)?;
            self.events.push(Event {
                stream,
                sequence,
                old: None,
                new: None,
            });
        }
        let event = self
            .events
            .last_mut()
            .expect("an event for this change was pushed above");
        let side = if version.is_new {
            &mut event.new
        } else {
            &mut event.old
        };
        *side = Some(Bytes::copy_from_slice(version.json));
        self.bytes += version.json.len();
        Ok(true)
    }

    pub(crate) fn finish(self) -> Events {
        Events {
            events: self.events,
            sequence: self.until.cast_unsigned(),
        }
    }
}
