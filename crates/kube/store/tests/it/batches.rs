//! Batched writes under crashes and failing syncs at every step, with free space and on a full disk.
//!
//! A step is one operation on the simulated disk.

use crate::common::hooks::{HookedDisk, SyncGate};
use crate::common::{Op, WriteTracker, check_recovered, open, run_batches};
use clock::disk::SimDisk;
use storage_api::Error;
use store::{Mode, Options, Stats};

#[derive(Debug, Clone, Copy)]
enum Fault {
    Crash,
    FailedSync,
}

struct Case {
    options: Options,
    capacity: Option<u64>,
    batches: Vec<Vec<Op>>,
}

impl Case {
    /// Returns the number of disk steps and the store's statistics.
    async fn run_without_faults(&self) -> (u64, Stats) {
        let disk = SimDisk::new(0);
        let mut tracker = WriteTracker::default();
        let stats = self.write(&disk, &mut tracker).await.unwrap();
        assert!(tracker.pending.is_empty(), "{:?}", tracker.error);
        (disk.steps(), stats)
    }

    async fn write(&self, disk: &SimDisk, tracker: &mut WriteTracker) -> Option<Stats> {
        disk.set_capacity(self.capacity);
        let hooked = HookedDisk::new(disk, SyncGate::default());
        let store = open(&hooked, self.options.clone(), Mode::Thread).ok()?;
        run_batches(&store, &hooked.hook, &self.batches, tracker).await;
        // A running snapshot is counted only once it finishes.
        store.close().await;
        Some(store.stats())
    }

    /// Injects a fault at a step, verifies the store, writes more and verifies again.
    async fn inject_fault_at(&self, step: u64, seed: u64, fault: Fault) {
        let context = format!("step {step}, seed {seed}, {fault:?}");
        let disk = SimDisk::new(seed);
        match fault {
            Fault::Crash => disk.crash_at(step),
            Fault::FailedSync => disk.fail_sync_at(step),
        }
        let mut tracker = WriteTracker::default();
        self.write(&disk, &mut tracker).await;
        if !tracker.pending.is_empty() {
            assert!(matches!(tracker.error, Some(Error::Closed(_))), "{context}");
        }
        match fault {
            Fault::Crash => disk.restart(),
            Fault::FailedSync => {
                disk.kill();
                disk.fail_sync_at(u64::MAX);
            }
        }
        self.verify(&disk, &mut tracker, &context).await;
        // Data that was visible after recovery must survive a later power loss.
        disk.restart();
        self.verify(&disk, &mut tracker, &context).await;
        let stats = self.write(&disk, &mut tracker).await;
        assert!(stats.is_some_and(|stats| stats.writes > 0), "{context}");
        assert!(tracker.pending.is_empty(), "{context}: {:?}", tracker.error);
        disk.restart();
        self.verify(&disk, &mut tracker, &context).await;
    }

    async fn verify(&self, disk: &SimDisk, tracker: &mut WriteTracker, context: &str) {
        let store = open(disk, self.options.clone(), Mode::Inline)
            .unwrap_or_else(|error| panic!("{context}: {error}"));
        check_recovered(&store, tracker, context).await;
    }

    async fn inject_fault_at_every_step(&self, steps: u64, seeds: u64) {
        for step in 1..=steps {
            for seed in 0..seeds {
                self.inject_fault_at(step, seed * 1_000_003 + step, Fault::Crash)
                    .await;
            }
        }
        for step in 1..=steps {
            self.inject_fault_at(step, step, Fault::FailedSync).await;
        }
    }
}

/// Returns batches of creates, updates and deletes, some on the same object.
fn mixed_batches() -> Vec<Vec<Op>> {
    let length = |round: usize| 20 + (round * 37) % 130;
    let batch = |round: usize| {
        let [a, b, c, d] = [0, 2, 3, 5].map(|offset| 1 + (round * 3 + offset) % 7);
        vec![
            Op::Put(0, length(round)),
            Op::Put(a, length(round + 1)),
            Op::Delete(b),
            Op::Put(c, length(round + 2)),
            Op::Delete(a),
            Op::Put(b, length(round + 3)),
            Op::Put(c, length(round + 4)),
            Op::Delete(d),
        ]
    };
    (0..14).map(batch).collect()
}

/// Only the writer touches the disk, so each seed is deterministic.
#[tokio::test]
async fn a_fault_at_any_step_of_batches_loses_nothing_acknowledged() {
    let case = Case {
        options: Options {
            segment_bytes: 4_000,
            snapshot_bytes: u64::MAX,
            reserve_bytes: 600,
            ..Options::default()
        },
        capacity: None,
        batches: mixed_batches(),
    };
    let (steps, stats) = case.run_without_faults().await;
    assert_eq!(
        stats.batches,
        2 * case.batches.len() as u64,
        "each group commits as two batches: its first write, then the rest"
    );
    assert_eq!(case.run_without_faults().await, (steps, stats));
    case.inject_fault_at_every_step(steps, 6).await;
}

/// Not deterministic: the background snapshot and the writer use the disk concurrently.
#[tokio::test]
async fn a_fault_during_a_background_snapshot_loses_nothing_acknowledged() {
    let case = Case {
        options: Options {
            segment_bytes: 3_000,
            snapshot_bytes: 5_000,
            reserve_bytes: 600,
            ..Options::default()
        },
        capacity: None,
        batches: mixed_batches(),
    };
    let (steps, stats) = case.run_without_faults().await;
    // The number depends on the machine's speed.
    assert!(stats.snapshots >= 1, "{stats:?}");
    case.inject_fault_at_every_step(steps, 6).await;
}

/// A batch that does not fit commits its deletes separately, and later writes are committed one by one.
#[tokio::test]
async fn a_fault_at_any_step_of_batches_on_a_full_disk_loses_nothing_acknowledged() {
    const LARGE_OBJECT_BYTES: usize = 2_500;
    let batch = |round: usize| {
        let [a, b, c, d] = [0, 1, 2, 9].map(|offset| 1 + (round * 3 + offset) % 14);
        vec![
            Op::Put(0, 1 + round),
            Op::Put(a, LARGE_OBJECT_BYTES + round),
            Op::Delete(b),
            Op::Put(b, LARGE_OBJECT_BYTES / 2),
            Op::Put(0, 100 + round),
            Op::Put(c, LARGE_OBJECT_BYTES),
            Op::Delete(d),
        ]
    };
    let case = Case {
        options: Options {
            segment_bytes: 1 << 20,
            snapshot_bytes: 1 << 20,
            reserve_bytes: 2_000,
            ..Options::default()
        },
        capacity: Some(34_000),
        batches: (0..14).map(batch).collect(),
    };
    let (steps, stats) = case.run_without_faults().await;
    assert!(
        stats.writes_rejected_disk_full > 20 && stats.snapshots >= 2,
        "{stats:?}"
    );
    let batches_without_splitting = 2 * case.batches.len() as u64;
    assert!(
        stats.batches > batches_without_splitting + 10,
        "{stats:?}: many writes should be committed individually"
    );
    assert_eq!(case.run_without_faults().await, (steps, stats));
    case.inject_fault_at_every_step(steps, 3).await;
}
