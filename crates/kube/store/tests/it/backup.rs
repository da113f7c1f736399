//! Backup and restore: under any fault a backup is complete or rejected.
//!
//! A step is one operation on the simulated disk. Restoring starts a new incarnation of the store, with a new ID and a
//! much later revision.

use std::sync::Arc;

use crate::common::{ObjectsByName, list_objects, open, put, small_options};
use clock::disk::{Disk, SimDisk};
use storage_api::{Error, ObjectSource, Resource, Revision, WatchRequest};
use store::{Mode, OpenError, Options, Store};

fn restore_options() -> Options {
    Options {
        new_incarnation: true,
        ..small_options()
    }
}

#[tokio::test]
async fn a_backup_is_consistent_and_opens_as_a_new_incarnation() {
    let disk = SimDisk::new(1);
    let store = open(&disk, small_options(), Mode::Thread).unwrap();
    for index in 0..100 {
        store.write(put(&format!("x{}", index % 30), "1")).await.unwrap();
    }
    let copy = SimDisk::new(2);
    let info = store.backup(&copy).unwrap();
    let revision = info.revision;
    assert_eq!(info.objects, 30);
    assert_eq!(revision, store.revision());
    let before = list_objects(&store).await;
    store.write(put("later", "1")).await.unwrap();
    let restored = open(&copy, restore_options(), Mode::Inline).unwrap();
    assert_eq!(list_objects(&restored).await, before);
    let first = restored.revision();
    assert!(first >= Revision(revision.0 + (1 << 32)));
    assert_ne!(restored.incarnation(), store.incarnation());
    let resource = Resource::new("", "pods");
    let request = WatchRequest {
        resource: &resource,
        namespace: None,
        after: revision,
    };
    let error = restored
        .watch(&request)
        .await
        .err()
        .expect("revisions from before the restore have expired");
    assert!(matches!(error, Error::Expired { .. }), "{error}");
    let object = restored.write(put("x1", "2")).await.unwrap();
    assert_eq!(object.revision.0, first.0 + 1);
    let (after, incarnation) = (list_objects(&restored).await, restored.incarnation());
    drop(restored);
    copy.restart();
    let reopened_store = open(&copy, small_options(), Mode::Inline).unwrap();
    assert_eq!(list_objects(&reopened_store).await, after);
    assert_eq!(reopened_store.incarnation(), incarnation);
}

#[tokio::test]
async fn starting_a_new_incarnation_is_atomic() {
    for step in 1.. {
        let disk = SimDisk::new(step);
        let store = open(&disk, small_options(), Mode::Inline).unwrap();
        for index in 0..60 {
            store.write(put(&format!("x{}", index % 9), "1")).await.unwrap();
        }
        let (before, old_revision) = (list_objects(&store).await, store.revision());
        drop(store);
        disk.crash_at(disk.steps() + step);
        let restore_completed = open(&disk, restore_options(), Mode::Inline).is_ok() && !disk.is_crashed();
        disk.restart();
        let store = open(&disk, small_options(), Mode::Inline).unwrap();
        assert_eq!(list_objects(&store).await, before, "step {step}");
        let is_new_incarnation = store.revision() >= Revision(old_revision.0 + (1 << 32));
        assert!(
            is_new_incarnation || store.revision() == old_revision,
            "step {step}: {}",
            store.revision()
        );
        if restore_completed {
            assert!(is_new_incarnation);
            return;
        }
    }
}

#[tokio::test]
async fn restoring_twice_never_reuses_a_revision() {
    let (mut store, _) = filled_store(&SimDisk::new(1)).await;
    for _generation in 0..2 {
        let copies = [2, 3].map(SimDisk::new);
        for copy in &copies {
            store.backup(copy).unwrap();
        }
        let first = open(&copies[0], restore_options(), Mode::Inline).unwrap();
        let first_revision = first.write(put("first", "1")).await.unwrap().revision;
        store = open(&copies[1], restore_options(), Mode::Inline).unwrap();
        for _ in 0..3 {
            store.write(put("second", "1")).await.unwrap();
        }
        let request = WatchRequest {
            resource: &Resource::new("", "pods"),
            namespace: None,
            after: first_revision,
        };
        assert!(
            store.watch(&request).await.is_err(),
            "a watch from the other restore's revision must fail, or it would miss that \"first\" does not exist"
        );
    }
}

