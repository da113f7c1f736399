//! A stream's recent changes, from which client watches read and resume. The entry type is [`WatchHistory`].

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use mirror::Object;
use tokio::time::Instant;

/// The bytes of changes that are retained regardless of age.
const RETAINED_BYTES: usize = 2 << 20;
/// How long changes beyond [`RETAINED_BYTES`] are retained for slow watchers.
const RETAINED_TIME: Duration = Duration::from_secs(30);
/// The hard limit on retained bytes.
const MAX_BYTES: usize = 64 << 20;
/// The number of relists that are remembered.
const MAX_GAPS: usize = 16;

#[derive(Debug)]
pub(super) struct Change {
    /// A watch receives this change if it starts from a resourceVersion below this value. The value never decreases
    /// from one change in the history to the next.
    pub effective_version: u64,
    /// The new state, or the last state of a deleted object.
    pub object: Arc<Object>,
    pub kind: ChangeKind,
    /// The object's protobuf encoding, shared by all watchers.
    pub protobuf: OnceLock<Option<Bytes>>,
}

#[derive(Debug)]
pub(super) enum ChangeKind {
    Added,
    /// An update, with the fields of the previous state that selectors match on.
    Modified {
        previous: Box<[u8]>,
    },
    Deleted,
}

#[derive(Debug, Default)]
pub(super) struct WatchHistory {
    changes: VecDeque<(Instant, Arc<Change>)>,
    /// The sequence number of the oldest change.
    first_sequence: u64,
    /// The lowest resourceVersion from which a watch can resume.
    min_resume_version: u64,
    /// The stream's resourceVersions before and after each relist. A watch cannot resume from inside such a gap,
    /// because a relist does not reveal at which resourceVersion an object was deleted.
    relist_gaps: VecDeque<(u64, u64)>,
    bytes: usize,
}

impl WatchHistory {
    /// Clears the history. Watches can resume only from `min_resume_version` on, and all reader positions become
    /// invalid.
    pub(super) fn reset(&mut self, min_resume_version: u64) {
        *self = Self {
            first_sequence: self.next_sequence() + 1,
            min_resume_version,
            ..Self::default()
        };
    }

    pub(super) fn push(&mut self, effective_version: u64, kind: ChangeKind, object: Arc<Object>) {
        let now = Instant::now();
        self.bytes += object.bytes.len();
        let change = Change {
            effective_version,
            object,
            kind,
            protobuf: OnceLock::new(),
        };
        self.changes.push_back((now, Arc::new(change)));
        self.trim(now);
    }

    /// Records the gap by which a relist advanced the stream's resourceVersion.
    pub(super) fn record_relist_gap(&mut self, from: u64, to: u64) {
        self.relist_gaps.push_back((from, to));
        if self.relist_gaps.len() > MAX_GAPS
            && let Some((_, end)) = self.relist_gaps.pop_front()
        {
            self.min_resume_version = self.min_resume_version.max(end);
        }
    }

    pub(super) fn trim(&mut self, now: Instant) {
        while let Some((time, change)) = self.changes.front()
            && (self.bytes > MAX_BYTES || (self.bytes > RETAINED_BYTES && now - *time > RETAINED_TIME))
        {
            self.bytes -= change.object.bytes.len();
            self.min_resume_version = self.min_resume_version.max(change.effective_version);
            self.first_sequence += 1;
            self.changes.pop_front();
        }
    }

    /// The sequence number that the next change gets.
    pub(super) fn next_sequence(&self) -> u64 {
        self.first_sequence + self.changes.len() as u64
    }

    /// Returns the sequence number at which a watch from `version` starts. Returns `None` if such a watch could miss a
    /// change.
    pub(super) fn position(&self, version: u64) -> Option<u64> {
        let index = self
            .changes
            .partition_point(|(_, change)| change.effective_version <= version);

        let in_gap = self
            .relist_gaps
            .iter()
            .any(|(from, to)| *from < version && version < *to);
        (version >= self.min_resume_version && !in_gap).then_some(self.first_sequence + index as u64)
    }

    /// The changes from a position on; `None` if some of them were dropped.
    pub(super) fn since(&self, position: u64) -> Option<impl Iterator<Item = &Arc<Change>>> {
        let index = usize::try_from(position.checked_sub(self.first_sequence)?).ok()?;
        Some(
            self.changes
                .range(index.min(self.changes.len())..)
                .map(|(_, change)| change),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(history: &mut WatchHistory, effective_version: u64, size: usize) {
        let object = Object::new("", "a", "u", &effective_version.to_string(), &vec![b' '; size]);
        history.push(effective_version, ChangeKind::Added, Arc::new(object));
    }

    fn resume(history: &WatchHistory, version: u64) -> Option<Vec<u64>> {
        let changes = history.since(history.position(version)?)?;
        Some(changes.map(|change| change.effective_version).collect())
    }

    #[test]
    fn a_watch_resumes_only_if_no_change_can_be_missed() {
        let mut history = WatchHistory::default();
        history.reset(10);
        push(&mut history, 12, 1);
        push(&mut history, 25, 1);
        history.record_relist_gap(20, 30);
        push(&mut history, 31, 1);
        assert_eq!(resume(&history, 9), None);
        assert_eq!(resume(&history, 10), Some(vec![12, 25, 31]));
        assert_eq!(resume(&history, 20), Some(vec![25, 31]));
        assert_eq!(
            resume(&history, 22),
            None,
            "a resourceVersion inside a relist gap is not resumable"
        );
        assert_eq!(resume(&history, 25), None);
        assert_eq!(resume(&history, 30), Some(vec![31]));
        assert_eq!(resume(&history, 40), Some(vec![]));
    }

    #[test]
    fn drops_old_changes_only_beyond_the_retained_size() {
        let mut history = WatchHistory::default();
        for effective_version in 1..=4 {
            push(&mut history, effective_version, RETAINED_BYTES / 2);
        }
        assert_eq!(resume(&history, 0), Some(vec![1, 2, 3, 4]));
        history.trim(Instant::now() + RETAINED_TIME * 2);
        assert_eq!(resume(&history, 1), None);
        assert_eq!(resume(&history, 2), Some(vec![3, 4]));
        assert!(history.since(0).is_none());
    }
}
