//! The operating system's disk: one private directory, locked by one process at a time.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this is the only module that accesses the file system"
)]

use std::fs::{DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::{Disk, DiskFile};

/// The directory's lock file. Hidden files are not part of the [`Disk`].
const LOCK_FILE: &str = ".lock";

/// The chunk of zeros that is written to reserve space.
const ZEROS: &[u8] = &[0; 256 * 1024];

/// A directory of the operating system. Files are readable by their owner alone (0600, the directory 0700). Hidden
/// files and subdirectories in it are left alone.
#[derive(Debug)]
pub struct SystemDisk {
    root: PathBuf,
    /// The directory handle, kept open so that a sync never needs a free file descriptor.
    directory: File,
    /// Holds the advisory lock until it is closed.
    _lock: File,
}

impl SystemDisk {
    /// Locks a directory for this process, creating it if needed.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if the directory is already locked, even by this process; otherwise the operating
    /// system's error.
    pub fn open(root: &Path) -> io::Result<Self> {
        create_private_dir(root)?;
        std::fs::set_permissions(root, Permissions::from_mode(0o700))?;
        let lock = private_write_options()
            .create(true)
            .truncate(false)
            .open(root.join(LOCK_FILE))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let message = format!("directory \"{}\" is in use by another process", root.display());
                return Err(io::Error::new(io::ErrorKind::WouldBlock, message));
            }
            Err(TryLockError::Error(error)) => return Err(error),
        }
        // The directory's own entry must be durable too.
        if let Some(parent) = root.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            File::open(parent)?.sync_all()?;
        }
        Ok(Self {
            root: root.to_owned(),
            directory: File::open(root)?,
            _lock: lock,
        })
    }

    fn path(&self, name: &str) -> io::Result<PathBuf> {
        if name.is_empty() || name.starts_with('.') || name.contains('/') {
            let message = format!("\"{name}\" is not a plain file name");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        Ok(self.root.join(name))
    }
}

fn private_write_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).mode(0o600);
    options
}

impl Disk for SystemDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.root)? {
            let entry = entry?;
            if !entry.file_type()?.is_file() {
                continue;
            }
            if let Ok(name) = entry.file_name().into_string()
                && !name.starts_with('.')
            {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        std::fs::read(self.path(name)?)
    }

    fn reader(&self, name: &str) -> io::Result<Box<dyn io::Read>> {
        Ok(Box::new(File::open(self.path(name)?)?))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let file = private_write_options()
            .create(true)
            .truncate(true)
            .open(self.path(name)?)?;
        Ok(Box::new(SystemFile(file)))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(SystemFile(
            private_write_options().open(self.path(name)?)?,
        )))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.path(from)?, self.path(to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.path(name)?)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.directory.sync_all()
    }
}

#[derive(Debug)]
struct SystemFile(File);

impl DiskFile for SystemFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    /// Writes zeros, because only setting the length would create a sparse file without allocating space.
    fn reserve(&mut self, size: u64) -> io::Result<()> {
        let original_size = self.0.metadata()?.len();
        let mut offset = original_size;
        while offset < size {
            let chunk = usize::try_from(size - offset)
                .unwrap_or(usize::MAX)
                .min(ZEROS.len());
            if let Err(error) = self.0.write_all_at(&ZEROS[..chunk], offset) {
                // Release the partial reservation, because other writers may need the remaining space.
                self.0.set_len(original_size)?;
                return Err(error);
            }
            offset += chunk as u64;
        }
        Ok(())
    }

    fn truncate(&mut self, size: u64) -> io::Result<()> {
        self.0.set_len(size)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.0.sync_data()
    }
}

/// Creates or truncates a file for writing. A new one is readable by its owner only.
pub fn create_private(path: &Path) -> io::Result<File> {
    private_write_options().create(true).truncate(true).open(path)
}

/// Creates a directory and its missing parents, accessible to their owner only.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_private_and_reserved_space_is_allocated() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("store");
        let disk = SystemDisk::open(&root).unwrap();
        let mut file = disk.create("a.log").unwrap();
        file.reserve(1_000_000).unwrap();
        file.write_at(10, b"hello").unwrap();
        file.sync().unwrap();
        let metadata = std::fs::metadata(root.join("a.log")).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
        assert!(std::os::unix::fs::MetadataExt::blocks(&metadata) * 512 >= 1_000_000);
        let mode = std::fs::metadata(&root).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        let bytes = disk.read("a.log").unwrap();
        assert_eq!((bytes.len(), &bytes[10..15]), (1_000_000, &b"hello"[..]));
    }

    #[test]
    fn names_cannot_escape_the_directory_and_hidden_files_are_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let disk = SystemDisk::open(directory.path()).unwrap();
        for name in ["", ".lock", "../x", "a/b"] {
            assert_eq!(disk.read(name).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        }
        disk.create("b").unwrap();
        disk.create("a").unwrap();
        disk.rename("b", "c").unwrap();
        disk.sync_directory().unwrap();
        assert_eq!(disk.list().unwrap(), ["a", "c"]);
        disk.remove("a").unwrap();
        assert_eq!(disk.list().unwrap(), ["c"]);
    }

    #[test]
    fn the_directory_lock_is_exclusive() {
        let directory = tempfile::tempdir().unwrap();
        let first = SystemDisk::open(directory.path()).unwrap();
        let error = SystemDisk::open(directory.path()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        drop(first);
        SystemDisk::open(directory.path()).unwrap();
    }
}
