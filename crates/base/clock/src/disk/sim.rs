//! A simulated disk that gives only the durability guarantees of the `Disk` trait.
//!
//! Until a file is synced its writes are only buffered; a crash keeps any of them, in any order, each whole, torn at
//! any byte or with any of its sectors missing. The same holds for directory entries until the directory is synced. A
//! run is deterministic for a given seed. Every mutating operation is a *step*; a crash can be injected at any step.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};

use crate::MutexExt as _;
use crate::random::SplitMix;

use super::{Disk, DiskFile};

/// The largest unit that a disk writes atomically, in bytes.
const SECTOR: usize = 512;

/// A disk in memory, for one process at a time. Clones share the same state.
#[derive(Debug, Clone)]
pub struct SimDisk(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    random: SplitMix,
    files: BTreeMap<u64, File>,
    /// The visible directory entries, including unsynced ones.
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    pending_names: Vec<NameChange>,
    next_file: u64,
    capacity: Option<u64>,
    /// The boot counter. Handles from an earlier boot are invalid.
    boot: u64,
    steps: u64,
    syncs: u64,
    crash_at: Option<u64>,
    fail_sync_at: Option<u64>,
    fill_at: Option<u64>,
    crashed: bool,
}

#[derive(Debug, Default, Clone)]
struct File {
    /// The visible content, including unsynced writes.
    content: Vec<u8>,
    durable: Vec<u8>,
    pending: Vec<Change>,
}

#[derive(Debug, Clone)]
enum Change {
    Write(u64, Vec<u8>),
    /// Grows with zeros to this size.
    Grow(u64),
    Truncate(u64),
}

#[derive(Debug, Clone)]
enum NameChange {
    Put(String, u64),
    Remove(String),
    Rename(String, String, u64),
}

impl SimDisk {
    /// Creates an empty disk with unlimited capacity.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            random: SplitMix::new(seed),
            files: BTreeMap::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            pending_names: Vec::new(),
            next_file: 0,
            capacity: None,
            boot: 0,
            steps: 0,
            syncs: 0,
            crash_at: None,
            fail_sync_at: None,
            fill_at: None,
            crashed: false,
        })))
    }

    fn inner(&self) -> std::sync::MutexGuard<'_, Inner> {
        self.0.locked()
    }

    /// Returns the number of mutating operations so far.
    pub fn steps(&self) -> u64 {
        self.inner().steps
    }

    /// How many syncs of files have succeeded.
    pub fn syncs(&self) -> u64 {
        self.inner().syncs
    }

    /// Crashes in the middle of this step (counted from 1, as [`Self::steps`] counts): it may be partially applied. All
    /// later operations fail until [`Self::restart`].
    pub fn crash_at(&self, step: u64) {
        self.inner().crash_at = Some(step);
    }

    /// Returns whether the disk has crashed and not been restarted.
    pub fn is_crashed(&self) -> bool {
        self.inner().crashed
    }

    /// Fails the first file or directory sync at or after `step`. As on Linux, a failed file sync persists only part of
    /// the data, and no later sync persists the rest. Directory entries stay unsynced.
    pub fn fail_sync_at(&self, step: u64) {
        self.inner().fail_sync_at = Some(step);
    }

    /// Fails the first write at or after `step` with a full disk even if its space was reserved, as on copy-on-write
    /// file systems. The write may still be partially or fully applied.
    pub fn fill_at(&self, step: u64) {
        self.inner().fill_at = Some(step);
    }

    /// Sets the disk's capacity in bytes.
    pub fn set_capacity(&self, capacity: Option<u64>) {
        self.inner().capacity = capacity;
    }

    /// Returns the total size of all files in bytes.
    pub fn used(&self) -> u64 {
        self.inner().used()
    }

    /// Crashes the disk if it has not crashed yet, then restarts it with the data that survived.
    pub fn restart(&self) {
        let mut inner = self.inner();
        inner.discard_unsynced();
        inner.boot += 1;
        inner.crashed = false;
        inner.crash_at = None;
        inner.fail_sync_at = None;
        inner.fill_at = None;
    }

    /// Returns a copy of the disk as a crash would leave it now. This disk is unaffected.
    pub fn after_crash(&self, seed: u64) -> Self {
        let mut copy = self.inner().copy(seed);
        copy.discard_unsynced();
        Self(Arc::new(Mutex::new(copy)))
    }

    /// Simulates a process kill: open handles become invalid, but no written data is lost.
    pub fn kill(&self) {
        let mut inner = self.inner();
        inner.boot += 1;
        inner.crashed = false;
        inner.crash_at = None;
    }

    /// Inserts a file that is already durable, for test setup.
    pub fn insert_durable(&self, name: &str, bytes: &[u8]) {
        let mut inner = self.inner();
        let id = inner.next_file_id();
        let file = File {
            content: bytes.to_vec(),
            durable: bytes.to_vec(),
            pending: Vec::new(),
        };
        inner.files.insert(id, file);
        inner.names.insert(name.to_owned(), id);
        inner.durable_names.insert(name.to_owned(), id);
    }
}

