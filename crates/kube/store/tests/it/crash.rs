//! Crashes and failing disks: nothing acknowledged is lost, nothing is half applied, revisions never go back.
//!
//! A step is one operation on the simulated disk.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::common::hooks::{DiskOp, Hook, HookedDisk};
use crate::common::{
    WriteTracker, check_recovered, encrypted_options, list_objects, open, put, run_ops, small_options,
    workload,
};
use clock::disk::SimDisk;
use storage_api::{Error, ObjectSource};
use store::{Mode, OpenError, Options};

/// Returns the number of disk steps of the workload without faults.
async fn count_steps(options: &Options) -> u64 {
    let disk = SimDisk::new(0);
    let store = open(&disk, options.clone(), Mode::Inline).unwrap();
    let mut tracker = WriteTracker::default();
    run_ops(&store, &workload(), &mut tracker).await;
    assert!(tracker.error.is_none());
    let snapshots = store.stats().snapshots;
    assert!(snapshots >= 3, "the workload took only {snapshots} snapshots");
    disk.steps()
}

/// Crashes at a step, reopens (sometimes crashing again), writes more and reopens.
async fn crash_at(step: u64, seed: u64, mode: Mode, options: &Options) {
    let disk = SimDisk::new(seed);
    disk.crash_at(step);
    let mut tracker = WriteTracker::default();
    let context = format!("step {step}, seed {seed}, {mode:?}");
    if let Ok(store) = open(&disk, options.clone(), mode) {
        run_ops(&store, &workload(), &mut tracker).await;
        if let Some(error) = &tracker.error {
            assert!(matches!(error, Error::Closed(_)), "{context}: {error}");
        }
    }
    let mut crashes = (step + seed) % 4;
    let store = loop {
        disk.restart();
        if crashes > 0 {
            disk.crash_at(disk.steps() + crashes);
            crashes -= 1;
        }
        match open(&disk, options.clone(), Mode::Inline) {
            Ok(store) if !disk.is_crashed() => break store,
            Ok(_) => {}
            Err(OpenError::Disk { .. }) if disk.is_crashed() => {}
            Err(error) => panic!("{context}: {error}"),
        }
    };
    disk.crash_at(u64::MAX);
    check_recovered(&store, &mut tracker, &context).await;
    run_ops(&store, &workload()[..20], &mut tracker).await;
    assert!(tracker.error.is_none(), "{context}: {:?}", tracker.error);
    drop(store);
    disk.restart();
    let store =
        open(&disk, options.clone(), Mode::Inline).unwrap_or_else(|error| panic!("{context}: {error}"));
    check_recovered(&store, &mut tracker, &context).await;
}

#[tokio::test]
async fn a_crash_at_any_step_loses_nothing_acknowledged() {
    let steps = count_steps(&small_options()).await;
    for step in 1..=steps {
        for seed in 0..6 {
            crash_at(step, seed * 1_000_003 + step, Mode::Inline, &small_options()).await;
        }
    }
}

#[tokio::test]
async fn a_crash_at_any_step_of_an_encrypted_store_loses_nothing_acknowledged() {
    let options = encrypted_options("key=1");
    for step in 1..=count_steps(&options).await {
        for mode in [Mode::Inline, Mode::Thread] {
            crash_at(step, step, mode, &options).await;
        }
    }
}

#[tokio::test]
async fn a_crash_during_recovery_loses_nothing_acknowledged() {
    for first in 1..=count_steps(&small_options()).await {
        let disk = SimDisk::new(first);
        disk.crash_at(first);
        let mut tracker = WriteTracker::default();
        if let Ok(store) = open(&disk, small_options(), Mode::Inline) {
            run_ops(&store, &workload(), &mut tracker).await;
        }
        for second in 1.. {
            let context = format!("steps {first} and {second}");
            let copy = disk.after_crash(first);
            copy.crash_at(copy.steps() + second);
            let is_recovered = open(&copy, small_options(), Mode::Inline).is_ok() && !copy.is_crashed();
            let store = open(&copy.after_crash(second), small_options(), Mode::Inline).expect(&context);
            check_recovered(&store, &mut tracker.clone(), &context).await;
            if is_recovered {
                break;
            }
        }
    }
}

/// A background snapshot's steps interleave with later writes differently in each run.
#[tokio::test]
async fn a_crash_during_a_background_snapshot_loses_nothing_acknowledged() {
    for step in 1..=count_steps(&small_options()).await {
        crash_at(step, step, Mode::Thread, &small_options()).await;
    }
}