async fn filled_store(disk: &SimDisk) -> (Arc<Store>, ObjectsByName) {
    let store = open(disk, small_options(), Mode::Inline).unwrap();
    for index in 0..30 {
        store.write(put(&format!("x{}", index % 9), "1")).await.unwrap();
    }
    let before = list_objects(&store).await;
    (store, before)
}

/// Returns a backup's content, or `None` if it is rejected as missing.
async fn restored_objects(copy: &SimDisk, context: &str) -> Option<ObjectsByName> {
    match open(copy, restore_options(), Mode::Inline) {
        Ok(store) => Some(list_objects(&store).await),
        Err(OpenError::Missing) => None,
        Err(error) => panic!("{context}: {error}"),
    }
}

/// Checks that a failed backup left the source store running and its files unchanged.
async fn check_intact(store: &Store, disk: &SimDisk, before: &ObjectsByName, context: &str) {
    assert_eq!(store.closed(), None, "{context}");
    assert_eq!(list_objects(store).await, *before, "{context}");
    let reopened = open(&disk.after_crash(1), small_options(), Mode::Inline).unwrap();
    assert_eq!(list_objects(&reopened).await, *before, "{context}");
}

#[tokio::test]
async fn a_backup_is_atomic_under_crashes() {
    let disk = SimDisk::new(1);
    let (store, mut before) = filled_store(&disk).await;
    let (mut complete, mut missing) = (0, 0);
    for step in 1.. {
        for seed in 0..20 {
            let context = format!("step {step}, seed {seed}");
            let copy = SimDisk::new(seed * 1_000_003 + step);
            copy.crash_at(step);
            let steps = disk.steps();
            let result = store.backup(&copy);
            assert_eq!(
                disk.steps(),
                steps,
                "{context}: the backup must not modify the store's disk"
            );
            if !copy.is_crashed() {
                assert_eq!(result.unwrap().revision, store.revision());
                assert!(
                    step > 5 && complete > 0 && missing > 0,
                    "{step} {complete} {missing}"
                );
                return;
            }
            assert!(
                matches!(result, Err(OpenError::Disk { .. })),
                "{context}: {result:?}"
            );
            check_intact(&store, &disk, &before, &context).await;
            copy.restart();
            match restored_objects(&copy, &context).await {
                Some(objects) => {
                    assert_eq!(objects, before, "{context}");
                    complete += 1;
                }
                None => missing += 1,
            }
        }
        store.write(put(&format!("x{step}"), "later")).await.unwrap();
        before = list_objects(&store).await;
    }
}

#[tokio::test]
async fn a_failed_backup_can_be_retried_in_place() {
    let disk = SimDisk::new(1);
    let (store, before) = filled_store(&disk).await;
    let steps = {
        let copy = SimDisk::new(1);
        store.backup(&copy).unwrap();
        copy.steps()
    };
    for step in 1..=steps {
        for is_full in [false, true] {
            let context = format!("step {step}, full: {is_full}");
            let copy = SimDisk::new(step);
            if is_full {
                copy.set_capacity(Some(step * 100));
            } else {
                copy.fail_sync_at(step);
            }
            let result = store.backup(&copy);
            assert!(
                matches!(result, Err(OpenError::Disk { .. })),
                "{context}: {result:?}"
            );
            check_intact(&store, &disk, &before, &context).await;
            copy.set_capacity(None);
            assert_eq!(
                store.backup(&copy).unwrap().revision,
                store.revision(),
                "{context}"
            );
            copy.restart();
            assert_eq!(
                restored_objects(&copy, &context).await,
                Some(before.clone()),
                "{context}"
            );
        }
    }
}

#[tokio::test]
async fn rejects_an_unfinished_backup_without_changing_it() {
    let copy = SimDisk::new(1);
    copy.insert_durable("snapshot.tmp", b"partial snapshot");
    let error = open(&copy, restore_options(), Mode::Inline).unwrap_err();
    let expected = "the directory has no object store to restore: if it should contain a backup, that \
                    backup is incomplete; create it again";
    assert_eq!(error.to_string(), expected);
    assert_eq!(copy.list().unwrap(), ["snapshot.tmp"]);
    let empty = open(&SimDisk::new(1), restore_options(), Mode::Inline);
    assert!(matches!(empty, Err(OpenError::Missing)));
}
