use std::sync::Arc;

use clock::disk::SimDisk;
use storage_api::conformance::draft;
use storage_api::{Change, Expect, Key, Resource, Revision};

use super::*;
use crate::encryption::Encryption;
use crate::options::Mode;
use crate::state::{MemoryLimits, State};
use crate::writer::SharedState;

fn key(name: &str) -> Key {
    Key::new(&Resource::new("", "pods"), "default", name)
}

fn put(name: &str, length: usize) -> Write {
    Write {
        key: key(name),
        expect: Expect::Any,
        change: Change::Put(draft(name, "l", &"x".repeat(length))),
    }
}

fn delete(name: &str) -> Write {
    Write {
        key: key(name),
        expect: Expect::Any,
        change: Change::Delete,
    }
}

/// Returns a writer whose disk is full after storing these objects.
fn writer_on_full_disk(names: &[&str]) -> (SimDisk, Writer) {
    let disk = SimDisk::new(1);
    let header = FileHeader {
        kind: FileKind::Segment,
        incarnation: 1,
        segment: 1,
        revision: 1,
        object_count: 0,
    };
    let limits = MemoryLimits::new(1, 1);
    let mut writer = Writer {
        shared: Arc::new(SharedState::new(State::new(Revision(1), limits))),
        disk: Arc::new(disk.clone()),
        mode: Mode::Inline,
        encryption: Encryption::default(),
        max_segment_bytes: 1 << 20,
        snapshot_threshold_bytes: 1 << 20,
        incarnation: 1,
        segment: Segment::create(&disk, &header, 1 << 20, 0).unwrap(),
        log_bytes: 0,
        last_snapshot_bytes: 0,
        reserve_bytes: 2_000,
        disk_full: Default::default(),
        buffer: Vec::new(),
        snapshot_job: None,
        fatal_error: None,
    };
    writer.prepare_log().unwrap();
    disk.set_capacity(Some(30_000));
    for name in names {
        let batch_outcome = writer.commit(vec![put(name, 2_000)]);
        assert!(batch_outcome.results[0].is_ok(), "{name}");
    }
    // Release the space preallocated beyond the reserve.
    writer.segment.release_reserve().unwrap();
    assert!(
        writer
            .segment
            .reserve_up_to(writer.required_reserve(0).total())
            .unwrap()
    );
    disk.set_capacity(Some(disk.used_bytes()));
    (disk, writer)
}

fn outcomes(batch_outcome: &BatchOutcome) -> Vec<&'static str> {
    let outcome = |outcome: &Result<_, Error>| match outcome {
        Ok(_) => "ok",
        Err(Error::Full) => "full",
        Err(Error::NotFound(_)) => "not found",
        Err(_) => "other",
    };
    batch_outcome.results.iter().map(outcome).collect()
}

#[test]
fn a_batch_that_does_not_fit_still_deletes() {
    let (_, mut writer) = writer_on_full_disk(&["a", "b", "c"]);
    let batch = vec![put("x", 2_500), delete("a"), delete("x"), put("b", 2_500)];
    let batch_outcome = writer.commit(batch);
    assert_eq!(outcomes(&batch_outcome), ["full", "ok", "not found", "full"]);
    let state = writer.shared.read();
    assert!(state.get(&key("a")).is_none() && state.get(&key("x")).is_none());
    assert_eq!(state.revision(), Revision(5));
    assert!(writer.disk_full.is_read_only() && writer.shared.counters.read_only.get());
}

#[test]
fn writes_fail_independently_on_a_full_disk() {
    let (_, mut writer) = writer_on_full_disk(&["a", "b", "c"]);
    assert_eq!(outcomes(&writer.commit(vec![put("x", 2_500)])), ["full"]);
    let batch = vec![put("x", 2_500), put("a", 100), put("y", 2_500), delete("nothing")];
    assert_eq!(
        outcomes(&writer.commit(batch)),
        ["full", "ok", "full", "not found"]
    );
}

#[test]
fn stays_read_only_until_the_failed_write_fits() {
    let (disk, mut writer) = writer_on_full_disk(&["a", "b", "c"]);
    assert_eq!(outcomes(&writer.commit(vec![put("x", 2_500)])), ["full"]);
    disk.set_capacity(Some(disk.used_bytes() + 1_000));
    assert_eq!(outcomes(&writer.commit(vec![put("small", 100)])), ["ok"]);
    assert!(
        writer.disk_full.is_read_only(),
        "the failed write still does not fit"
    );
    disk.set_capacity(Some(disk.used_bytes() + 6_000));
    assert_eq!(outcomes(&writer.commit(vec![put("small", 100)])), ["ok"]);
    assert_eq!(outcomes(&writer.commit(vec![put("another", 100)])), ["ok"]);
    assert!(!writer.disk_full.is_read_only() && !writer.shared.counters.read_only.get());
}
