//! A simulated disk that gives only the durability guarantees of the `Disk` trait.
//!
//! Writes to a file are only buffered until the file is synced. A crash keeps an arbitrary subset of the buffered
//! writes, in any order. Each write that survives may be whole, torn at any byte, or missing some of its sectors.
//! Directory entries are buffered in the same way until the directory is synced.
//!
//! A run is deterministic for a given seed. Every mutating operation is a *step*; a crash can be injected at any step.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};

use crate::MutexExt as _;
use crate::random::SplitMix;

use super::{Disk, DiskFile};

/// The largest unit that a disk writes atomically, in bytes.
const SECTOR_BYTES: usize = 512;

/// A disk in memory, for one process at a time. Clones share the same state.
#[derive(Debug, Clone)]
pub struct SimDisk(Arc<Mutex<DiskState>>);

#[derive(Debug)]
struct DiskState {
    random: SplitMix,
    files: BTreeMap<u64, File>,
    /// The visible directory entries, including unsynced ones.
    directory: BTreeMap<String, u64>,
    durable_directory: BTreeMap<String, u64>,
    pending_directory_changes: Vec<DirectoryChange>,
    next_file: u64,
    capacity: Option<u64>,
    /// The boot counter. Handles from an earlier boot are invalid.
    boot_count: u64,
    steps: u64,
    syncs: u64,
    crash_at: Option<u64>,
    fail_sync_at: Option<u64>,
    fail_with_disk_full_at: Option<u64>,
    crashed: bool,
}

#[derive(Debug, Default, Clone)]
struct File {
    /// The visible content, including unsynced writes.
    content: Vec<u8>,
    durable: Vec<u8>,
    pending: Vec<FileChange>,
}

#[derive(Debug, Clone)]
enum FileChange {
    Write(u64, Vec<u8>),
    /// Grows with zeros to this size.
    Grow(u64),
    Truncate(u64),
}

#[derive(Debug, Clone)]
enum DirectoryChange {
    Put(String, u64),
    Remove(String),
    Rename(String, String, u64),
}

