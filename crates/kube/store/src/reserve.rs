//! The pure rules for the disk space reserved after the log.
//!
//! Deletes and compaction free space but also need some. The current segment therefore keeps a reserve that ordinary
//! writes may not use:
//!
//! - the size of a snapshot, up to [`SNAPSHOT_RESERVE_FACTOR`] times [`crate::Options::reserve_bytes`];
//! - [`crate::Options::reserve_bytes`]: small updates (heartbeats, status) may use half, updates that advance a
//!   deletion three quarters, and deletes all of it.

use storage_api::Object;

/// Caps the snapshot reserve at 16 MiB by default.
const SNAPSHOT_RESERVE_FACTOR: u64 = 32;

/// A generous allowance for snapshot and segment headers and frames.
const OVERHEAD_BYTES: u64 = 512;

const SMALL_UPDATE_BYTES: usize = 16 << 10;

/// A log of this size may be compacted when the store opens.
const COMPACT_ON_OPEN_BYTES: u64 = 4 << 20;

/// How much of the reserve a write may use. A batch is treated like its most restricted write, which is the one with
/// the greatest class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WriteClass {
    /// May use the whole reserve.
    Delete,
    /// A small update that sets the deletion timestamp or removes a finalizer.
    Finalizing,
    SmallUpdate,
    /// May not use the reserve.
    Ordinary,
}

impl WriteClass {
    pub(crate) fn for_put(object: &Object, previous: Option<&Object>) -> Self {
        let Some(previous) = previous.filter(|_| object.json.len() <= SMALL_UPDATE_BYTES) else {
            return Self::Ordinary;
        };
        if object.metadata.deleting
            && (!previous.metadata.deleting || object.json.len() < previous.json.len())
        {
            Self::Finalizing
        } else {
            Self::SmallUpdate
        }
    }
}

/// The reserved disk space in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reserve {
    /// For deletes and small updates.
    write_bytes: u64,
    snapshot_bytes: u64,
}

impl Reserve {
    /// `stored_bytes` is the size of the objects in a snapshot.
    pub(crate) fn new(reserve_bytes: u64, stored_bytes: u64) -> Self {
        let snapshot_bytes = stored_bytes + stored_bytes / 16 + OVERHEAD_BYTES;
        Self {
            write_bytes: reserve_bytes,
            snapshot_bytes: snapshot_bytes.min(reserve_bytes.saturating_mul(SNAPSHOT_RESERVE_FACTOR)),
        }
    }

    pub(crate) fn total(self) -> u64 {
        self.write_bytes + self.snapshot_bytes
    }

    /// Returns the bytes that must stay reserved after a batch of this class.
    pub(crate) fn minimum_after(self, class: WriteClass) -> u64 {
        match class {
            WriteClass::Delete => self.snapshot_bytes,
            WriteClass::Finalizing => self.snapshot_bytes + self.write_bytes / 4,
            WriteClass::SmallUpdate => self.snapshot_bytes + self.write_bytes / 2,
            WriteClass::Ordinary => self.total(),
        }
    }
}

/// Returns whether compaction would free enough space to be worth doing. `stored_bytes` is the size of the new
/// snapshot, and `replaced_bytes` is the size of the log and the old snapshot that it would replace.
pub(crate) fn is_worth_compacting(reserve_bytes: u64, stored_bytes: u64, replaced_bytes: u64) -> bool {
    replaced_bytes.saturating_sub(stored_bytes) > (stored_bytes / 4).max(reserve_bytes / 8)
}

/// Returns whether the log is so much larger than the live objects that opening should compact it.
pub(crate) fn should_compact_on_open(
    snapshot_threshold_bytes: u64,
    stored_bytes: u64,
    log_bytes: u64,
) -> bool {
    log_bytes >= snapshot_threshold_bytes.min(COMPACT_ON_OPEN_BYTES) && log_bytes / 4 >= stored_bytes
}

