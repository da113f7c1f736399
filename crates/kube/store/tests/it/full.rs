//! Full disks: deletes succeed, space is reclaimed automatically, and crashes lose nothing.

use std::sync::Arc;

use crate::common::{
    Op, WriteTracker, check_recovered, delete, list_objects, object_name, open, put, run_ops,
};
use clock::disk::SimDisk;
use storage_api::{Error, ObjectSource};
use store::{Mode, OpenError, Options, Store};

/// Fits a little over ten [`LARGE_OBJECT_BYTES`] objects.
const DISK_CAPACITY: u64 = 60_000;
const LARGE_OBJECT_BYTES: usize = 2_500;

/// Limits so high that the log's length never triggers a snapshot.
fn options() -> Options {
    Options {
        segment_bytes: 1 << 20,
        snapshot_bytes: 1 << 20,
        reserve_bytes: 2_000,
        ..Options::default()
    }
}

fn reopen(disk: &SimDisk, store: Arc<Store>) -> Arc<Store> {
    drop(store);
    disk.restart();
    open(disk, options(), Mode::Inline).unwrap()
}

/// Creates objects until the disk is full, and returns their number.
async fn fill_disk(store: &Store, tracker: &mut WriteTracker) -> usize {
    for index in 0.. {
        run_ops(store, &[Op::Put(index, LARGE_OBJECT_BYTES)], tracker).await;
        if let Some(error) = tracker.error.take() {
            assert!(matches!(error, Error::Full), "{error}");
            return index;
        }
    }
    unreachable!("the disk is finite")
}

#[tokio::test]
async fn deleting_objects_frees_space() {
    // The bits select restarts before the deletes (1), after the deletes (2) and after the puts (4).
    for restart_mask in 0..8 {
        for delete_stride in [1, 2, 4] {
            let context = format!("restarts {restart_mask:03b}, 1/{delete_stride} removed");
            let disk = SimDisk::new(restart_mask);
            disk.set_capacity(Some(DISK_CAPACITY));
            let mut store = open(&disk, options(), Mode::Inline).unwrap();
            let mut tracker = WriteTracker::default();
            let count = fill_disk(&store, &mut tracker).await;
            assert!(count >= 10, "{count}");
            assert!(store.stats().read_only && store.closed().is_none(), "{context}");
            for round in 0..5 {
                if restart_mask & 1 != 0 {
                    store = reopen(&disk, store);
                }
                let deletes: Vec<_> = (0..count).step_by(delete_stride).map(Op::Delete).collect();
                run_ops(&store, &deletes, &mut tracker).await;
                assert!(
                    tracker.error.is_none(),
                    "{context}, round {round}: a delete failed"
                );
                if restart_mask & 2 != 0 {
                    store = reopen(&disk, store);
                }
                let puts: Vec<_> = (0..count)
                    .step_by(delete_stride)
                    .map(|index| Op::Put(index, LARGE_OBJECT_BYTES))
                    .collect();
                run_ops(&store, &puts, &mut tracker).await;
                assert!(
                    tracker.error.is_none(),
                    "{context}, round {round}: {:?}",
                    tracker.error
                );
                assert!(!store.stats().read_only, "{context}, round {round}");
                if restart_mask & 4 != 0 {
                    store = reopen(&disk, store);
                }
            }
            assert!(disk.used_bytes() <= DISK_CAPACITY);
            assert_eq!(list_objects(&store).await, tracker.expected, "{context}");
            store = reopen(&disk, store);
            check_recovered(&store, &mut tracker, &context).await;
        }
    }
}

#[tokio::test]
async fn overwriting_never_fills_the_disk() {
    let disk = SimDisk::new(1);
    disk.set_capacity(Some(DISK_CAPACITY));
    let store = open(&disk, options(), Mode::Inline).unwrap();
    for round in 0..300 {
        store
            .write(put(&object_name(round % 5), &"x".repeat(LARGE_OBJECT_BYTES)))
            .await
            .unwrap();
    }
    assert!(store.stats().snapshots < 60, "compaction is infrequent");
}

#[tokio::test]
async fn deletes_and_small_updates_succeed_on_a_full_disk() {
    let disk = SimDisk::new(1);
    disk.set_capacity(Some(DISK_CAPACITY));
    let store = open(&disk, options(), Mode::Inline).unwrap();
    for index in 0..10 {
        store.write(put(&format!("small-{index}"), "x")).await.unwrap();
    }
    let mut tracker = WriteTracker {
        revision: store.revision(),
        ..WriteTracker::default()
    };
    fill_disk(&store, &mut tracker).await;
    // Another user of the disk takes the remaining space.
    disk.set_capacity(Some(disk.used_bytes()));
    while store.write(put("another", "x")).await.is_ok() {
        store.write(delete("another")).await.unwrap();
    }
    for round in 0..50 {
        let update = put(&format!("small-{}", round % 10), "y");
        let created = store.write(put("another", "x")).await;
        assert!(created.is_ok() || matches!(created, Err(Error::Full)));
        if let Err(error) = store.write(update).await {
            assert!(
                round >= 3 && matches!(error, Error::Full),
                "round {round}: {error}"
            );
            break;
        }
    }
    for index in 0..10 {
        store.write(delete(&format!("small-{index}"))).await.unwrap();
    }
}

