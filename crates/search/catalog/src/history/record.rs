//! Selects and classifies the changes of a commit, and records them in history.
//!
//! A stream holds the objects of one resource in one cluster. A type is the numeric ID of a GVR.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use machinery::meta;
use query::{ResourceFilter, remove_volatile_fields};
use serde_json::Value;

use super::{
    HistoryContext, Recording, RetentionClass, Session, SqlRow, SyncPhase, active_recordings, join_numbers,
    plain_statement, snapshot,
};
use crate::journal::{EventsBuilder, JournalRow};
use crate::page::Snapshot;
use crate::record::hash;
use crate::sql::{Builder, Param};
use crate::{Batch, Error, Event, ResourceStream, WriteCounts, to_signed};

/// Changes that are read from the journal at once.
const CHANGES_PER_READ: usize = 100;
/// The size limit of one `INSERT`.
const INSERT_BYTES: usize = 1 << 20;
/// The size charged for each entry in addition to its JSON.
const OVERHEAD_BYTES: usize = 256;
/// How far a recording's `seen_at` may lag, in microseconds, so that most commits need not write it.
const MAX_SEEN_AT_LAG_MICROS: i64 = 10_000_000;

/// The changes of one batch that are recorded.
struct RecordedRange {
    sequences: RangeInclusive<i64>,
    resource: ResourceFilter,
    recording: i64,
    earliest_at: i64,
    is_partial: bool,
}

/// Adds the changes of a commit to history. `batches` are the written batches, in order, and `previous_sequence` is the
/// sequence number before the commit.
pub(crate) async fn record<S: Session>(
    session: &mut S,
    batches: &[(&Batch, WriteCounts)],
    previous_sequence: i64,
    now: i64,
) -> Result<(), Error> {
    if batches.is_empty() {
        return Ok(());
    }
    let mut snapshot = snapshot(session, previous_sequence, previous_sequence).await?;
    let clusters = BTreeSet::from_iter(batches.iter().map(|(batch, _)| batch.stream.cluster.clone()));
    let mut recordings = active_recordings(session, &snapshot, Vec::from_iter(clusters)).await?;
    let (mut ranges, mut up_to_date) = (Vec::new(), Vec::new());
    for (batch, written) in batches {
        let first = snapshot.sequence + 1;
        snapshot.sequence += to_signed(written.added + written.updated + written.deleted);
        let (stream, context) = (&batch.stream, batch.history.as_ref());
        if let Some(current) = recordings.get(stream)
            && context.is_none_or(|context| context.rules_fingerprint != current.rules)
        {
            let end = format!(
                "UPDATE search_history_streams SET rules = '', seen_at = {now} WHERE id = {}",
                current.id
            );
            session.execute(plain_statement(end)).await?;
            if let Some(successor) =
                recording_in_other_version(&recordings, stream, current).filter(|_| context.is_none())
            {
                let inherit = format!(
                    "UPDATE search_history SET stream = {} WHERE stream = {} AND noticed_at < {}",
                    successor.id, current.id, successor.started_at
                );
                session.execute(plain_statement(inherit)).await?;
            }
            recordings.remove(stream);
        }
        let Some(context) = context else { continue };
        let Some(recording) = recordings.get(stream) else {
            if context.phase != SyncPhase::Listing {
                let started = start_recording(session, &snapshot, stream, context, now).await?;
                recordings.insert(stream.clone(), started);
            }
            continue;
        };
        if matches!(context.phase, SyncPhase::Listed | SyncPhase::Watching)
            && now.abs_diff(recording.seen_at) > MAX_SEEN_AT_LAG_MICROS.cast_unsigned()
        {
            up_to_date.push(recording.id);
        }
        ranges.extend((first <= snapshot.sequence).then(|| RecordedRange {
            sequences: first..=snapshot.sequence,
            resource: ResourceFilter::from(&stream.gvr),
            recording: recording.id,
            earliest_at: match context.phase {
                SyncPhase::Watching => now,
                SyncPhase::Listing | SyncPhase::Listed | SyncPhase::Replaying => {
                    recording.seen_at.min(now - 1)
                }
            },
            is_partial: context.is_partial,
        }));
    }
    if !up_to_date.is_empty() {
        let text = format!(
            "UPDATE search_history_streams SET seen_at = {now} WHERE id IN ({})",
            join_numbers(up_to_date)
        );
        session.execute(plain_statement(text)).await?;
    }
    copy_from_journal(session, snapshot, &ranges, now).await
}

