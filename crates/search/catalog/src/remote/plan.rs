//! Computes the net row changes of one commit's batches, for any database server.
//!
//! A stream holds the objects of one resource in one cluster. A type is the numeric ID of a GVR.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::record::ObjectColumns;
use crate::{Batch, Change, Cursor, Error, ResourceStream, SCHEMA_VERSION, WriteCounts, to_signed};

/// A row's type, cluster, namespace and name.
pub(crate) type RowKey<'a> = (i64, &'a str, &'a str, &'a str);

/// Fails unless the database has this release's schema version. This stops a writer once another release has migrated
/// the schema.
pub(crate) fn check_schema_version(found: i64) -> Result<(), Error> {
    if found == to_signed(SCHEMA_VERSION) {
        return Ok(());
    }
    Err(Error::UnsupportedSchema {
        found,
        supported: SCHEMA_VERSION,
    })
}

pub(crate) fn clusters(batches: &[Batch]) -> Vec<String> {
    let clusters = BTreeSet::from_iter(batches.iter().map(|batch| &batch.stream.cluster));
    clusters.into_iter().cloned().collect()
}

/// Drops each batch whose expected cursor differs from its stream's current cursor. The current cursor includes the
/// effect of earlier batches in the list. Also returns whether each input batch was kept.
pub(crate) fn drop_diverged(
    mut cursors: BTreeMap<ResourceStream, Cursor>,
    mut batches: Vec<Batch>,
) -> (Vec<Batch>, Vec<bool>) {
    let mut kept_flags = Vec::new();
    batches.retain(|batch| {
        let is_kept =
            batch.expected_cursor.is_none() || batch.expected_cursor.as_ref() == cursors.get(&batch.stream);
        if let Some(cursor) = batch.cursor.as_ref().filter(|_| is_kept) {
            cursors.insert(batch.stream.clone(), cursor.clone());
        }
        kept_flags.push(is_kept);
        is_kept
    });
    (batches, kept_flags)
}

/// The new cursor of each cluster and type; `None` keeps the stored one.
pub(crate) fn cursors<'a>(
    batches: &'a [Batch],
    types: &[i64],
) -> BTreeMap<(&'a str, i64), Option<&'a Cursor>> {
    let mut cursors = BTreeMap::new();
    for (batch, type_id) in batches.iter().zip(types) {
        let newest = cursors
            .entry((batch.stream.cluster.as_str(), *type_id))
            .or_insert(None);
        *newest = batch.cursor.as_ref().or(*newest);
    }
    cursors
}

pub(crate) fn keys<'a>(batches: &'a [Batch], types: &[i64]) -> Vec<RowKey<'a>> {
    let batch_keys = |(batch, type_id): (&'a Batch, &i64)| {
        let type_id = *type_id;
        batch
            .changes
            .iter()
            .map(move |change| key(batch, type_id, change))
    };
    batches.iter().zip(types).flat_map(batch_keys).collect()
}

/// One version of an object.
pub(crate) struct ObjectVersion<'a> {
    pub(crate) sequence: i64,
    pub(crate) digest: i64,
    /// The kind and columns of a version written by this transaction; `None` for one already stored.
    pub(crate) content: Option<(&'a str, &'a ObjectColumns)>,
}

fn key<'a>(batch: &'a Batch, type_id: i64, change: &'a Change) -> RowKey<'a> {
    let (namespace, name) = change.key();
    (type_id, &batch.stream.cluster, namespace, name)
}

/// The net effect of applying the changes in order.
pub(crate) struct Plan<'a> {
    pub(crate) sequence: i64,
    current: HashMap<RowKey<'a>, ObjectVersion<'a>>,
    /// Versions for the journal, each with the change that replaced or deleted it.
    pub(crate) replaced: Vec<(i64, RowKey<'a>, ObjectVersion<'a>)>,
}

impl<'a> Plan<'a> {
    /// Takes the newest sequence number, and the stored versions of the objects that will change.
    pub(crate) fn new(sequence: i64, current: HashMap<RowKey<'a>, ObjectVersion<'a>>) -> Self {
        Self {
            sequence,
            current,
            replaced: Vec::new(),
        }
    }

    /// Adds the batches that [`drop_diverged`] kept; `types` holds their type IDs. Returns one result for each entry
    /// of `is_kept`, with `None` for a batch that was dropped.
    pub(crate) fn add_all(
        &mut self,
        batches: &'a [Batch],
        types: &[i64],
        is_kept: &[bool],
    ) -> Vec<Option<WriteCounts>> {
        let mut added = batches
            .iter()
            .zip(types)
            .map(|(batch, type_id)| self.add(batch, *type_id));
        is_kept
            .iter()
            .map(|is_kept| is_kept.then(|| added.next())?)
            .collect()
    }

    /// The rows to insert, by sequence number.
    pub(crate) fn rows(&self) -> Vec<(i64, &RowKey<'a>, (&'a str, &'a ObjectColumns))> {
        let new = self
            .current
            .iter()
            .filter_map(|(key, version)| Some((version.sequence, key, version.content?)));
        let mut rows: Vec<_> = new.collect();
        rows.sort_unstable_by_key(|(sequence, ..)| *sequence);
        rows
    }

    fn add(&mut self, batch: &'a Batch, type_id: i64) -> WriteCounts {
        let mut written = WriteCounts::default();
        for change in &batch.changes {
            let key = key(batch, type_id, change);
            let sequence = self.sequence + 1;
            let (counter, old) = match (change, self.current.get(&key).map(|version| version.digest)) {
                (Change::Delete { .. }, None) => continue,
                (Change::Put(record), Some(digest)) if digest == record.columns.digest => continue,
                (Change::Delete { .. }, Some(_)) => (&mut written.deleted, self.current.remove(&key)),
                (Change::Put(record), digest) => {
                    let new = ObjectVersion {
                        sequence,
                        digest: record.columns.digest,
                        content: Some((&batch.kind, &record.columns)),
                    };
                    let counter = if digest.is_some() {
                        &mut written.updated
                    } else {
                        &mut written.added
                    };
                    (counter, self.current.insert(key, new))
                }
            };
            *counter += 1;
            self.sequence = sequence;
            self.replaced.extend(old.map(|old| (sequence, key, old)));
        }
        written
    }
}
