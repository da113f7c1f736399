//! Encryption at rest: what the files give away, changes of keys, and keys that do not fit.

use crate::common::{Op, Outcome, check, content, encrypted, open, run, workload};
use clock::disk::{Disk as _, SimDisk};
use store::{Mode, OpenError, Options, Store};

/// Part of every object of the workload.
const PLAIN: &str = "xxxxxxxxxxxx";

fn files(disk: &SimDisk) -> Vec<Vec<u8>> {
    let names = disk.list().unwrap();
    names.iter().map(|name| disk.read(name).unwrap()).collect()
}

fn shows(disk: &SimDisk, text: &str) -> bool {
    memchr::memmem::find(&files(disk).concat(), text.as_bytes()).is_some()
}

/// Stores with snapshot and log, with a log of one write, and with nothing but what was deleted.
async fn stores(providers: &str) -> Vec<(SimDisk, Outcome)> {
    let mut stores = Vec::new();
    for ops in [
        workload(),
        vec![Op::Put(0, 50)],
        vec![Op::Put(0, 50), Op::Delete(0)],
    ] {
        let (disk, mut outcome) = (SimDisk::new(1), Outcome::default());
        run(
            &open(&disk, encrypted(providers), Mode::Inline).unwrap(),
            &ops,
            &mut outcome,
        )
        .await;
        stores.push((disk, outcome));
    }
    stores
}

#[tokio::test]
async fn neither_files_nor_backups_show_objects_and_backups_open_with_the_key() {
    for (disk, outcome) in stores("key=1").await {
        assert!(!shows(&disk, PLAIN));
        let (at_rest, running) = (SimDisk::new(2), SimDisk::new(3));
        let options = encrypted("key=1");
        Store::backup_closed(&disk, &at_rest, &options.encryption).unwrap();
        open(&disk, options, Mode::Inline)
            .unwrap()
            .backup(&running)
            .unwrap();
        for copy in [at_rest, running] {
            assert!(!shows(&copy, PLAIN));
            let restore = Options {
                new_incarnation: true,
                ..encrypted("next=2 key=1")
            };
            drop(open(&copy, restore, Mode::Inline).unwrap());
            let store = open(&copy, encrypted("next=2"), Mode::Inline).unwrap();
            assert_eq!(content(&store).await, outcome.expected);
        }
    }
}

#[tokio::test]
async fn keys_that_do_not_fit_are_named_and_no_byte_is_changed() {
    for (written, given, told) in [
        ("key=1", "identity", "is encrypted with the key \"key\""),
        ("key=1", "other=1 identity", "is encrypted with the key \"key\""),
        ("key=1", "key=2", "cannot be decrypted with the key \"key\""),
        ("identity", "key=1", "is not encrypted yet"),
    ] {
        for (disk, mut outcome) in stores(written).await {
            let before = files(&disk);
            let error = open(&disk, encrypted(given), Mode::Inline).unwrap_err();
            assert!(
                matches!(error, OpenError::Key(_)) && error.to_string().contains(told),
                "{error}"
            );
            assert_eq!(files(&disk), before);
            check(
                &open(&disk, encrypted(written), Mode::Inline).unwrap(),
                &mut outcome,
                given,
            )
            .await;
        }
    }
}

#[tokio::test]
async fn a_change_of_keys_leaves_nothing_old_behind_whatever_fails_at_whichever_step() {
    let faults: [fn(&SimDisk, u64); 3] = [SimDisk::crash_at, SimDisk::fail_sync_at, SimDisk::fill_at];
    for (old, new, trace) in [
        ("identity", "new-key=2", PLAIN),
        ("old-key=1", "new-key=2", "old-key"),
        ("old-key=1", "identity", "old-key"),
    ] {
        let both = encrypted(&format!("{new} {old}"));
        for (disk, mut outcome) in stores(old).await {
            assert!(shows(&disk, trace));
            let unharmed = disk.after_crash(0);
            let first = unharmed.steps();
            drop(open(&unharmed, both.clone(), Mode::Inline).unwrap());
            for step in first + 1..=unharmed.steps() + 1 {
                for (seed, fault) in (0..12).zip(faults.iter().cycle()) {
                    let context = format!("{old} to {new}, step {step}, seed {seed}");
                    let mut copy = disk.after_crash(0);
                    fault(&copy, step);
                    if open(&copy, both.clone(), Mode::Inline).is_err() {
                        copy = copy.after_crash(seed);
                        open(&copy, both.clone(), Mode::Inline).expect(&context);
                    }
                    let copy = copy.after_crash(seed);
                    assert!(!shows(&copy, trace), "{context}");
                    let store = open(&copy, encrypted(new), Mode::Inline).expect(&context);
                    check(&store, &mut outcome, &context).await;
                }
            }
        }
    }
}
