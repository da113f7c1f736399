//! The folder that holds an embedded control plane: its lock and what lies where.

use std::fs::{File, TryLockError};
use std::io::{Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clock::disk::is_full;
use tokio::sync::watch;

use crate::Error;

/// Between two tries to rewrite a file.
const REWRITE_PERIOD: Duration = Duration::from_mins(1);

/// The name of the administrator's kubeconfig.
pub(crate) const KUBECONFIG: &str = "kubeconfig";

/// Names and texts of files, in the order in which they are written.
pub(crate) type Files = Vec<(String, String)>;

/// A data folder that nobody else uses while this value lives.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    _lock: File,
}

impl DataDir {
    /// Makes the folder if it is missing and takes its lock. Other files in it are left alone.
    ///
    /// # Errors
    /// [`Error::Locked`] names the holder; [`Error::Folder`] if the folder cannot be used.
    pub fn lock(root: &Path) -> Result<Self, Error> {
        let failed = |source| Error::Folder {
            path: root.to_owned(),
            source,
        };
        make(root).map_err(failed)?;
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
        // The lock holds without its holder's name.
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

    /// The folder itself.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.root.join(KUBECONFIG)
    }

    /// The folder of a member.
    pub fn member(&self, name: &str) -> PathBuf {
        self.root.join("members").join(name)
    }
}

/// Makes a folder that only its owner can look into.
pub(crate) fn make(path: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
}

/// Writes a file that only its owner can read, whole or not at all.
pub(crate) fn write_private(path: &Path, text: &str) -> std::io::Result<()> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let temporary = path.with_extension("new");
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&temporary)?;
    let written = file
        .write_all(text.as_bytes())
        .and_then(|()| file.sync_all())
        .and_then(|()| std::fs::rename(&temporary, path));
    if written.is_err() {
        // The first error is the one to tell.
        std::fs::remove_file(&temporary).ok();
    }
    written
}

/// Makes durable which names a folder holds.
pub(crate) fn sync(path: &Path) -> std::io::Result<()> {
    let is_here = path.as_os_str().is_empty();
    File::open(if is_here { Path::new(".") } else { path })?.sync_all()
}

/// Writes private files into a folder.
fn write_all_private(folder: &Path, files: &Files) -> std::io::Result<()> {
    files
        .iter()
        .try_for_each(|(name, text)| write_private(&folder.join(name), text))
}

/// Writes the kubeconfigs. On a full disk those of the last start will do, and these are left to [`rewrite_private`].
pub(crate) fn write_kubeconfigs(folder: &Path, files: &mut watch::Receiver<Files>) -> std::io::Result<()> {
    let written = write_all_private(folder, &files.borrow_and_update());
    if written.as_ref().is_err_and(is_full) && folder.join(KUBECONFIG).is_file() {
        files.mark_changed();
        return Ok(());
    }
    written
}

/// Writes private files anew whenever they change.
pub(crate) async fn rewrite_private(folder: PathBuf, mut files: watch::Receiver<Files>) {
    while files.changed().await.is_ok() {
        let now = files.borrow_and_update().clone();
        while let Err(error) = write_all_private(&folder, &now) {
            tracing::error!(path = %folder.display(), %error, "cannot rewrite a file");
            tokio::time::sleep(REWRITE_PERIOD).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_holder_is_told_who_the_first_is() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let first = DataDir::lock(folder.path()).expect("it is free");
        let error = DataDir::lock(folder.path()).expect_err("it is taken");
        assert!(
            error
                .to_string()
                .contains(&format!("process {}", std::process::id())),
            "{error}"
        );
        drop(first);
        DataDir::lock(folder.path()).expect("it is free again");
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_follows_its_text_also_after_it_could_not_be_written() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path().join("later").join("kubeconfig");
        let (sender, files) = watch::channel(Files::new());
        let rewriting = tokio::spawn(rewrite_private(folder.path().join("later"), files));
        sender.send_replace(vec![(KUBECONFIG.to_owned(), "new".to_owned())]);
        tokio::time::sleep(REWRITE_PERIOD / 2).await;
        make(path.parent().expect("it has one")).expect("it can be made");
        tokio::time::sleep(REWRITE_PERIOD).await;
        assert_eq!(std::fs::read_to_string(&path).expect("it is there"), "new");
        drop(sender);
        rewriting.await.expect("it ends with its text");
    }

    #[cfg(target_os = "linux")]
    #[tokio::test(start_paused = true)]
    async fn on_a_full_disk_the_last_kubeconfig_will_do_until_there_is_room() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(KUBECONFIG);
        let fill = || std::os::unix::fs::symlink("/dev/full", path.with_extension("new")).unwrap();
        let (sender, mut files) = watch::channel(vec![(KUBECONFIG.to_owned(), "new".to_owned())]);
        fill();
        write_kubeconfigs(folder.path(), &mut files).expect_err("there is no last one");
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        write_private(&path, "old").unwrap();
        fill();
        write_kubeconfigs(folder.path(), &mut files).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "old");
        drop(sender);
        rewrite_private(folder.path().to_owned(), files).await;
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "new");
    }

    #[test]
    fn private_files_are_private() {
        use std::os::unix::fs::PermissionsExt as _;
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path().join("kubeconfig");
        write_private(&path, "secret").expect("it can be written");
        let mode = std::fs::metadata(&path)
            .expect("it is there")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