impl SimDisk {
    /// Creates an empty disk with unlimited capacity.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(DiskState {
            random: SplitMix::new(seed),
            files: BTreeMap::new(),
            directory: BTreeMap::new(),
            durable_directory: BTreeMap::new(),
            pending_directory_changes: Vec::new(),
            next_file: 0,
            capacity: None,
            boot_count: 0,
            steps: 0,
            syncs: 0,
            crash_at: None,
            fail_sync_at: None,
            fail_with_disk_full_at: None,
            crashed: false,
        })))
    }

    fn state(&self) -> std::sync::MutexGuard<'_, DiskState> {
        self.0.locked()
    }

    /// Returns the number of mutating operations so far.
    pub fn steps(&self) -> u64 {
        self.state().steps
    }

    /// How many syncs of files have succeeded.
    pub fn syncs(&self) -> u64 {
        self.state().syncs
    }

    /// Crashes in the middle of this step (counted from 1, as [`Self::steps`] counts): it may be partially applied. All
    /// later operations fail until [`Self::restart`].
    pub fn crash_at(&self, step: u64) {
        self.state().crash_at = Some(step);
    }

    /// Returns whether the disk has crashed and not been restarted.
    pub fn is_crashed(&self) -> bool {
        self.state().crashed
    }

    /// Fails the first file or directory sync at or after `step`. As on Linux, a failed file sync persists only part of
    /// the data, and no later sync persists the rest. Directory entries stay unsynced.
    pub fn fail_sync_at(&self, step: u64) {
        self.state().fail_sync_at = Some(step);
    }

    /// Makes the first write at or after `step` fail with a disk-full error, even if its space was reserved.
    /// Copy-on-write file systems can fail this way. The write may still be partially or fully applied.
    pub fn fail_with_disk_full_at(&self, step: u64) {
        self.state().fail_with_disk_full_at = Some(step);
    }

    /// Sets the disk's capacity in bytes.
    pub fn set_capacity(&self, capacity: Option<u64>) {
        self.state().capacity = capacity;
    }

    /// Returns the total size of all files in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.state().used_bytes()
    }

    /// Crashes the disk if it has not crashed yet, then restarts it with the data that survived.
    pub fn restart(&self) {
        let mut state = self.state();
        state.discard_unsynced();
        state.boot_count += 1;
        state.crashed = false;
        state.crash_at = None;
        state.fail_sync_at = None;
        state.fail_with_disk_full_at = None;
    }

    /// Returns a copy of the disk as a crash would leave it now. This disk is unaffected.
    pub fn after_crash(&self, seed: u64) -> Self {
        let mut copy = self.state().copy(seed);
        copy.discard_unsynced();
        Self(Arc::new(Mutex::new(copy)))
    }

    /// Simulates a process kill: open handles become invalid, but no written data is lost.
    pub fn kill(&self) {
        let mut state = self.state();
        state.boot_count += 1;
        state.crashed = false;
        state.crash_at = None;
    }

    /// Inserts a file that is already durable, for test setup.
    pub fn insert_durable(&self, name: &str, bytes: &[u8]) {
        let mut state = self.state();
        let id = state.next_file_id();
        let file = File {
            content: bytes.to_vec(),
            durable: bytes.to_vec(),
            pending: Vec::new(),
        };
        state.files.insert(id, file);
        state.directory.insert(name.to_owned(), id);
        state.durable_directory.insert(name.to_owned(), id);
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

impl DiskState {
    /// Returns a copy of the files, without injected faults.
    fn copy(&self, seed: u64) -> Self {
        let Self {
            random: _,
            files,
            directory,
            durable_directory,
            pending_directory_changes,
            next_file,
            capacity,
            boot_count,
            steps: _,
            syncs: _,
            crash_at: _,
            fail_sync_at: _,
            fail_with_disk_full_at: _,
            crashed: _,
        } = self;
        Self {
            random: SplitMix::new(seed),
            files: files.clone(),
            directory: directory.clone(),
            durable_directory: durable_directory.clone(),
            pending_directory_changes: pending_directory_changes.clone(),
            next_file: *next_file,
            capacity: *capacity,
            boot_count: *boot_count,
            steps: 0,
            syncs: 0,
            crash_at: None,
            fail_sync_at: None,
            fail_with_disk_full_at: None,
            crashed: false,
        }
    }

    fn next_file_id(&mut self) -> u64 {
        self.next_file += 1;
        self.next_file
    }

    fn used_bytes(&self) -> u64 {
        let files = self.directory.values().filter_map(|id| self.files.get(id));
        files.map(|file| file.content.len() as u64).sum()
    }

    fn check_not_crashed(&self) -> io::Result<()> {
        if self.crashed { Err(crash_error()) } else { Ok(()) }
    }

    /// Counts a mutating operation, and triggers the injected crash if it is due.
    fn begin_step(&mut self) -> io::Result<StepOutcome> {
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

    fn file_id(&self, name: &str) -> io::Result<u64> {
        self.directory
            .get(name)
            .copied()
            .ok_or_else(|| not_found_error(name))
    }

    fn apply_directory_change(directory: &mut BTreeMap<String, u64>, change: &DirectoryChange) {
        match change {
            DirectoryChange::Put(name, id) => {
                directory.insert(name.clone(), *id);
            }
            DirectoryChange::Remove(name) => {
                directory.remove(name);
            }
            DirectoryChange::Rename(from, to, id) => {
                if directory.get(from) == Some(id) {
                    directory.remove(from);
                }
                directory.insert(to.clone(), *id);
            }
        }
    }

    fn buffer_directory_change(&mut self, change: DirectoryChange) {
        Self::apply_directory_change(&mut self.directory, &change);
        self.pending_directory_changes.push(change);
    }

    fn buffer_change(&mut self, id: u64, change: FileChange) {
        let file = self.files.entry(id).or_default();
        apply(&mut file.content, &change);
        file.pending.push(change);
    }

    /// Applies a random subset of the pending changes to a file's durable bytes.
    fn persist_random_subset(random: &mut SplitMix, durable: &mut Vec<u8>, pending: &[FileChange]) {
        // Randomly keep either a prefix of the changes or an arbitrary subset.
        let kept_prefix_len = random.below(pending.len() + 1);
        let keeps_any_subset = random.coin();
        for (index, change) in pending.iter().enumerate() {
            let keep = if keeps_any_subset {
                random.coin()
            } else {
                index < kept_prefix_len
            };
            match change {
                FileChange::Write(offset, bytes) if keep && random.coin() => {
                    for (offset, part) in tear_write(random, *offset, bytes) {
                        apply(durable, &FileChange::Write(offset, part));
                    }
                }
                FileChange::Write(..) | FileChange::Grow(_) | FileChange::Truncate(_) if keep => {
                    apply(durable, change)
                }
                FileChange::Write(..) | FileChange::Grow(_) | FileChange::Truncate(_) => {}
            }
        }
    }

    fn discard_unsynced(&mut self) {
        let Self {
            random,
            files,
            directory,
            durable_directory,
            pending_directory_changes,
            ..
        } = self;
        for file in files.values_mut() {
            Self::persist_random_subset(random, &mut file.durable, &file.pending);
            file.pending.clear();
            file.content.clone_from(&file.durable);
        }
        let kept_prefix_len = random.below(pending_directory_changes.len() + 1);
        let keeps_any_subset = random.coin();
        for (index, change) in pending_directory_changes.drain(..).enumerate() {
            if if keeps_any_subset {
                random.coin()
            } else {
                index < kept_prefix_len
            } {
                Self::apply_directory_change(durable_directory, &change);
            }
        }
        directory.clone_from(durable_directory);
        self.free_unlinked_files();
    }

    /// Frees the files that no directory entry can refer to, even after a crash.
    fn free_unlinked_files(&mut self) {
        let ids = self.directory.values().chain(self.durable_directory.values());
        let linked: BTreeSet<u64> = ids.copied().collect();
        self.files.retain(|id, _| linked.contains(id));
    }
}

/// Pads with zeros. In an unoptimized build, `Vec::resize` writes them one by one.
fn grow(bytes: &mut Vec<u8>, size: usize) {
    bytes.extend_from_slice(&vec![0; size.saturating_sub(bytes.len())]);
}

fn apply(bytes: &mut Vec<u8>, change: &FileChange) {
    let size = |size: &u64| usize::try_from(*size).expect("simulated files fit into memory");
    match change {
        FileChange::Write(offset, part) => {
            let offset = size(offset);
            let end = offset + part.len();
            grow(bytes, end);
            bytes[offset..end].copy_from_slice(part);
        }
        FileChange::Grow(to) => grow(bytes, size(to)),
        FileChange::Truncate(to) => bytes.truncate(size(to)),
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
        let in_sector = usize::try_from((offset + start as u64) % SECTOR_BYTES as u64)
            .expect("an offset within a sector fits in usize");
        let end = bytes.len().min(start + SECTOR_BYTES - in_sector);
        if random.coin() {
            parts.push((offset + start as u64, bytes[start..end].to_vec()));
        }
        start = end;
    }
    parts
}

impl Disk for SimDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let state = self.state();
        state.check_not_crashed()?;
        Ok(state.directory.keys().cloned().collect())
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let state = self.state();
        state.check_not_crashed()?;
        let id = state.file_id(name)?;
        Ok(state.files[&id].content.clone())
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.state();
        let outcome = state.begin_step()?;
        let id = match state.file_id(name) {
            Ok(id) => {
                state.buffer_change(id, FileChange::Truncate(0));
                id
            }
            Err(_) => {
                let id = state.next_file_id();
                state.files.insert(id, File::default());
                state.buffer_directory_change(DirectoryChange::Put(name.to_owned(), id));
                id
            }
        };
        self.open_handle(&state, id, outcome)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let state = self.state();
        state.check_not_crashed()?;
        let id = state.file_id(name)?;
        self.open_handle(&state, id, StepOutcome::Done)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        let outcome = state.begin_step()?;
        let id = state.file_id(from)?;
        state.buffer_directory_change(DirectoryChange::Rename(from.to_owned(), to.to_owned(), id));
        fail_if_crashed(outcome)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        let outcome = state.begin_step()?;
        state.file_id(name)?;
        state.buffer_directory_change(DirectoryChange::Remove(name.to_owned()));
        fail_if_crashed(outcome)
    }

    fn sync_directory(&self) -> io::Result<()> {
        let mut state = self.state();
        fail_if_crashed(state.begin_step()?)?;
        if state.sync_fails() {
            return Err(io::Error::other("the simulated sync failed"));
        }
        let pending = std::mem::take(&mut state.pending_directory_changes);
        for change in pending {
            DiskState::apply_directory_change(&mut state.durable_directory, &change);
        }
        state.free_unlinked_files();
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
    fn open_handle(&self, state: &DiskState, id: u64, outcome: StepOutcome) -> io::Result<Box<dyn DiskFile>> {
        fail_if_crashed(outcome)?;
        Ok(Box::new(SimFile {
            disk: self.clone(),
            id,
            boot_count: state.boot_count,
        }))
    }
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    id: u64,
    boot_count: u64,
}

impl SimFile {
    fn begin_step(&self) -> io::Result<(std::sync::MutexGuard<'_, DiskState>, StepOutcome)> {
        let mut state = self.disk.state();
        if state.boot_count != self.boot_count {
            return Err(crash_error());
        }
        let outcome = state.begin_step()?;
        Ok((state, outcome))
    }

    /// Returns the maximum size of the file, given the disk's capacity.
    fn max_size(&self, state: &DiskState) -> u64 {
        let size = state
            .files
            .get(&self.id)
            .map_or(0, |file| file.content.len() as u64);
        let capacity = state.capacity.unwrap_or(u64::MAX);
        size + capacity.saturating_sub(state.used_bytes())
    }
}

impl DiskFile for SimFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (mut state, outcome) = self.begin_step()?;
        let size = state
            .files
            .get(&self.id)
            .map_or(0, |file| file.content.len() as u64);
        let end = offset + bytes.len() as u64;
        if state
            .fail_with_disk_full_at
            .is_some_and(|step| state.steps >= step)
        {
            state.fail_with_disk_full_at = None;
            let part = state.random.below(bytes.len() * 2 + 1).min(bytes.len());
            state.buffer_change(self.id, FileChange::Write(offset, bytes[..part].to_vec()));
            return fail_if_crashed(outcome).and(Err(disk_full_error()));
        }
        let max_size = self.max_size(&state).max(size);
        if end > max_size {
            // Write the part that fits, as the operating system does.
            let fitting_len = usize::try_from(max_size.saturating_sub(offset)).unwrap_or(0);
            state.buffer_change(self.id, FileChange::Write(offset, bytes[..fitting_len].to_vec()));
            return fail_if_crashed(outcome).and(Err(disk_full_error()));
        }
        state.buffer_change(self.id, FileChange::Write(offset, bytes.to_vec()));
        fail_if_crashed(outcome)
    }

    fn reserve(&mut self, size: u64) -> io::Result<()> {
        let (mut state, outcome) = self.begin_step()?;
        let current_size = state
            .files
            .get(&self.id)
            .map_or(0, |file| file.content.len() as u64);
        if size > current_size {
            if size > self.max_size(&state) {
                return fail_if_crashed(outcome).and(Err(disk_full_error()));
            }
            state.buffer_change(self.id, FileChange::Grow(size));
        }
        fail_if_crashed(outcome)
    }

    fn truncate(&mut self, size: u64) -> io::Result<()> {
        let (mut state, outcome) = self.begin_step()?;
        state.buffer_change(self.id, FileChange::Truncate(size));
        fail_if_crashed(outcome)
    }

    fn sync(&mut self) -> io::Result<()> {
        let (mut state, outcome) = self.begin_step()?;
        fail_if_crashed(outcome)?;
        let fails = state.sync_fails();
        let DiskState {
            files, random, syncs, ..
        } = &mut *state;
        let file = files.entry(self.id).or_default();
        let pending = std::mem::take(&mut file.pending);
        if fails {
            DiskState::persist_random_subset(random, &mut file.durable, &pending);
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
