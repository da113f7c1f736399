//! How the writer handles a full disk: which writes it still accepts, and how it recovers.

use storage_api::{Error, Write};

use crate::frame::{FileHeader, FileKind};
use crate::reserve::{self, Reserve, WriteClass};
use crate::segment::{Segment, WriteFailure};
use crate::writer::{BatchOutcome, Writer, write_snapshot};

#[derive(Debug, Default)]
pub(crate) struct DiskFullState {
    /// The size of the write that did not fit. Set while the store is read-only.
    failed_write_bytes: Option<u64>,
    /// The size of a snapshot that did not fit.
    failed_snapshot_bytes: Option<u64>,
}

impl DiskFullState {
    pub(crate) fn is_read_only(&self) -> bool {
        self.failed_write_bytes.is_some()
    }
}

impl Writer {
    /// Reserves space after opening, and takes a snapshot if the log is much larger than the live objects.
    pub(crate) fn prepare_log(&mut self) -> Result<(), WriteFailure> {
        let estimate = self.estimated_snapshot_bytes();
        if !self.segment.reserve_up_to(self.required_reserve(0).total())? {
            self.reclaim_space()?;
        } else if reserve::should_compact_on_open(self.snapshot_threshold_bytes, estimate, self.log_bytes) {
            match self.rotate_segment(true) {
                Ok(()) | Err(WriteFailure::DiskFull | WriteFailure::TooManyOpenFiles) => {}
                Err(error @ WriteFailure::Fatal(_)) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns an estimate of a snapshot's size that errs on the high side.
    fn estimated_snapshot_bytes(&self) -> u64 {
        let state = self.shared.read();
        state.estimated_snapshot_bytes() + state.object_count() as u64 * self.encryption.overhead()
    }

    /// Returns the reserve needed once `extra_bytes` more bytes are stored.
    pub(crate) fn required_reserve(&self, extra_bytes: u64) -> Reserve {
        Reserve::new(self.reserve_bytes, self.estimated_snapshot_bytes() + extra_bytes)
    }

    /// Makes the buffered frame durable, reclaiming space if necessary.
    pub(crate) fn persist_or_reclaim(&mut self, class: WriteClass) -> Result<(), WriteFailure> {
        let length = self.buffer.len() as u64;
        let reserve = self.required_reserve(length);
        let minimum_reserve = reserve.minimum_after(class);
        // While the disk is full, deletes and small updates ask only for the minimum reserve. Trying to allocate the
        // full reserve on each of them would be slow.
        let preferred_reserve = match class {
            WriteClass::Delete | WriteClass::Finalizing | WriteClass::SmallUpdate
                if self.disk_full.is_read_only() =>
            {
                minimum_reserve
            }
            WriteClass::Delete | WriteClass::Finalizing | WriteClass::SmallUpdate | WriteClass::Ordinary => {
                reserve.total()
            }
        };
        let mut result = self.append(preferred_reserve, minimum_reserve);
        if matches!(result, Err(WriteFailure::DiskFull)) && self.reclaim_space()? {
            result = self.append(preferred_reserve, minimum_reserve);
        }
        if matches!(result, Err(WriteFailure::DiskFull)) && class == WriteClass::Delete {
            result = self.append(0, 0);
        }
        match &result {
            Ok(()) if class == WriteClass::Ordinary => self.try_leave_read_only(length, reserve)?,
            Err(WriteFailure::DiskFull) => self.enter_read_only(length, reserve)?,
            Ok(()) | Err(WriteFailure::TooManyOpenFiles | WriteFailure::Fatal(_)) => {}
        }
        result
    }

    fn enter_read_only(&mut self, length: u64, reserve: Reserve) -> Result<(), WriteFailure> {
        if !self.segment.has_reserve() {
            self.segment.reserve_up_to(reserve.total())?;
        }
        if self.disk_full.failed_write_bytes.is_none() {
            tracing::warn!(
                "no space left on the object store's disk: accepting only deletions and small updates until \
                 space is freed"
            );
        }
        self.disk_full.failed_write_bytes.get_or_insert(length);
        self.shared.counters.read_only.set(true);
        Ok(())
    }

    /// Leaves the read-only state if there is now room for the write that originally failed. Leaving as soon as any
    /// smaller write succeeds would make the state flap.
    fn try_leave_read_only(&mut self, length: u64, reserve: Reserve) -> Result<(), WriteFailure> {
        let Some(failed_write_bytes) = self.disk_full.failed_write_bytes else {
            return Ok(());
        };
        if length >= failed_write_bytes || self.segment.try_reserve(failed_write_bytes + reserve.total())? {
            self.disk_full = DiskFullState::default();
            self.shared.counters.read_only.set(false);
            tracing::info!("the object store's disk has space again: accepting all writes");
        }
        Ok(())
    }

    /// Compacts the log if that frees enough space. Returns whether to retry the write.
    fn reclaim_space(&mut self) -> Result<bool, WriteFailure> {
        let waited_for_snapshot = self.is_snapshotting();
        // Wait for a running snapshot first. It frees space when it finishes, by deleting the files that it replaces.
        self.join_snapshot()?;
        let estimate = self.estimated_snapshot_bytes();
        let replaced_bytes = self.log_bytes + self.last_snapshot_bytes;
        let would_fail = self
            .disk_full
            .failed_snapshot_bytes
            .is_some_and(|failed_bytes| estimate > failed_bytes / 4 * 3);
        if would_fail || !reserve::is_worth_compacting(self.reserve_bytes, estimate, replaced_bytes) {
            return Ok(waited_for_snapshot);
        }
        let compacted = match self.compact() {
            Ok(compacted) => {
                self.disk_full.failed_snapshot_bytes = (!compacted).then_some(estimate);
                compacted
            }
            // This failure is unrelated to disk space, so the next write tries again.
            Err(WriteFailure::TooManyOpenFiles) => false,
            Err(error @ (WriteFailure::DiskFull | WriteFailure::Fatal(_))) => return Err(error),
        };
        self.segment.reserve_up_to(self.required_reserve(0).total())?;
        Ok(waited_for_snapshot || compacted)
    }

    /// Writes a snapshot into the reserved space, and on success deletes the log before it.
    fn compact(&mut self) -> Result<bool, WriteFailure> {
        self.segment.release_reserve()?;
        let revision = self.shared.read().revision();
        let mut header = FileHeader {
            kind: FileKind::Segment,
            incarnation: self.incarnation,
            segment: self.segment.number(),
            revision: revision.0,
            object_count: 0,
        };
        if !self.segment.is_empty() {
            header.segment += 1;
            match Segment::create(self.disk.as_ref(), &header, self.max_segment_bytes, 0) {
                Ok(next) => self.segment = next,
                Err(WriteFailure::DiskFull) => return Ok(false),
                Err(error @ (WriteFailure::TooManyOpenFiles | WriteFailure::Fatal(_))) => return Err(error),
            }
        }
        let objects = self.shared.read().all_objects();
        header.kind = FileKind::Snapshot;
        header.object_count = objects.len() as u64;
        match write_snapshot(self.disk.as_ref(), &header, &objects, &self.encryption) {
            Ok(bytes) => {
                tracing::debug!(bytes, "wrote a snapshot of the object store to free disk space");
                self.shared.counters.snapshots.add(1);
                self.log_bytes = 0;
                self.last_snapshot_bytes = bytes;
                Ok(true)
            }
            Err(WriteFailure::DiskFull) => {
                self.shared.counters.snapshots_failed_disk_full.add(1);
                Ok(false)
            }
            Err(error @ (WriteFailure::TooManyOpenFiles | WriteFailure::Fatal(_))) => Err(error),
        }
    }

    /// Commits each write alone, so that one that does not fit cannot fail the others.
    pub(crate) fn commit_individually(&mut self, writes: Vec<Write>) -> BatchOutcome {
        let mut batch_outcome = BatchOutcome::default();
        for write in writes {
            batch_outcome.append(self.commit(vec![write]));
        }
        batch_outcome
    }

    /// Commits the deletes of a batch that did not fit, and rejects its other writes.
    pub(crate) fn commit_deletes(&mut self, count: usize, deletes: Vec<(usize, Write)>) -> BatchOutcome {
        let mut batch_outcome = BatchOutcome::rejected(count, &Error::Full);
        if deletes.len() < count {
            for (index, write) in deletes {
                batch_outcome.replace(index, self.commit(vec![write]));
            }
        }
        batch_outcome
    }
}

#[cfg(test)]
mod tests;
