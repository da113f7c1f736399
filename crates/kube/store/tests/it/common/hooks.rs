//! A simulated disk that calls a hook before each modification, which can block or fail it.

use std::fmt::Debug;
use std::io;
use std::sync::{Arc, Condvar, Mutex};

use clock::disk::{Disk, DiskFile, SimDisk};
use tokio::sync::Notify;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskOp {
    Sync,
    Other,
}

/// Runs on the calling thread before a file, or the directory (empty name), is modified.
pub(crate) trait Hook: Debug + Send + Sync + 'static {
    fn before(&self, op: DiskOp, file: &str) -> io::Result<()>;

    /// Runs before any operation that needs a file descriptor.
    fn before_open(&self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Debug)]
pub(crate) struct HookedDisk<A> {
    pub(crate) disk: SimDisk,
    pub(crate) hook: Arc<A>,
}

impl<A> Clone for HookedDisk<A> {
    fn clone(&self) -> Self {
        Self {
            disk: self.disk.clone(),
            hook: self.hook.clone(),
        }
    }
}

#[derive(Debug)]
struct HookedFile<A> {
    file: Box<dyn DiskFile>,
    name: String,
    hook: Arc<A>,
}

impl<A: Hook> HookedDisk<A> {
    pub(crate) fn new(disk: &SimDisk, hook: A) -> Self {
        Self {
            disk: disk.clone(),
            hook: Arc::new(hook),
        }
    }

    fn file(&self, name: &str, file: Box<dyn DiskFile>) -> Box<dyn DiskFile> {
        Box::new(HookedFile {
            file,
            name: name.to_owned(),
            hook: self.hook.clone(),
        })
    }
}

impl<A: Hook> Disk for HookedDisk<A> {
    fn list(&self) -> io::Result<Vec<String>> {
        self.hook.before_open()?;
        self.disk.list()
    }
    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.hook.before_open()?;
        self.disk.read(name)
    }
    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.hook.before(DiskOp::Other, name)?;
        self.hook.before_open()?;
        Ok(self.file(name, self.disk.create(name)?))
    }
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.hook.before_open()?;
        Ok(self.file(name, Disk::open(&self.disk, name)?))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.hook.before(DiskOp::Other, to)?;
        self.disk.rename(from, to)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.hook.before(DiskOp::Other, name)?;
        self.disk.remove(name)
    }
    fn sync_directory(&self) -> io::Result<()> {
        self.hook.before(DiskOp::Sync, "")?;
        self.disk.sync_directory()
    }
}

impl<A: Hook> DiskFile for HookedFile<A> {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.hook.before(DiskOp::Other, &self.name)?;
        self.file.write_at(offset, bytes)
    }
    fn reserve(&mut self, size: u64) -> io::Result<()> {
        self.hook.before(DiskOp::Other, &self.name)?;
        self.file.reserve(size)
    }
    fn truncate(&mut self, size: u64) -> io::Result<()> {
        self.hook.before(DiskOp::Other, &self.name)?;
        self.file.truncate(size)
    }
    fn sync(&mut self) -> io::Result<()> {
        self.hook.before(DiskOp::Sync, &self.name)?;
        self.file.sync()
    }
}

/// A gate that blocks log syncs while it is closed.
#[derive(Debug, Default)]
pub(crate) struct SyncGate {
    closed: Mutex<bool>,
    changed: Condvar,
    arrived: Notify,
}

impl SyncGate {
    pub(crate) fn set_closed(&self, closed: bool) {
        *self.closed.lock().unwrap() = closed;
        self.changed.notify_all();
    }

    /// Waits until the writer is blocked.
    pub(crate) async fn wait_until_blocked(&self) {
        self.arrived.notified().await;
    }
}

impl Hook for SyncGate {
    fn before(&self, op: DiskOp, file: &str) -> io::Result<()> {
        if op == DiskOp::Sync && file.ends_with(".log") {
            let closed = self.closed.lock().unwrap();
            if *closed {
                self.arrived.notify_one();
            }
            drop(self.changed.wait_while(closed, |closed| *closed).unwrap());
        }
        Ok(())
    }
}
