//! Store statistics and their metrics.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use storage_api::Revision;

/// The store's current size, and its counters since it was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Writes that were made durable.
    pub writes: u64,
    /// Writes whose precondition failed.
    pub failed_preconditions: u64,
    /// Writes rejected on a full disk.
    pub writes_rejected_disk_full: u64,
    /// Whether a full disk limits the store to deletes and small updates.
    pub read_only: bool,
    /// Batches of writes, each with one sync.
    pub batches: u64,
    pub log_bytes: u64,
    pub snapshots: u64,
    /// Snapshots abandoned on a full disk.
    pub snapshots_failed_disk_full: u64,
    pub objects: u64,
    pub object_bytes: u64,
    /// Events in the watch history, which also serves paginated lists.
    pub events: u64,
    pub event_bytes: u64,
    pub revision: Revision,
    /// The oldest revision that every resource can be watched and listed from.
    pub oldest_revision: Revision,
}

impl Stats {
    /// Returns the metrics in the OpenMetrics text format, without `# EOF`.
    pub fn to_metrics(&self) -> String {
        // Destructured so that a new field cannot be forgotten.
        let Self {
            writes,
            failed_preconditions,
            writes_rejected_disk_full,
            read_only,
            batches,
            log_bytes,
            snapshots,
            snapshots_failed_disk_full,
            objects,
            object_bytes,
            events,
            event_bytes,
            revision,
            oldest_revision,
        } = *self;
        // In the metric names, `without_room` means a full disk and `window` means the watch history.
        let mut registry = Registry::with_prefix("tombolo_store");
        for (name, help, total) in [
            ("writes", "Writes that were made durable", writes),
            (
                "writes_refused",
                "Writes whose precondition failed",
                failed_preconditions,
            ),
            (
                "writes_without_room",
                "Writes rejected because the disk was full",
                writes_rejected_disk_full,
            ),
            ("batches", "Batches of writes, each with one sync", batches),
            ("log_bytes", "Bytes appended to the log", log_bytes),
            ("snapshots", "Snapshots written", snapshots),
            (
                "snapshots_without_room",
                "Snapshots abandoned because the disk was full",
                snapshots_failed_disk_full,
            ),
        ] {
            registry.register(name, help, ConstCounter::new(total));
        }
        for (name, help, value) in [
            (
                "read_only",
                "Whether the disk is too full for new objects",
                u64::from(read_only),
            ),
            ("objects", "Objects stored", objects),
            (
                "object_bytes",
                "Bytes of JSON of the objects stored",
                object_bytes,
            ),
            (
                "window_events",
                "Events in the watch history, which also serves paginated lists",
                events,
            ),
            ("window_bytes", "Size of the watch history in bytes", event_bytes),
            ("revision", "The newest revision", revision.0),
            (
                "oldest_revision",
                "The oldest revision that a watch can start from",
                oldest_revision.0,
            ),
        ] {
            registry.register(name, help, ConstGauge::new(value));
        }
        let mut text = String::new();
        encode_registry(&mut text, &registry).expect("writing to a String cannot fail");
        text
    }
}

/// The counters behind [`Stats`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) writes: Counter,
    pub(crate) failed_preconditions: Counter,
    pub(crate) writes_rejected_disk_full: Counter,
    pub(crate) read_only: Flag,
    pub(crate) batches: Counter,
    pub(crate) log_bytes: Counter,
    pub(crate) snapshots: Counter,
    pub(crate) snapshots_failed_disk_full: Counter,
}

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Flag(AtomicBool);

impl Flag {
    pub(crate) fn set(&self, value: bool) {
        self.0.store(value, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exports_stats_as_metrics() {
        let stats = Stats {
            writes: 7,
            read_only: true,
            objects: 5,
            ..Stats::default()
        };
        let text = stats.to_metrics();
        for line in [
            "# TYPE tombolo_store_writes counter",
            "tombolo_store_writes_total 7",
            "tombolo_store_read_only 1",
            "tombolo_store_objects 5",
        ] {
            assert!(text.lines().any(|actual| actual == line), "{line} in\n{text}");
        }
        assert_eq!(text.lines().count(), 3 * 14);
    }
}