/// The outcome of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StepOutcome {
    Done,
    /// The change is buffered like any other unsynced one, and then the machine crashes.
    Crash,
}

fn crash_error() -> io::Error {
    io::Error::other("the simulated machine has crashed")
}

fn disk_full_error() -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, "the simulated disk is full")
}

fn not_found_error(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("no file \"{name}\""))
}

impl Inner {
    /// Returns a copy of the files, without injected faults.
    fn copy(&self, seed: u64) -> Self {
        let Self {
            random: _,
            files,
            names,
            durable_names,
            pending_names,
            next_file,
            capacity,
            boot,
            steps: _,
            syncs: _,
            crash_at: _,
            fail_sync_at: _,
            fill_at: _,
            crashed: _,
        } = self;
        Self {
            random: SplitMix::new(seed),
            files: files.clone(),
            names: names.clone(),
            durable_names: durable_names.clone(),
            pending_names: pending_names.clone(),
            next_file: *next_file,
            capacity: *capacity,
            boot: *boot,
            steps: 0,
            syncs: 0,
            crash_at: None,
            fail_sync_at: None,
            fill_at: None,
            crashed: false,
        }
    }

    fn next_file_id(&mut self) -> u64 {
        self.next_file += 1;
        self.next_file
    }

    fn used(&self) -> u64 {
        let files = self.names.values().filter_map(|id| self.files.get(id));
        files.map(|file| file.content.len() as u64).sum()
    }

    fn check_not_crashed(&self) -> io::Result<()> {
        if self.crashed { Err(crash_error()) } else { Ok(()) }
    }

    fn step(&mut self) -> io::Result<StepOutcome> {
        self.check_not_crashed()?;
        self.steps += 1;
        if self.crash_at.is_some_and(|step| self.steps >= step) {
            self.crashed = true;
            return Ok(StepOutcome::Crash);
        }
        Ok(StepOutcome::Done)
    }

    fn sync_fails(&mut self) -> bool {
        let fails = self.fail_sync_at.is_some_and(|step| self.steps >= step);
        if fails {
            self.fail_sync_at = None;
        }
        fails
    }

    fn find(&self, name: &str) -> io::Result<u64> {
        self.names.get(name).copied().ok_or_else(|| not_found_error(name))
    }

    fn apply_name_change(names: &mut BTreeMap<String, u64>, change: &NameChange) {
        match change {
            NameChange::Put(name, id) => {
                names.insert(name.clone(), *id);
            }
            NameChange::Remove(name) => {
                names.remove(name);
            }
            NameChange::Rename(from, to, id) => {
                if names.get(from) == Some(id) {
                    names.remove(from);
                }
                names.insert(to.clone(), *id);
            }
        }
    }

    fn buffer_name_change(&mut self, change: NameChange) {
        Self::apply_name_change(&mut self.names, &change);
        self.pending_names.push(change);
    }

    fn buffer_change(&mut self, id: u64, change: Change) {
        let file = self.files.entry(id).or_default();
        apply(&mut file.content, &change);
        file.pending.push(change);
    }