/// Simulates a process kill without a power loss, so unsynced data survives in the page cache.
async fn kill_and_check_recovery(disk: &SimDisk, tracker: &mut WriteTracker, context: &str) {
    disk.kill();
    disk.fail_sync_at(u64::MAX);
    for _ in 0..2 {
        let store =
            open(disk, small_options(), Mode::Inline).unwrap_or_else(|error| panic!("{context}: {error}"));
        check_recovered(&store, tracker, context).await;
        drop(store);
        // Data that was read once must survive a power loss.
        disk.restart();
    }
}

async fn sync_fails_at(step: u64, mode: Mode) {
    let context = format!("step {step}, {mode:?}");
    let disk = SimDisk::new(step);
    disk.fail_sync_at(step);
    let mut tracker = WriteTracker::default();
    if let Ok(store) = open(&disk, small_options(), mode) {
        run_ops(&store, &workload(), &mut tracker).await;
        // The workload sees no error if no sync followed this step, or if the failed sync belonged to a background
        // snapshot.
        if tracker.error.is_some() {
            assert!(store.closed().is_some(), "{context}");
            let before = disk.steps();
            let error = store.write(put("later", "x")).await.unwrap_err();
            assert!(matches!(error, Error::Closed(_)), "{context}: {error}");
            // In thread mode a background snapshot may still be finishing.
            if mode == Mode::Inline {
                assert_eq!(
                    disk.steps(),
                    before,
                    "{context}: the failed operation must not be retried"
                );
            }
        }
    }
    kill_and_check_recovery(&disk, &mut tracker, &context).await;
}

#[tokio::test]
async fn a_failed_sync_at_any_step_closes_the_store() {
    for step in 1..count_steps(&small_options()).await {
        for mode in [Mode::Inline, Mode::Thread] {
            sync_fails_at(step, mode).await;
        }
    }
}

/// Fails one disk operation of the snapshot thread.
#[derive(Debug)]
struct FailSnapshotAt {
    failing_operation: u64,
    operation_count: AtomicU64,
}

impl Hook for FailSnapshotAt {
    fn before(&self, _: DiskOp, file: &str) -> io::Result<()> {
        let is_snapshot = std::thread::current().name() == Some("store-snapshot");
        if is_snapshot && self.operation_count.fetch_add(1, Ordering::Relaxed) == self.failing_operation {
            return Err(io::Error::other(format!("injected failure on \"{file}\"")));
        }
        Ok(())
    }
}

#[tokio::test]
async fn a_failed_background_snapshot_closes_the_store() {
    for failing_operation in 0.. {
        let context = format!("operation {failing_operation}");
        let disk = SimDisk::new(failing_operation);
        let operation_count = AtomicU64::new(0);
        let hooked = HookedDisk::new(
            &disk,
            FailSnapshotAt {
                failing_operation,
                operation_count,
            },
        );
        let store = open(&hooked, small_options(), Mode::Thread).unwrap();
        let mut tracker = WriteTracker::default();
        run_ops(&store, &workload(), &mut tracker).await;
        // Closing surfaces a failure that has not been noticed yet.
        store.close().await;
        let reason = store.closed().unwrap();
        let operation_count = hooked.hook.operation_count.load(Ordering::Relaxed);
        if operation_count <= failing_operation {
            assert!(
                tracker.error.is_none() && operation_count >= 10,
                "{context}: {reason}"
            );
            return;
        }
        assert_eq!(
            operation_count,
            failing_operation + 1,
            "{context}: the failed operation must not be retried"
        );
        assert!(reason.contains("injected failure"), "{context}: {reason}");
        if let Some(error) = &tracker.error {
            let is_same = matches!(error, Error::Closed(actual) if *actual == reason);
            assert!(is_same, "{context}: {error}");
        }
        drop(store);
        kill_and_check_recovery(&disk, &mut tracker, &context).await;
    }
}

