//! The data directory of an embedded control plane: its lock and its layout.

use std::fs::{File, TryLockError};
use std::io::{Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(crate) use clock::disk::create_private_dir;
use clock::disk::is_full;
use tokio::sync::watch;

use crate::Error;

/// The delay between two attempts to rewrite a file.
const REWRITE_PERIOD: Duration = Duration::from_mins(1);

/// The name of the administrator's kubeconfig.
pub(crate) const KUBECONFIG: &str = "kubeconfig";

/// File names and contents, in the order in which they are written.
pub(crate) type Files = Vec<(String, String)>;

/// A data directory that is locked while this value lives.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    _lock: File,
}

impl DataDir {
    /// Creates the directory if it is missing, and locks it. Other files in it are left alone.
    ///
    /// # Errors
    /// Returns [`Error::Locked`], which names the holder, or [`Error::Directory`] if the directory cannot be used.
    pub fn lock(root: &Path) -> Result<Self, Error> {
        let failed = |source| Error::Directory {
            path: root.to_owned(),
            source,
        };
        create_private_dir(root).map_err(failed)?;
        let path = root.join("lock");
        let mut lock = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut holder = String::new();
                lock.read_to_string(&mut holder).map_err(failed)?;
                return Err(Error::Locked {
                    path: root.to_owned(),
                    holder: holder.lines().next().unwrap_or("another process").to_owned(),
                });
            }
            Err(TryLockError::Error(source)) => return Err(failed(source)),
        }
        lock.set_len(0).map_err(failed)?;
        lock.rewind().map_err(failed)?;
        // The lock works even if a full disk has no room for its holder's name.
        if let Err(error) = writeln!(lock, "process {}", std::process::id())
            && !is_full(&error)
        {
            return Err(failed(error));
        }
        Ok(Self {
            root: root.to_owned(),
            _lock: lock,
        })
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the path of the administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.root.join(KUBECONFIG)
    }

    /// Returns the data directory of a simulated member.
    pub fn member(&self, name: &str) -> PathBuf {
        self.root.join("members").join(name)
    }
}

/// Atomically writes a file that only its owner can read.
pub(crate) fn write_private(path: &Path, text: &str) -> std::io::Result<()> {
    let temporary = path.with_extension("new");
    let mut file = clock::disk::create_private(&temporary)?;
    let written = file
        .write_all(text.as_bytes())
        .and_then(|()| file.sync_all())
        .and_then(|()| std::fs::rename(&temporary, path));
    if written.is_err() {
        // The first error is the one to report.
        std::fs::remove_file(&temporary).ok();
    }
    written
}

/// Syncs a directory, which makes its entries durable.
pub(crate) fn sync_dir(path: &Path) -> std::io::Result<()> {
    let is_current_dir = path.as_os_str().is_empty();
    File::open(if is_current_dir { Path::new(".") } else { path })?.sync_all()
}

/// Writes private files into a directory.
fn write_all_private(dir: &Path, files: &Files) -> std::io::Result<()> {
    files
        .iter()
        .try_for_each(|(name, text)| write_private(&dir.join(name), text))
}

/// Writes the kubeconfigs. On a full disk those of the last start are kept, and [`rewrite_private`] writes the new ones
/// later.
pub(crate) fn write_kubeconfigs(dir: &Path, files: &mut watch::Receiver<Files>) -> std::io::Result<()> {
    let written = write_all_private(dir, &files.borrow_and_update());
    if written.as_ref().is_err_and(is_full) && dir.join(KUBECONFIG).is_file() {
        files.mark_changed();
        return Ok(());
    }
    written
}

/// Rewrites private files whenever they change.
pub(crate) async fn rewrite_private(dir: PathBuf, mut files: watch::Receiver<Files>) {
    while files.changed().await.is_ok() {
        let current = files.borrow_and_update().clone();
        while let Err(error) = write_all_private(&dir, &current) {
            tracing::error!(path = %dir.display(), %error, "cannot rewrite a file");
            tokio::time::sleep(REWRITE_PERIOD).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_conflict_names_the_holder() {
        let dir = tempfile::tempdir().expect("a temp dir");
        let first = DataDir::lock(dir.path()).expect("unlocked");
        let error = DataDir::lock(dir.path()).expect_err("already locked");
        assert!(
            error
                .to_string()
                .contains(&format!("process {}", std::process::id())),
            "{error}"
        );
        drop(first);
        DataDir::lock(dir.path()).expect("unlocked again");
    }

    #[tokio::test(start_paused = true)]
    async fn retries_a_failed_rewrite() {
        let dir = tempfile::tempdir().expect("a temp dir");
        let path = dir.path().join("later").join("kubeconfig");
        let (sender, files) = watch::channel(Files::new());
        let rewriting = tokio::spawn(rewrite_private(dir.path().join("later"), files));
        sender.send_replace(vec![(KUBECONFIG.to_owned(), "new".to_owned())]);
        tokio::time::sleep(REWRITE_PERIOD / 2).await;
        create_private_dir(path.parent().expect("a parent")).expect("writable");
        tokio::time::sleep(REWRITE_PERIOD).await;
        assert_eq!(std::fs::read_to_string(&path).expect("readable"), "new");
        drop(sender);
        rewriting.await.expect("no panic");
    }

    #[cfg(target_os = "linux")]
    #[tokio::test(start_paused = true)]
    async fn keeps_the_old_kubeconfig_while_the_disk_is_full() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(KUBECONFIG);
        let fill = || std::os::unix::fs::symlink("/dev/full", path.with_extension("new")).unwrap();
        let (sender, mut files) = watch::channel(vec![(KUBECONFIG.to_owned(), "new".to_owned())]);
        fill();
        write_kubeconfigs(dir.path(), &mut files).expect_err("no old kubeconfig to keep");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        write_private(&path, "old").unwrap();
        fill();
        write_kubeconfigs(dir.path(), &mut files).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "old");
        drop(sender);
        rewrite_private(dir.path().to_owned(), files).await;
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "new");
    }

    #[test]
    fn writes_private_files_with_mode_0600() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().expect("a temp dir");
        let path = dir.path().join("kubeconfig");
        write_private(&path, "secret").expect("writable");
        let mode = std::fs::metadata(&path).expect("readable").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