#[tokio::test]
async fn a_small_reserve_suffices_to_delete_everything() {
    for reserve_bytes in [0, 50, 100, 400, 2_000] {
        let options = || Options {
            reserve_bytes,
            ..options()
        };
        let disk = SimDisk::new(reserve_bytes);
        disk.set_capacity(Some(DISK_CAPACITY));
        let store = open(&disk, options(), Mode::Inline).unwrap();
        let mut count = 0;
        while store.write(put(&object_name(count), "content")).await.is_ok() {
            count += 1;
        }
        for index in 0..count {
            let removed = store.write(delete(&object_name(index))).await;
            assert!(
                removed.is_ok() || reserve_bytes < 400,
                "{reserve_bytes}: {index} of {count}"
            );
        }
        if reserve_bytes >= 400 {
            store.write(put("large", &"x".repeat(20_000))).await.unwrap();
        }
    }
}

/// Fills the disk, deletes and writes again, twice.
async fn fill_and_remove(store: &Store, tracker: &mut WriteTracker) {
    for _ in 0..2 {
        for index in 0..25 {
            run_ops(store, &[Op::Put(index, LARGE_OBJECT_BYTES)], tracker).await;
            match tracker.error.take() {
                None => {}
                Some(Error::Full) => {
                    break;
                }
                error => {
                    tracker.error = error;
                    return;
                }
            }
        }
        let ops: Vec<_> = (0..20)
            .filter(|index| index % 3 != 0)
            .map(Op::Delete)
            .chain((0..8).map(|index| Op::Put(index, LARGE_OBJECT_BYTES / 2)))
            .collect();
        run_ops(store, &ops, tracker).await;
        if tracker.error.is_some() {
            return;
        }
    }
}

#[tokio::test]
async fn a_crash_on_a_full_disk_loses_neither_data_nor_space() {
    let steps = {
        let disk = SimDisk::new(0);
        disk.set_capacity(Some(DISK_CAPACITY));
        let store = open(&disk, options(), Mode::Inline).unwrap();
        let mut tracker = WriteTracker::default();
        fill_and_remove(&store, &mut tracker).await;
        assert!(tracker.error.is_none(), "{:?}", tracker.error);
        let stats = store.stats();
        assert!(
            stats.snapshots >= 2 && stats.writes_rejected_disk_full >= 2,
            "{stats:?}"
        );
        disk.steps()
    };
    for step in 1..=steps {
        for seed in 0..4 {
            let context = format!("step {step}, seed {seed}");
            let disk = SimDisk::new(seed * 1_000_003 + step);
            disk.set_capacity(Some(DISK_CAPACITY));
            disk.crash_at(step);
            let mut tracker = WriteTracker::default();
            if let Ok(store) = open(&disk, options(), Mode::Inline) {
                fill_and_remove(&store, &mut tracker).await;
            }
            // Crashes repeatedly while opening, one step later each time.
            let store = open_with_crashes(&disk, if seed % 2 == 0 { 1 } else { 60 }, &context);
            check_recovered(&store, &mut tracker, &context).await;
            let deletes: Vec<_> = (0..25).map(Op::Delete).collect();
            run_ops(&store, &deletes, &mut tracker).await;
            assert!(tracker.error.is_none(), "{context}: {:?}", tracker.error);
            let puts: Vec<_> = (0..8).map(|index| Op::Put(index, LARGE_OBJECT_BYTES)).collect();
            run_ops(&store, &puts, &mut tracker).await;
            assert!(tracker.error.is_none(), "{context}: {:?}", tracker.error);
            let store = reopen(&disk, store);
            check_recovered(&store, &mut tracker, &context).await;
        }
    }
}

fn open_with_crashes(disk: &SimDisk, first: u64, context: &str) -> Arc<Store> {
    for step_offset in first.. {
        disk.restart();
        disk.crash_at(disk.steps() + step_offset);
        match open(disk, options(), Mode::Inline) {
            Ok(store) if !disk.is_crashed() => {
                disk.crash_at(u64::MAX);
                return store;
            }
            Ok(_) => {}
            Err(OpenError::Disk { .. }) if disk.is_crashed() => {}
            Err(error) => panic!("{context}: {error}"),
        }
    }
    unreachable!("opening takes finitely many steps")
}

#[tokio::test]
async fn compacts_a_long_log_on_open() {
    for mode in [Mode::Inline, Mode::Thread] {
        let disk = SimDisk::new(1);
        let store = open(&disk, options(), mode).unwrap();
        for _ in 0..600 {
            store.write(put("x", &"x".repeat(2_000))).await.unwrap();
        }
        store.write(put("x", "end")).await.unwrap();
        let before = list_objects(&store).await;
        store.close().await;
        drop(store);
        let options = Options {
            snapshot_bytes: 2 << 20,
            ..options()
        };
        let reopened = open(&disk, options.clone(), mode).unwrap();
        for _ in 0..600 {
            reopened.write(put("y", &"x".repeat(2_000))).await.unwrap();
        }
        reopened.write(delete("y")).await.unwrap();
        reopened.close().await;
        let store = open(&disk, options, mode).unwrap();
        store.close().await;
        assert!(disk.used_bytes() < 100_000, "{}", disk.used_bytes());
        let store = open(&disk, self::options(), mode).unwrap();
        assert_eq!(list_objects(&store).await, before);
    }
}
