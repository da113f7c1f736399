//! Seeded runs with crashes, failing syncs, a full disk and corrupt bytes.

use std::collections::BTreeMap;

use clock::SplitMix;
use clock::disk::{Disk, SimDisk};
use mirror::{Change, Integrity, Mirror};

use crate::{LOG, Table, object, open, stream_key, tables_by_name};

type TablesByName = BTreeMap<String, Table>;

/// Makes random changes. Streams often share versions.
struct Workload {
    random: SplitMix,
    version: u64,
    max_size: usize,
}

impl Workload {
    fn new(seed: u64, max_size: usize) -> Self {
        Self {
            random: SplitMix::new(seed),
            version: 1,
            max_size,
        }
    }

    fn apply_random_change(&mut self, mirror: &Mirror) {
        self.version += u64::from(self.random.coin());
        let (version, version_text) = (self.version, self.version.to_string());
        let stream = stream_key(
            ["node", "user"][self.random.below(2)],
            ["pods", "secrets"][self.random.below(2)],
        );
        let name = ["a", "b", "c", "d"][self.random.below(4)];
        let size = version as usize * 7919 % self.max_size;
        match self.random.below(16) {
            0..=2 => drop(mirror.replace(
                &stream,
                ["a", "b", name].map(|name| object(name, version, size)).into(),
                &version_text,
            )),
            3..=7 => drop(mirror.apply(&stream, Change::Put(object(name, version, size)), &version_text)),
            8 => drop(mirror.apply(
                &stream,
                Change::Delete {
                    namespace: "default".into(),
                    name: name.into(),
                },
                &version_text,
            )),
            9 => mirror.bookmark(&stream, &version_text),
            10 => drop(mirror.remove_stream(&stream)),
            11 | 12 => mirror.cache_put(name, version_text.as_bytes()),
            13 => drop(mirror.cache_remove(name)),
            14 => drop(mirror.enqueue(name, version_text.as_bytes())),
            _ => drop(
                mirror
                    .queued_write(name)
                    .map(|write| mirror.dequeue(name, write.sequence)),
            ),
        }
    }

    fn apply_random_changes(&mut self, mirror: &Mirror) {
        for _ in 0..=self.random.below(6) {
            self.apply_random_change(mirror);
        }
    }
}

/// Each table must be as it was at the last successful flush or at one that was attempted since.
fn assert_recovers(disk: &SimDisk, acceptable_states: &[TablesByName], seed: u64) -> Mirror {
    let mirror = open(disk);
    let recovered = tables_by_name(&mirror);
    for name in recovered.keys().chain(acceptable_states[0].keys()) {
        let table = recovered.get(name);
        assert!(
            acceptable_states
                .iter()
                .any(|candidate| candidate.get(name) == table),
            "seed {seed}: {name} is {table:?}"
        );
    }
    assert_eq!(
        mirror.stats().damaged_at_open,
        0,
        "seed {seed}: a crash must not be reported as corruption"
    );
    mirror
}

#[test]
fn crashes_and_disk_errors_lose_nothing_that_was_flushed() {
    let (mut crashes, mut failures, mut compactions) = (0, 0, 0);
    for seed in 0..40 {
        let (disk, mut workload, mut random) = (
            SimDisk::new(seed),
            Workload::new(seed, 20_000),
            SplitMix::named(seed, "faults"),
        );
        let mut mirror = open(&disk);
        let mut acceptable_states = vec![tables_by_name(&mirror)];
        for _ in 0..80 {
            let step = disk.steps() + 1 + random.below(10) as u64;
            match random.below(12) {
                0 | 1 => disk.crash_at(step),
                2 => disk.fail_sync_at(step),
                3 => disk.fail_with_disk_full_at(step),
                4 => disk.set_capacity(Some(disk.used_bytes() + random.below(30_000) as u64)),
                5..=7 => disk.set_capacity(None),
                _ => {}
            }
            workload.apply_random_changes(&mirror);
            let (before, size) = (tables_by_name(&mirror), mirror.stats().log_bytes);
            let flushed = mirror.flush();
            assert_eq!(
                tables_by_name(&mirror),
                before,
                "seed {seed}: a disk error changed the in-memory state"
            );
            assert_eq!(mirror.stats().write_error.is_some(), flushed.is_err());
            compactions += usize::from(mirror.stats().log_bytes < size);
            match flushed {
                Ok(()) => acceptable_states.clear(),
                Err(_) => failures += 1,
            }
            acceptable_states.push(before);
            assert_recovers(&disk.after_crash(random.next()), &acceptable_states, seed);
            if disk.is_crashed() {
                crashes += 1;
                if random.coin() {
                    disk.restart()
                } else {
                    disk.kill()
                }
                mirror = assert_recovers(&disk, &acceptable_states, seed);
            }
        }
    }
    assert!(
        crashes > 100 && failures > crashes + 100 && compactions > 50,
        "{crashes} {failures} {compactions}"
    );
}