/// Finds the recording that can take over from `ended`. It must cover the same cluster and resource with the same
/// rules, but in another API version. Such a recording exists after a cluster upgrade changes the version.
fn recording_in_other_version<'a>(
    recordings: &'a BTreeMap<ResourceStream, Recording>,
    stream: &ResourceStream,
    ended: &Recording,
) -> Option<&'a Recording> {
    let key = |it: &ResourceStream| [it.cluster.clone(), it.gvr.group.clone(), it.gvr.resource.clone()];
    let mut others = recordings.iter().filter(|(other, recording)| {
        recording.id != ended.id && recording.rules == ended.rules && key(other) == key(stream)
    });
    others.next().map(|(_, recording)| recording)
}

async fn start_recording<S: Session>(
    session: &mut S,
    snapshot: &Snapshot,
    stream: &ResourceStream,
    context: &HistoryContext,
    now: i64,
) -> Result<Recording, Error> {
    let type_id = join_numbers(snapshot.type_ids(|gvr| *gvr == stream.gvr));
    let (cluster, rules) = (stream.cluster.clone(), context.rules_fingerprint.clone());
    let id = hash(&format!(
        "{now} {} {type_id} {rules} {cluster}",
        snapshot.sequence
    ));
    let seen_at = if context.phase == SyncPhase::Replaying {
        0
    } else {
        now
    };
    let mut sql = Builder::new(S::DIALECT, snapshot);
    let text = format!(
        "INSERT INTO search_history_streams (id, cluster, type, rules, started_at, seen_at)
         VALUES ({id}, {}, {type_id}, {}, {now}, {seen_at})",
        sql.bind(Param::Text(cluster)),
        sql.bind(Param::Text(rules.clone()))
    );
    session.execute(sql.finish(text)).await?;
    Ok(Recording {
        id,
        rules,
        started_at: now,
        seen_at,
    })
}

/// Copies the changes in these ranges from the journal.
async fn copy_from_journal<S: Session>(
    session: &mut S,
    mut snapshot: Snapshot,
    ranges: &[RecordedRange],
    now: i64,
) -> Result<(), Error> {
    let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else {
        return Ok(());
    };
    snapshot.sequence = *last.sequences.end();
    let resources = Vec::from_iter(ranges.iter().map(|range| range.resource.clone()));
    let (mut after, mut added) = (
        first.sequences.start() - 1,
        BTreeMap::<RetentionClass, usize>::new(),
    );
    while after < snapshot.sequence {
        let mut events = EventsBuilder::new(&snapshot, after.cast_unsigned(), CHANGES_PER_READ)?;
        let statement = events.statement(S::DIALECT, &resources);
        let push = |row: &dyn SqlRow| {
            events.push(&JournalRow {
                sequence: row.integer(0)?,
                is_new: row.integer(1)? != 0,
                cluster: row.text(2)?,
                type_id: row.integer(3)?,
                json: row.text(4)?.as_bytes(),
            })
        };
        session.each_row(statement, push).await?;
        let events = events.finish();
        after = to_signed(events.sequence);
        let mut events = events.events.into_iter().peekable();
        while events.peek().is_some() {
            let (mut sql, mut rows, mut total) = (Builder::new(S::DIALECT, &snapshot), Vec::new(), 0);
            while total < INSERT_BYTES
                && let Some(event) = events.next()
            {
                let sequence = to_signed(event.sequence);
                let range = &ranges[ranges.partition_point(|range| *range.sequences.end() < sequence)];
                let is_recorded = range.sequences.contains(&sequence);
                let Some((class, texts)) = is_recorded
                    .then(|| classify_change(&event, range.is_partial))
                    .flatten()
                else {
                    continue;
                };
                let bytes = OVERHEAD_BYTES + texts.iter().map(String::len).sum::<usize>();
                total += bytes;
                *added.entry(class).or_default() += bytes;
                let numbers = join_numbers([
                    sequence,
                    range.recording,
                    class as i64,
                    now,
                    range.earliest_at,
                    to_signed(bytes),
                ]);
                let texts = texts.map(|text| sql.bind(Param::Text(text))).join(", ");
                rows.push(format!("({numbers}, {texts})"));
            }
            if !rows.is_empty() {
                let text = format!(
                    "INSERT INTO search_history (sequence, stream, class, noticed_at, earliest_at, bytes, action, namespace,
                     name, old_object, new_object) VALUES {}",
                    rows.join(", ")
                );
                session.execute(sql.finish(text)).await?;
            }
        }
    }
    for (class, bytes) in added {
        let text = format!(
            "UPDATE search_history_classes SET bytes = bytes + {bytes} WHERE class = {}",
            class as i64
        );
        session.execute(plain_statement(text)).await?;
    }
    Ok(())
}

