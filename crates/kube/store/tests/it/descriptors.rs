//! Too many open files: the store stays open, loses nothing, and catches up by itself.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::common::asking::{Ask, AskingDisk, Change};
use crate::common::{Outcome, check, open, run, small, workload};
use clock::disk::SimDisk;
use source::Error;
use store::{Mode, Options};

/// Gives so many descriptors, then none: `ENFILE` and `EMFILE` in turn.
#[derive(Debug)]
struct Scarce {
    given: AtomicU64,
    asked: AtomicU64,
}

impl Ask for Scarce {
    fn ask(&self, _: Change, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn descriptor(&self) -> io::Result<()> {
        let asked = self.asked.fetch_add(1, Ordering::SeqCst);
        if asked < self.given.load(Ordering::SeqCst) {
            return Ok(());
        }
        Err(io::Error::from_raw_os_error(23 + i32::from(asked % 2 == 1)))
    }
}

/// Lets descriptors run out at each step of the workload that takes one, and come back after it.
async fn run_out_at_any_step(options: Options, mode: Mode, capacity: Option<u64>) {
    for step in 0.. {
        let context = format!("descriptor {step}, {mode:?}");
        let disk = SimDisk::new(step);
        disk.set_capacity(capacity);
        let (given, asked) = (AtomicU64::new(u64::MAX), AtomicU64::new(0));
        let asking = AskingDisk::new(&disk, Scarce { given, asked });
        let store = open(&asking, options.clone(), mode).unwrap();
        let Scarce { given, asked } = &*asking.asked;
        asked.store(0, Ordering::SeqCst);
        given.store(step, Ordering::SeqCst);
        let mut outcome = Outcome::default();
        for op in [workload(), workload()].concat() {
            run(&store, &[op], &mut outcome).await;
            if let Some(error) = outcome.error.take() {
                assert!(
                    capacity.is_some() && matches!(error, Error::Full),
                    "{context}: {error}"
                );
            }
        }
        if asked.load(Ordering::SeqCst) <= step {
            assert!(step >= 3, "{context}: a segment, a listing, a snapshot");
            return;
        }
        let crashed = open(&disk.after_crash(step), options.clone(), Mode::Inline).unwrap();
        check(&crashed, &mut outcome, &context).await;

        given.store(u64::MAX, Ordering::SeqCst);
        let snapshots = store.stats().snapshots;
        while store.stats().snapshots == snapshots {
            run(&store, &workload(), &mut outcome).await;
            assert!(outcome.error.is_none(), "{context}: {:?}", outcome.error);
            assert!(outcome.revision.0 < 100_000, "{context}: no snapshot any more");
        }
        drop(store);
        disk.restart();
        let store = open(&disk, options.clone(), Mode::Inline).unwrap();
        check(&store, &mut outcome, &context).await;
    }
}

#[tokio::test]
async fn no_write_is_refused_for_lack_of_descriptors() {
    for mode in [Mode::Inline, Mode::Thread] {
        run_out_at_any_step(small(), mode, None).await;
    }
}

#[tokio::test]
async fn room_is_made_on_a_full_disk_once_descriptors_are_back() {
    let options = Options {
        segment_bytes: 1 << 20,
        snapshot_bytes: 1 << 20,
        ..small()
    };
    run_out_at_any_step(options, Mode::Inline, Some(30_000)).await;
}