    /// Applies a random subset of the pending changes to a file's durable bytes.
    fn persist_random_subset(random: &mut SplitMix, durable: &mut Vec<u8>, pending: &[Change]) {
        // Usually keep a prefix of the changes, and sometimes an arbitrary subset.
        let prefix = random.below(pending.len() + 1);
        let any_subset = random.coin();
        for (index, change) in pending.iter().enumerate() {
            let keep = if any_subset { random.coin() } else { index < prefix };
            match change {
                Change::Write(offset, bytes) if keep && random.coin() => {
                    for (offset, part) in tear_write(random, *offset, bytes) {
                        apply(durable, &Change::Write(offset, part));
                    }
                }
                Change::Write(..) | Change::Grow(_) | Change::Truncate(_) if keep => apply(durable, change),
                Change::Write(..) | Change::Grow(_) | Change::Truncate(_) => {}
            }
        }
    }

    fn discard_unsynced(&mut self) {
        let Self {
            random,
            files,
            names,
            durable_names,
            pending_names,
            ..
        } = self;
        for file in files.values_mut() {
            Self::persist_random_subset(random, &mut file.durable, &file.pending);
            file.pending.clear();
            file.content.clone_from(&file.durable);
        }
        let prefix = random.below(pending_names.len() + 1);
        let any_subset = random.coin();
        for (index, change) in pending_names.drain(..).enumerate() {
            if if any_subset { random.coin() } else { index < prefix } {
                Self::apply_name_change(durable_names, &change);
            }
        }
        names.clone_from(durable_names);
        self.free_unlinked_files();
    }

    /// Frees the files that no directory entry can refer to, even after a crash.
    fn free_unlinked_files(&mut self) {
        let names = self.names.values().chain(self.durable_names.values());
        let linked: BTreeSet<u64> = names.copied().collect();
        self.files.retain(|id, _| linked.contains(id));
    }
}

/// Pads with zeros. In an unoptimized build, `Vec::resize` writes them one by one.
fn grow(bytes: &mut Vec<u8>, size: usize) {
    bytes.extend_from_slice(&vec![0; size.saturating_sub(bytes.len())]);
}

fn apply(bytes: &mut Vec<u8>, change: &Change) {
    let size = |size: &u64| usize::try_from(*size).expect("simulated files fit into memory");
    match change {
        Change::Write(offset, part) => {
            let offset = size(offset);
            let end = offset + part.len();
            grow(bytes, end);
            bytes[offset..end].copy_from_slice(part);
        }
        Change::Grow(to) => grow(bytes, size(to)),
        Change::Truncate(to) => bytes.truncate(size(to)),
    }
}

/// Returns the surviving parts of a torn write: a prefix, or a subset of its sectors.
fn tear_write(random: &mut SplitMix, offset: u64, bytes: &[u8]) -> Vec<(u64, Vec<u8>)> {
    if random.coin() {
        let cut = random.below(bytes.len() + 1);
        return vec![(offset, bytes[..cut].to_vec())];
    }
    let mut parts = Vec::new();
    let mut start = 0;
    while start < bytes.len() {
        let in_sector = usize::try_from((offset + start as u64) % SECTOR as u64)
            .expect("an offset within a sector fits in usize");
        let end = bytes.len().min(start + SECTOR - in_sector);
        if random.coin() {
            parts.push((offset + start as u64, bytes[start..end].to_vec()));
        }
        start = end;
    }
    parts
}

impl Disk for SimDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let inner = self.inner();
        inner.check_not_crashed()?;
        Ok(inner.names.keys().cloned().collect())
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let inner = self.inner();
        inner.check_not_crashed()?;
        let id = inner.find(name)?;
        Ok(inner.files[&id].content.clone())
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let mut inner = self.inner();
        let outcome = inner.step()?;
        let id = match inner.find(name) {
            Ok(id) => {
                inner.buffer_change(id, Change::Truncate(0));
                id
            }
            Err(_) => {
                let id = inner.next_file_id();
                inner.files.insert(id, File::default());
                inner.buffer_name_change(NameChange::Put(name.to_owned(), id));
                id
            }
        };
        self.open_handle(&inner, id, outcome)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let inner = self.inner();
        inner.check_not_crashed()?;
        let id = inner.find(name)?;
        self.open_handle(&inner, id, StepOutcome::Done)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut inner = self.inner();
        let outcome = inner.step()?;
        let id = inner.find(from)?;
        inner.buffer_name_change(NameChange::Rename(from.to_owned(), to.to_owned(), id));
        fail_if_crashed(outcome)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut inner = self.inner();
        let outcome = inner.step()?;
        inner.find(name)?;
        inner.buffer_name_change(NameChange::Remove(name.to_owned()));
        fail_if_crashed(outcome)
    }

    fn sync_directory(&self) -> io::Result<()> {
        let mut inner = self.inner();
        fail_if_crashed(inner.step()?)?;
        if inner.sync_fails() {
            return Err(io::Error::other("the simulated sync failed"));
        }
        let pending = std::mem::take(&mut inner.pending_names);
        for change in pending {
            Inner::apply_name_change(&mut inner.durable_names, &change);
        }
        inner.free_unlinked_files();
        Ok(())
    }
}