#[tokio::test]
async fn syncs_before_every_acknowledgement() {
    let disk = SimDisk::new(7);
    let store = open(&disk, small_options(), Mode::Inline).unwrap();
    let mut tracker = WriteTracker::default();
    for (index, op) in workload().iter().enumerate() {
        let before = disk.syncs();
        let revision = tracker.revision;
        run_ops(&store, std::slice::from_ref(op), &mut tracker).await;
        if tracker.revision == revision {
            continue;
        }
        assert!(disk.syncs() > before, "acknowledged without a sync");
        let copy = disk.after_crash(index as u64);
        let reopened = open(&copy, small_options(), Mode::Inline).unwrap();
        assert_eq!(list_objects(&reopened).await, tracker.expected);
        assert_eq!(reopened.revision(), tracker.revision);
    }
}

#[tokio::test]
async fn a_full_disk_rejects_writes_until_space_is_freed() {
    let disk = SimDisk::new(3);
    let store = open(&disk, small_options(), Mode::Inline).unwrap();
    disk.set_capacity(Some(6_000));
    let mut tracker = WriteTracker::default();
    while tracker.error.is_none() {
        run_ops(&store, &workload(), &mut tracker).await;
    }
    assert!(matches!(tracker.error, Some(Error::Full)), "{:?}", tracker.error);
    tracker.error = None;
    assert!(disk.used_bytes() <= 6_000);
    assert_eq!(
        list_objects(&store).await,
        tracker.expected,
        "reads still succeed"
    );
    for _ in 0..3 {
        let error = store.write(put("more", &"x".repeat(1_400))).await.unwrap_err();
        assert!(matches!(error, Error::Full), "{error}");
    }
    assert!(store.closed().is_none());
    assert!(store.stats().writes_rejected_disk_full >= 4);
    // Rejected writes never reappear, and a crash on a full disk is harmless.
    let copy = disk.after_crash(9);
    let reopened = open(&copy, small_options(), Mode::Inline).unwrap();
    assert_eq!(list_objects(&reopened).await, tracker.expected);
    disk.set_capacity(None);
    run_ops(&store, &workload(), &mut tracker).await;
    assert!(tracker.error.is_none(), "{:?}", tracker.error);
    drop(store);
    disk.restart();
    let store = open(&disk, small_options(), Mode::Inline).unwrap();
    check_recovered(&store, &mut tracker, "after the disk was full").await;
}

#[tokio::test]
async fn a_crash_loses_no_data_at_any_disk_capacity() {
    for seed in 0..300 {
        let context = format!("seed {seed}");
        let disk = SimDisk::new(seed);
        let store = open(&disk, small_options(), Mode::Inline).unwrap();
        let mut tracker = WriteTracker::default();
        for round in 0..6 {
            disk.set_capacity(Some(2_000 + (seed * 131 + round * 977) % 15_000));
            run_ops(&store, &workload(), &mut tracker).await;
            if let Some(error) = tracker.error.take() {
                assert!(matches!(error, Error::Full), "{context}: {error}");
            }
        }
        assert_eq!(list_objects(&store).await, tracker.expected, "{context}");
        drop(store);
        disk.set_capacity(None);
        disk.restart();
        let store =
            open(&disk, small_options(), Mode::Inline).unwrap_or_else(|error| panic!("{context}: {error}"));
        check_recovered(&store, &mut tracker, &context).await;
    }
}

/// Some file systems need space even to overwrite preallocated bytes.
#[tokio::test]
async fn running_out_of_space_at_any_step_leaves_no_partial_write() {
    let steps = count_steps(&small_options()).await;
    for step in 1..steps {
        for seed in 0..6 {
            let context = format!("step {step}, seed {seed}");
            let disk = SimDisk::new(seed * 1_000 + step);
            disk.fail_with_disk_full_at(step);
            let mut tracker = WriteTracker::default();
            let Ok(store) = open(&disk, small_options(), Mode::Inline) else {
                continue;
            };
            for _ in 0..2 {
                run_ops(&store, &workload(), &mut tracker).await;
                if let Some(error) = tracker.error.take() {
                    assert!(matches!(error, Error::Full), "{context}: {error}");
                    if (step + seed) % 3 == 0 {
                        break;
                    }
                    // A small write takes the place of the large one that did not fit.
                    run_ops(&store, &[crate::common::Op::Put(0, 1)], &mut tracker).await;
                    if (step + seed) % 3 == 1 {
                        break;
                    }
                }
            }
            drop(store);
            disk.restart();
            let store = open(&disk, small_options(), Mode::Inline)
                .unwrap_or_else(|error| panic!("{context}: {error}"));
            check_recovered(&store, &mut tracker, &context).await;
        }
    }
}
