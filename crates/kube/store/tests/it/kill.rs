//! A real process that is killed while writing loses nothing that it acknowledged.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use crate::common::{delete, list_objects, put};
use clock::disk::SystemDisk;
use storage_api::{Change, Error, ObjectSource, Revision, Write};
use store::{Mode, Options, Store};

/// Names the directory for the process that is to be killed.
const DIRECTORY_ENV_VAR: &str = "TOMBOLO_TEST_KILL_DIRECTORY";

fn options() -> Options {
    Options {
        segment_bytes: 100_000,
        snapshot_bytes: 200_000,
        ..Options::default()
    }
}

/// Concurrent writers, each with its own objects.
const WRITERS: usize = 8;
const OBJECTS_PER_WRITER: usize = 50;

/// Returns a writer's n-th write. Objects cycle through create, update and delete.
fn nth_write(writer: usize, index: usize) -> (String, Write) {
    let name = format!("x{writer}-{}", index % OBJECTS_PER_WRITER);
    let write = if index / OBJECTS_PER_WRITER % 3 == 2 {
        delete(&name)
    } else {
        put(&name, &"x".repeat(700))
    };
    (name, write)
}

/// Not a test: the process that the test below spawns and kills.
#[test]
fn writes_until_it_is_killed() {
    let Some(directory) = std::env::var_os(DIRECTORY_ENV_VAR) else {
        return;
    };
    let disk = Arc::new(SystemDisk::open(directory.as_ref()).unwrap());
    let store = Store::open(disk, options(), Mode::Thread).unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .build()
        .unwrap();
    runtime.block_on(async {
        let mut writers = tokio::task::JoinSet::new();
        for writer in 0..WRITERS {
            let store = store.clone();
            writers.spawn(async move {
                for index in 0.. {
                    let revision = match store.write(nth_write(writer, index).1).await {
                        Ok(object) => object.revision,
                        Err(Error::NotFound(_)) => Revision(0),
                        Err(error) => panic!("{error}"),
                    };
                    let line = format!("ack {writer} {index} {revision}\n");
                    std::io::stdout().write_all(line.as_bytes()).unwrap();
                }
            });
        }
        writers.join_all().await;
    });
}

/// The revision of each existing object.
type Revisions = BTreeMap<String, u64>;

/// Spawns the process, kills it after `acks` acknowledgements and reads the rest. Returns each writer's first
/// unacknowledged step, and the newest acknowledged revision.
fn write_and_kill(directory: &Path, acks: usize, expected: &mut Revisions) -> ([usize; WRITERS], u64) {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "kill::writes_until_it_is_killed", "--nocapture"])
        .env(DIRECTORY_ENV_VAR, directory)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut first_unacknowledged = [0; WRITERS];
    let (mut count, mut newest) = (0, 0);
    while let Some(Ok(line)) = lines.next() {
        let Some((_, ack)) = line.split_once("ack ") else {
            continue;
        };
        let numbers: Vec<u64> = ack.split(' ').map(|number| number.parse().unwrap()).collect();
        let (writer, index) = (
            usize::try_from(numbers[0]).unwrap(),
            usize::try_from(numbers[1]).unwrap(),
        );
        let revision = numbers[2];
        assert_eq!(
            index, first_unacknowledged[writer],
            "writes are acknowledged in order"
        );
        first_unacknowledged[writer] = index + 1;
        let (name, write) = nth_write(writer, index);
        match write.change {
            Change::Put(_) => {
                let before = expected.insert(name, revision);
                assert!(
                    before.is_none_or(|before| before < revision),
                    "revisions must increase"
                );
            }
            Change::Delete => {
                let before = expected.remove(&name);
                assert_eq!(before.is_some(), revision > 0, "{name}");
            }
        }
        newest = newest.max(revision);
        count += 1;
        if count == acks {
            child.kill().unwrap();
        }
    }
    child.wait().unwrap();
    assert!(count >= acks, "only {count} writes");
    (first_unacknowledged, newest)
}

#[tokio::test]
async fn a_killed_process_loses_nothing_acknowledged() {
    let _lock = crate::common::REAL_DIRECTORY_MUTEX.lock().await;
    let directory = tempfile::tempdir().unwrap();
    let mut expected = Revisions::new();
    for round in 0..4 {
        // Each iteration kills the process in a different phase of the write cycle.
        let acks = WRITERS * OBJECTS_PER_WRITER * 3 + 200 + round * 433;
        let (first_unacknowledged, newest) = write_and_kill(directory.path(), acks, &mut expected);
        let disk = Arc::new(SystemDisk::open(directory.path()).unwrap());
        let store = Store::open(disk, options(), Mode::Thread).unwrap();
        assert!(store.revision().0 >= newest);
        let recovered: Revisions = list_objects(&store)
            .await
            .into_iter()
            .map(|(name, (revision, _))| (name, revision.0))
            .collect();
        // Each writer's pending write may have been committed.
        for (writer, index) in first_unacknowledged.into_iter().enumerate() {
            let (name, write) = nth_write(writer, index);
            let (before, after) = (expected.get(&name).copied(), recovered.get(&name).copied());
            let was_committed = match write.change {
                Change::Put(_) => after > before,
                Change::Delete => after.is_none(),
            };
            assert!(
                after == before || was_committed,
                "{name}: {before:?} became {after:?}"
            );
            match after {
                Some(revision) => expected.insert(name, revision),
                None => expected.remove(&name),
            };
        }
        assert_eq!(recovered, expected, "round {round}");
    }
}