#[test]
fn one_corrupt_byte_loses_at_most_one_object_and_is_reported() {
    let (disk, mut workload) = (SimDisk::new(1), Workload::new(3, 8));
    let mirror = open(&disk);
    for _ in 0..8 {
        workload.apply_random_changes(&mirror);
        mirror.flush().unwrap();
    }
    // At least one object has an earlier version in the log, and one has none.
    let nodes = stream_key("node", "nodes");
    mirror.replace(&nodes, vec![object("a", 1000, 0), object("b", 1000, 0)], "1000");
    mirror.flush().unwrap();
    mirror.apply(&nodes, Change::Put(object("a", 1001, 0)), "1001");
    mirror.flush().unwrap();
    let (expected, log) = (tables_by_name(&mirror), disk.read(LOG).unwrap());
    let mut integrities = Vec::new();
    for position in 0..log.len() {
        let (disk, mut log) = (SimDisk::new(1), log.clone());
        log[position] ^= 1 << (position % 8);
        disk.insert_durable(LOG, &log);
        let mirror = open(&disk);
        let recovered = tables_by_name(&mirror);
        assert!(recovered.keys().eq(expected.keys()), "byte {position}");
        assert_eq!(
            mirror.stats().damaged_at_open > 0,
            recovered != expected,
            "byte {position}"
        );
        for ((name, recovered), expected) in recovered
            .iter()
            .zip(expected.values())
            .filter(|((_, recovered), expected)| recovered != expected)
        {
            let lost = expected
                .objects
                .iter()
                .filter(|object| !recovered.objects.contains(object))
                .count();
            let older = recovered
                .objects
                .iter()
                .filter(|object| !expected.objects.contains(object))
                .count();
            // Only the name of a stream contains a slash.
            let integrity = match (name.contains('/'), lost, older) {
                (true, 1, 1) => Integrity::Stale,
                (true, 1, 0) => Integrity::Incomplete,
                (false, 1, 0) => Integrity::Synced,
                _ => panic!("byte {position}: {name} is {recovered:?}"),
            };
            assert_eq!(recovered.integrity, integrity, "byte {position}");
            integrities.push(integrity);
        }
        if recovered != expected {
            mirror.flush().unwrap();
            let mirror = open(&disk);
            assert_eq!(
                (tables_by_name(&mirror), mirror.stats().damaged_at_open),
                (recovered, 0),
                "byte {position}"
            );
        }
    }
    assert!(integrities.contains(&Integrity::Stale) && integrities.contains(&Integrity::Incomplete));
}

#[test]
fn after_corruption_a_synced_stream_matches_a_committed_state() {
    for seed in 0..200 {
        let (disk, mut workload, mut random) = (
            SimDisk::new(seed),
            Workload::new(seed, 100),
            SplitMix::named(seed, "damage"),
        );
        let mirror = open(&disk);
        let mut history = Vec::new();
        for _ in 0..15 {
            workload.apply_random_changes(&mirror);
            mirror.flush().unwrap();
            history.push(tables_by_name(&mirror));
        }
        let mut log = disk.read(LOG).unwrap();
        let start = if seed % 10 == 0 {
            0
        } else {
            random.below(log.len())
        };
        let end = log.len().min(start + 1 + random.below(1024));
        if random.below(4) == 0 {
            log.truncate(start)
        } else {
            log[start..end].fill(0)
        }
        disk.insert_durable(LOG, &log);

        let mirror = open(&disk);
        for (name, table) in tables_by_name(&mirror) {
            let existed = history.iter().any(|tables| tables.get(&name) == Some(&table));
            assert!(
                existed || table.integrity != Integrity::Synced || !name.contains('/'),
                "seed {seed}: {name} is {table:?}"
            );
        }
        workload.apply_random_changes(&mirror);
        mirror.flush().unwrap();
        assert_eq!(
            tables_by_name(&open(&disk)),
            tables_by_name(&mirror),
            "seed {seed}"
        );
    }
}

#[test]
fn the_log_stays_bounded_and_keeps_appending_while_compaction_lacks_space() {
    let disk = SimDisk::new(1);
    let (mirror, pods) = (open(&disk), stream_key("node", "pods"));
    mirror.replace(&pods, vec![object("large", 1, 500_000)], "1");
    let churn = |versions: std::ops::Range<u64>| {
        for version in versions {
            mirror.apply(
                &pods,
                Change::Put(object("a", version, 10_000)),
                &version.to_string(),
            );
            mirror.flush().unwrap();
        }
    };
    disk.set_capacity(Some(1_600_000));
    churn(2..100);
    assert!(disk.used_bytes() > 1_400_000 && disk.list().unwrap() == [LOG]);
    disk.set_capacity(Some(2_500_000));
    churn(100..600);
    assert!(disk.used_bytes() < 1_400_000);
    assert_eq!(tables_by_name(&open(&disk)), tables_by_name(&mirror));
}
