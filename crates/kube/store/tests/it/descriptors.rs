//! Too many open files: the store stays open, loses nothing, and catches up by itself.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::common::hooks::{DiskOp, Hook, HookedDisk};
use crate::common::{WriteTracker, check_recovered, open, run_ops, small_options, workload};
use clock::disk::SimDisk;
use storage_api::Error;
use store::{Mode, Options};

/// Lets the first `allowed` operations that need a file descriptor succeed. Later ones fail, alternating between
/// `ENFILE` and `EMFILE`.
#[derive(Debug)]
struct DescriptorLimit {
    allowed: AtomicU64,
    requested: AtomicU64,
}

impl Hook for DescriptorLimit {
    fn before(&self, _: DiskOp, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn before_open(&self) -> io::Result<()> {
        let requested = self.requested.fetch_add(1, Ordering::SeqCst);
        if requested < self.allowed.load(Ordering::SeqCst) {
            return Ok(());
        }
        Err(io::Error::from_raw_os_error(23 + i32::from(requested % 2 == 1)))
    }
}

/// Exhausts descriptors at each step of the workload that needs one, and restores them afterwards.
async fn exhaust_descriptors_at_each_step(options: Options, mode: Mode, capacity: Option<u64>) {
    for step in 0.. {
        let context = format!("descriptor {step}, {mode:?}");
        let disk = SimDisk::new(step);
        disk.set_capacity(capacity);
        let (allowed, requested) = (AtomicU64::new(u64::MAX), AtomicU64::new(0));
        let hooked = HookedDisk::new(&disk, DescriptorLimit { allowed, requested });
        let store = open(&hooked, options.clone(), mode).unwrap();
        let DescriptorLimit { allowed, requested } = &*hooked.hook;
        requested.store(0, Ordering::SeqCst);
        allowed.store(step, Ordering::SeqCst);
        let mut tracker = WriteTracker::default();
        for op in [workload(), workload()].concat() {
            run_ops(&store, &[op], &mut tracker).await;
            if let Some(error) = tracker.error.take() {
                assert!(
                    capacity.is_some() && matches!(error, Error::Full),
                    "{context}: {error}"
                );
            }
        }
        if requested.load(Ordering::SeqCst) <= step {
            assert!(
                step >= 3,
                "{context}: creating a segment, listing files and writing a snapshot each need a descriptor"
            );
            return;
        }
        let crashed = open(&disk.after_crash(step), options.clone(), Mode::Inline).unwrap();
        check_recovered(&crashed, &mut tracker, &context).await;

        allowed.store(u64::MAX, Ordering::SeqCst);
        let snapshots = store.stats().snapshots;
        while store.stats().snapshots == snapshots {
            run_ops(&store, &workload(), &mut tracker).await;
            assert!(tracker.error.is_none(), "{context}: {:?}", tracker.error);
            assert!(
                tracker.revision.0 < 100_000,
                "{context}: snapshots did not resume"
            );
        }
        drop(store);
        disk.restart();
        let store = open(&disk, options.clone(), Mode::Inline).unwrap();
        check_recovered(&store, &mut tracker, &context).await;
    }
}

#[tokio::test]
async fn no_write_fails_for_lack_of_descriptors() {
    for mode in [Mode::Inline, Mode::Thread] {
        exhaust_descriptors_at_each_step(small_options(), mode, None).await;
    }
}

#[tokio::test]
async fn compacts_a_full_disk_once_descriptors_are_available() {
    let options = Options {
        segment_bytes: 1 << 20,
        snapshot_bytes: 1 << 20,
        ..small_options()
    };
    exhaust_descriptors_at_each_step(options, Mode::Inline, Some(30_000)).await;
}