fn fail_if_crashed(outcome: StepOutcome) -> io::Result<()> {
    match outcome {
        StepOutcome::Done => Ok(()),
        StepOutcome::Crash => Err(crash_error()),
    }
}

impl SimDisk {
    fn open_handle(&self, inner: &Inner, id: u64, outcome: StepOutcome) -> io::Result<Box<dyn DiskFile>> {
        fail_if_crashed(outcome)?;
        Ok(Box::new(SimFile {
            disk: self.clone(),
            id,
            boot: inner.boot,
        }))
    }
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    id: u64,
    boot: u64,
}

impl SimFile {
    fn step(&self) -> io::Result<(std::sync::MutexGuard<'_, Inner>, StepOutcome)> {
        let mut inner = self.disk.inner();
        if inner.boot != self.boot {
            return Err(crash_error());
        }
        let outcome = inner.step()?;
        Ok((inner, outcome))
    }

    /// Returns the maximum size of the file, given the disk's capacity.
    fn max_size(&self, inner: &Inner) -> u64 {
        let size = inner
            .files
            .get(&self.id)
            .map_or(0, |file| file.content.len() as u64);
        let capacity = inner.capacity.unwrap_or(u64::MAX);
        size + capacity.saturating_sub(inner.used())
    }
}

impl DiskFile for SimFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (mut inner, outcome) = self.step()?;
        let size = inner
            .files
            .get(&self.id)
            .map_or(0, |file| file.content.len() as u64);
        let end = offset + bytes.len() as u64;
        if inner.fill_at.is_some_and(|step| inner.steps >= step) {
            inner.fill_at = None;
            let part = inner.random.below(bytes.len() * 2 + 1).min(bytes.len());
            inner.buffer_change(self.id, Change::Write(offset, bytes[..part].to_vec()));
            return fail_if_crashed(outcome).and(Err(disk_full_error()));
        }
        let max_size = self.max_size(&inner).max(size);
        if end > max_size {
            // Write the part that fits, as the operating system does.
            let fits = usize::try_from(max_size.saturating_sub(offset)).unwrap_or(0);
            inner.buffer_change(self.id, Change::Write(offset, bytes[..fits].to_vec()));
            return fail_if_crashed(outcome).and(Err(disk_full_error()));
        }
        inner.buffer_change(self.id, Change::Write(offset, bytes.to_vec()));
        fail_if_crashed(outcome)
    }

    fn reserve(&mut self, size: u64) -> io::Result<()> {
        let (mut inner, outcome) = self.step()?;
        let current_size = inner
            .files
            .get(&self.id)
            .map_or(0, |file| file.content.len() as u64);
        if size > current_size {
            if size > self.max_size(&inner) {
                return fail_if_crashed(outcome).and(Err(disk_full_error()));
            }
            inner.buffer_change(self.id, Change::Grow(size));
        }
        fail_if_crashed(outcome)
    }

    fn truncate(&mut self, size: u64) -> io::Result<()> {
        let (mut inner, outcome) = self.step()?;
        inner.buffer_change(self.id, Change::Truncate(size));
        fail_if_crashed(outcome)
    }

    fn sync(&mut self) -> io::Result<()> {
        let (mut inner, outcome) = self.step()?;
        fail_if_crashed(outcome)?;
        let fails = inner.sync_fails();
        let Inner {
            files, random, syncs, ..
        } = &mut *inner;
        let file = files.entry(self.id).or_default();
        let pending = std::mem::take(&mut file.pending);
        if fails {
            Inner::persist_random_subset(random, &mut file.durable, &pending);
            return Err(io::Error::other("the simulated sync failed"));
        }
        for change in &pending {
            apply(&mut file.durable, change);
        }
        *syncs += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
