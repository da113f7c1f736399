//! Encryption at rest: leaks, key rotation and wrong keys.
//!
//! A provider list such as `"next=2 key=1 identity"` has keys as `NAME=SECRET`. The first provider is used for writing.

use crate::common::{
    Op, WriteTracker, check_recovered, encrypted_options, list_objects, open, run_ops, workload,
};
use clock::disk::{Disk as _, SimDisk};
use store::{Mode, OpenError, Options, Store};

/// Part of every object of the workload.
const PLAINTEXT_MARKER: &str = "xxxxxxxxxxxx";

fn files(disk: &SimDisk) -> Vec<Vec<u8>> {
    let names = disk.list().unwrap();
    names.iter().map(|name| disk.read(name).unwrap()).collect()
}

fn contains_text(disk: &SimDisk, text: &str) -> bool {
    memchr::memmem::find(&files(disk).concat(), text.as_bytes()).is_some()
}

/// Returns stores with a snapshot and a log, with a single write, and with only a deleted object.
async fn sample_stores(providers: &str) -> Vec<(SimDisk, WriteTracker)> {
    let mut stores = Vec::new();
    for ops in [
        workload(),
        vec![Op::Put(0, 50)],
        vec![Op::Put(0, 50), Op::Delete(0)],
    ] {
        let (disk, mut tracker) = (SimDisk::new(1), WriteTracker::default());
        run_ops(
            &open(&disk, encrypted_options(providers), Mode::Inline).unwrap(),
            &ops,
            &mut tracker,
        )
        .await;
        stores.push((disk, tracker));
    }
    stores
}

#[tokio::test]
async fn files_and_backups_hold_no_plain_text() {
    for (disk, tracker) in sample_stores("key=1").await {
        assert!(!contains_text(&disk, PLAINTEXT_MARKER));
        let (closed_backup, live_backup) = (SimDisk::new(2), SimDisk::new(3));
        let options = encrypted_options("key=1");
        Store::backup_closed(&disk, &closed_backup, &options.encryption).unwrap();
        open(&disk, options, Mode::Inline)
            .unwrap()
            .backup(&live_backup)
            .unwrap();
        for copy in [closed_backup, live_backup] {
            assert!(!contains_text(&copy, PLAINTEXT_MARKER));
            let restore = Options {
                new_incarnation: true,
                ..encrypted_options("next=2 key=1")
            };
            drop(open(&copy, restore, Mode::Inline).unwrap());
            let store = open(&copy, encrypted_options("next=2"), Mode::Inline).unwrap();
            assert_eq!(list_objects(&store).await, tracker.expected);
        }
    }
}

#[tokio::test]
async fn reports_wrong_keys_without_changing_files() {
    for (written_with, configured, message) in [
        ("key=1", "identity", "is encrypted with the key \"key\""),
        ("key=1", "other=1 identity", "is encrypted with the key \"key\""),
        ("key=1", "key=2", "cannot be decrypted with the key \"key\""),
        ("identity", "key=1", "is not encrypted yet"),
    ] {
        for (disk, mut tracker) in sample_stores(written_with).await {
            let before = files(&disk);
            let error = open(&disk, encrypted_options(configured), Mode::Inline).unwrap_err();
            assert!(
                matches!(error, OpenError::Key(_)) && error.to_string().contains(message),
                "{error}"
            );
            assert_eq!(files(&disk), before);
            check_recovered(
                &open(&disk, encrypted_options(written_with), Mode::Inline).unwrap(),
                &mut tracker,
                configured,
            )
            .await;
        }
    }
}

#[tokio::test]
async fn key_rotation_leaves_no_old_data_under_any_fault() {
    let faults: [fn(&SimDisk, u64); 3] = [
        SimDisk::crash_at,
        SimDisk::fail_sync_at,
        SimDisk::fail_with_disk_full_at,
    ];
    for (old, new, old_marker) in [
        ("identity", "new-key=2", PLAINTEXT_MARKER),
        ("old-key=1", "new-key=2", "old-key"),
        ("old-key=1", "identity", "old-key"),
    ] {
        let both_providers = encrypted_options(&format!("{new} {old}"));
        for (disk, mut tracker) in sample_stores(old).await {
            assert!(contains_text(&disk, old_marker));
            let reference = disk.after_crash(0);
            let first = reference.steps();
            drop(open(&reference, both_providers.clone(), Mode::Inline).unwrap());
            for step in first + 1..=reference.steps() + 1 {
                for (seed, fault) in (0..12).zip(faults.iter().cycle()) {
                    let context = format!("{old} to {new}, step {step}, seed {seed}");
                    let mut copy = disk.after_crash(0);
                    fault(&copy, step);
                    if open(&copy, both_providers.clone(), Mode::Inline).is_err() {
                        copy = copy.after_crash(seed);
                        open(&copy, both_providers.clone(), Mode::Inline).expect(&context);
                    }
                    let copy = copy.after_crash(seed);
                    assert!(!contains_text(&copy, old_marker), "{context}");
                    let store = open(&copy, encrypted_options(new), Mode::Inline).expect(&context);
                    check_recovered(&store, &mut tracker, &context).await;
                }
            }
        }
    }
}