#[cfg(test)]
mod tests {
    use storage_api::{Draft, IndexedMetadata, Key, Resource, Revision};

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_reserve_always_fits_a_snapshot() {
        for stored_bytes in [0, 1, 1_000, 100_000, MIB, 15 * MIB] {
            let reserve = Reserve::new(MIB / 2, stored_bytes);
            assert!(
                reserve.minimum_after(WriteClass::Delete) >= stored_bytes + OVERHEAD_BYTES,
                "{stored_bytes}"
            );
            assert!(
                reserve.minimum_after(WriteClass::Delete) < reserve.minimum_after(WriteClass::Finalizing)
            );
            assert!(
                reserve.minimum_after(WriteClass::Finalizing)
                    < reserve.minimum_after(WriteClass::SmallUpdate)
            );
            assert!(
                reserve.minimum_after(WriteClass::SmallUpdate) < reserve.minimum_after(WriteClass::Ordinary)
            );
            assert_eq!(reserve.minimum_after(WriteClass::Ordinary), reserve.total());
        }
        assert!(
            Reserve::new(MIB / 2, 0).total() < MIB,
            "an empty store has a small reserve"
        );
        assert_eq!(
            Reserve::new(MIB / 2, 1 << 40).total(),
            16 * MIB + MIB / 2,
            "the snapshot reserve is capped"
        );
    }

    #[test]
    fn classifies_puts() {
        let version = |(size, deleting): (usize, bool)| {
            let draft = Draft {
                json: vec![b' '; size - 1].into(),
                revision_offset: 0,
                metadata: IndexedMetadata {
                    deleting,
                    ..IndexedMetadata::default()
                },
            };
            Object::new(Key::new(&Resource::new("", "pods"), "", "a"), Revision(1), &draft)
        };
        for (previous, object, class) in [
            (None, (300, false), WriteClass::Ordinary),
            (Some((300, false)), (300, false), WriteClass::SmallUpdate),
            (
                Some((300, false)),
                (SMALL_UPDATE_BYTES + 1, false),
                WriteClass::Ordinary,
            ),
            (Some((300, false)), (350, true), WriteClass::Finalizing),
            (Some((350, true)), (320, true), WriteClass::Finalizing),
            (Some((350, true)), (350, true), WriteClass::SmallUpdate),
        ] {
            let actual = WriteClass::for_put(&version(object), previous.map(version).as_ref());
            assert_eq!(actual, class, "update from {previous:?} to {object:?}");
        }
        assert_eq!(
            WriteClass::SmallUpdate.max(WriteClass::Delete),
            WriteClass::SmallUpdate
        );
        assert_eq!(
            WriteClass::Ordinary.max(WriteClass::SmallUpdate),
            WriteClass::Ordinary
        );
    }

    #[test]
    fn compacts_only_if_that_frees_enough() {
        for (stored_bytes, replaced_bytes, expected) in [
            (0, 0, false),
            (0, 10 * MIB, true),
            (0, 1_000, false),
            (4 * MIB, 4 * MIB, false),
            (4 * MIB, 5 * MIB, false),
            (4 * MIB, 6 * MIB, true),
            (4 * MIB, 2 * MIB, false),
        ] {
            let actual = is_worth_compacting(MIB / 2, stored_bytes, replaced_bytes);
            assert_eq!(
                actual, expected,
                "replacing {replaced_bytes} bytes with {stored_bytes}"
            );
        }
    }

    #[test]
    fn log_length_is_relative_to_live_data() {
        for (stored_bytes, log, expected) in [
            (0, 0, false),
            (0, 3 * MIB, false),
            (0, 4 * MIB, true),
            (MIB, 4 * MIB, true),
            (2 * MIB, 7 * MIB, false),
        ] {
            assert_eq!(
                should_compact_on_open(64 * MIB, stored_bytes, log),
                expected,
                "{log} log bytes, {stored_bytes} stored bytes"
            );
        }
        assert!(
            should_compact_on_open(4_000, 0, 4_000),
            "a lower snapshot threshold also applies on open"
        );
    }
}