/// Returns a change's retention class and the columns `[action, namespace, name, old JSON, new JSON]`. Returns `None`
/// for a change that is only a heartbeat, which is not recorded.
fn classify_change(event: &Event, is_partial: bool) -> Option<(RetentionClass, [String; 5])> {
    let versions = [&event.old, &event.new];
    let [old, new] = versions.map(|json| serde_json::from_slice::<Value>(json.as_ref()?).ok());
    let object = new.as_ref().or(old.as_ref())?;
    let (namespace, name) = (meta::namespace(object).to_owned(), meta::name(object).to_owned());
    let (action, class) = match (old, new) {
        (None, _) if is_partial => ("Appeared", RetentionClass::Content),
        (_, None) if is_partial => ("Disappeared", RetentionClass::Content),
        (None, _) => ("Created", RetentionClass::Content),
        (_, None) => ("Deleted", RetentionClass::Content),
        (Some(old), Some(new)) if meta::uid(&old) != meta::uid(&new) => {
            ("Recreated", RetentionClass::Content)
        }
        (Some(old), Some(new)) => ("Changed", class_of_update(old, new)?),
    };
    let class = if event.stream.gvr.is_events() {
        RetentionClass::Event
    } else {
        class
    };
    let [old, new] =
        versions.map(|json| String::from_utf8_lossy(json.as_deref().unwrap_or_default()).into_owned());
    Some((class, [action.to_owned(), namespace, name, old, new]))
}

fn class_of_update(mut old: Value, mut new: Value) -> Option<RetentionClass> {
    // Secret values and pruned fields are not stored, so the stored versions may look equal after a real change.
    // Assume such a hidden change for every update of a Secret, and whenever the generation changed.
    let is_secret = meta::kind(&new) == "Secret" && meta::api_version(&new) == "v1";
    let has_hidden_change = is_secret || meta::generation(&old) != meta::generation(&new);
    let [old_status, new_status] = [&mut old, &mut new].map(|object| {
        remove_volatile_fields(object, true);
        object.as_object_mut()?.remove("status")
    });
    if old != new {
        Some(RetentionClass::Content)
    } else if old_status != new_status {
        // Count this as a status change even if the generation changed too. In a resource without a status
        // subresource, a status update also raises the generation.
        (has_hidden_change || !is_implied(&new, [old_status, new_status])).then_some(RetentionClass::Status)
    } else {
        has_hidden_change.then_some(RetentionClass::Content)
    }
}

/// Returns whether a change of the status only repeats what other changes say: it acknowledges a generation, or it is that
/// of a ReplicaSet, which sums up its pods for its controller.
fn is_implied(object: &Value, statuses: [Option<Value>; 2]) -> bool {
    let is_managed_replica_set = (meta::api_version(object), meta::kind(object)) == ("apps/v1", "ReplicaSet")
        && meta::controller(object).is_some();
    let [old, new] = statuses.map(|mut status| {
        if let Some(Value::Object(fields)) = &mut status {
            fields.retain(|key, _| {
                key == "conditions" || !is_managed_replica_set && key != "observedGeneration"
            });
        }
        status
    });
    old == new
}
