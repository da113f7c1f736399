//! Backs up a hub, either through the running hub or from its data directory, and restores a data directory from a
//! backup.
//!
//! A backup holds the hub's identity as its agents see it: all objects at one revision, and its keys. It does not hold
//! the simulated members of `up`, which are separate clusters, nor the keys for encryption at rest. Objects that are
//! encrypted in the store stay encrypted in the backup.

use std::fs::File;
use std::io::{self, Seek as _, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use clock::Env;
use clock::disk::{Disk, SystemDisk};
use fleet_api::annotations::HOLD_ORPHANS;
use fleet_api::clusters::{MANAGED_CLUSTERS, REGISTRATION_REQUESTS};
use futures::TryStreamExt as _;
use http::{Response, StatusCode};
use k8s_client::{Client, ListOptions, Patch};
use kube_http::pki::Pki;
use kube_http::{Body, BoxError, UserInfo};
use machinery::meta;
use serde_json::json;
use store::archive::{Archive, ArchiveError, Contents, unpack};
use store::encryption::Encryption;
use store::{BackupInfo, Mode, OpenError, Options, Store};
use tempfile::NamedTempFile;
use tokio::sync::mpsc;

use crate::plane::{ControlPlane, PKI_DIR, STORE_DIR, start_api_server};
use crate::{DataDir, Error, Settings, data_dir, encryption};

/// The path at which a running hub serves its backup. The backup contains keys, so the caller needs permission to `get`
/// this path, which only `cluster-admin` has.
pub const BACKUP_PATH: &str = "/tombolo/backup";

/// The size of a response chunk, and the number of chunks that are buffered for a slow reader.
const CHUNK_BYTES: usize = 64 << 10;
const CHUNK_QUEUE_LEN: usize = 8;

/// The key files that a hub requires.
const REQUIRED_KEY_FILES: [&str; 3] = ["ca.key", "ca.crt", "sa.key"];

/// Where a backup is taken from.
#[derive(Debug)]
pub enum BackupSource {
    /// A running hub.
    Running(Client),
    /// The data directory of a stopped hub, and its encryption configuration.
    Offline(DataDir, Encryption),
}

impl BackupSource {
    /// Locks a hub's data directory. Returns `None` if the hub is running and must be backed up through its API.
    ///
    /// # Errors
    /// Returns [`Error::NoHub`] if the directory never held a hub, and [`Error::Directory`] if it cannot be used.
    pub fn offline(root: &Path, encryption_config: Option<&Path>) -> Result<Option<Self>, Error> {
        if !root.join(STORE_DIR).is_dir() {
            return Err(Error::NoHub {
                path: root.to_owned(),
            });
        }
        match DataDir::lock(root) {
            Ok(dir) => Ok(Some(Self::Offline(
                dir,
                encryption::read(encryption_config, root)?,
            ))),
            Err(Error::Locked { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// What happens if the backup file already exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingFile {
    /// The file is kept, and the backup fails.
    Keep,
    /// The backup replaces the file once it is complete.
    Replace,
}

/// Makes a running control plane serve backups of itself.
pub(crate) fn serve(plane: &ControlPlane) {
    // The handler may outlive the control plane, so it must not keep the data directory open.
    let (keys, store) = (Arc::downgrade(&plane.keys), plane.store.clone());
    let handler = move || {
        let Some(keys) = keys.upgrade() else {
            let mut response = Response::new(Body::from("the hub is shutting down\n"));
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            return response;
        };
        let (sender, mut receiver) = mpsc::channel(CHUNK_QUEUE_LEN);
        let store = store.clone();
        tokio::task::spawn_blocking(move || {
            let out = ChunkWriter {
                sender: sender.clone(),
                chunk: BytesMut::new(),
            };
            if let Err(error) = write_archive(out, keys.as_ref(), |disk| store.backup(disk)) {
                tracing::warn!(%error, "backup failed");
                // The client may have disconnected.
                sender.blocking_send(Err(error)).ok();
            }
        });
        Response::new(Body::from_stream(futures::stream::poll_fn(move |context| {
            receiver.poll_recv(context)
        })))
    };
    plane.server.add_path(BACKUP_PATH, Arc::new(handler));
}

/// Writes the response body to a channel in chunks.
struct ChunkWriter {
    sender: mpsc::Sender<Result<Bytes, BoxError>>,
    chunk: BytesMut,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.chunk.extend_from_slice(bytes);
        if self.chunk.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = self.chunk.split().freeze();
        self.sender
            .blocking_send(Ok(chunk))
            .map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
    }
}

fn write_archive(
    out: impl Write + Send + 'static,
    keys: &dyn Disk,
    objects: impl FnOnce(&dyn Disk) -> Result<BackupInfo, OpenError>,
) -> Result<(), BoxError> {
    let archive = Archive::new(out)?;
    let dir = archive.folder(PKI_DIR)?;
    let is_key_file =
        |name: &String| name.ends_with(".key") || name.ends_with(".crt") || name == crate::release::FILE;
    for name in keys.list()?.into_iter().filter(is_key_file) {
        dir.create(&name)?.write_at(0, &keys.read(&name)?)?;
    }
    let info = objects(&archive.folder(STORE_DIR)?)?;
    archive.finish(info)?;
    Ok(())
}

/// Writes a backup to a file that only its owner can read. The file is complete, verified and durable, or not created
/// at all. `progress` is called with the number of bytes so far.
///
/// # Errors
/// Returns [`Error::Exists`] if the file exists, [`Error::File`] if it cannot be written, [`Error::Client`] if the hub
/// fails, and [`Error::Archive`] if the download was truncated.
pub async fn backup(
    backup_source: BackupSource,
    path: &Path,
    existing: ExistingFile,
    progress: &mut (dyn FnMut(u64) + Send),
) -> Result<Contents, Error> {
    let failed = |source| Error::File {
        path: path.to_owned(),
        source,
    };
    let exists = || Error::Exists {
        path: path.to_owned(),
    };
    if existing == ExistingFile::Keep && path.symlink_metadata().is_ok() {
        return Err(exists());
    }
    let parent_dir = match path.parent() {
        Some(parent_dir) if !parent_dir.as_os_str().is_empty() => parent_dir,
        _ => Path::new("."),
    };
    let mut file = NamedTempFile::new_in(parent_dir).map_err(failed)?;
    match backup_source {
        BackupSource::Running(client) => {
            let mut chunks = client.download(BACKUP_PATH).await?;
            let mut bytes = 0;
            while let Some(chunk) = chunks.try_next().await? {
                file.write_all(&chunk).map_err(failed)?;
                bytes += chunk.len() as u64;
                progress(bytes);
            }
        }
        BackupSource::Offline(dir, encryption) => {
            let open = |part| SystemDisk::open(&dir.root().join(part)).map_err(failed);
            let (keys, objects) = (open(PKI_DIR)?, open(STORE_DIR)?);
            let out = io::BufWriter::new(file.reopen().map_err(failed)?);
            write_archive(out, &keys, |disk| {
                Store::backup_closed(&objects, disk, &encryption)
            })
            .map_err(|error| failed(io::Error::other(error)))?;
        }
    }
    file.as_file().sync_all().map_err(failed)?;
    let contents = verify(file.as_file_mut(), path)?;
    progress(contents.bytes);
    match existing {
        ExistingFile::Keep => file.persist_noclobber(path).map_err(|error| {
            if error.error.kind() == io::ErrorKind::AlreadyExists {
                exists()
            } else {
                failed(error.error)
            }
        })?,
        ExistingFile::Replace => file.persist(path).map_err(|error| failed(error.error))?,
    };
    data_dir::sync_dir(parent_dir).map_err(failed)?;
    Ok(contents)
}

/// Like [`backup`], for a control plane in this process. Blocks. Until the file is complete, its name starts with
/// `partial_prefix`.
pub(crate) fn write_local(plane: &ControlPlane, path: &Path, partial_prefix: &str) -> Result<(), Error> {
    let failed = |source| Error::File {
        path: path.to_owned(),
        source,
    };
    let dir = path.parent().unwrap_or(Path::new("."));
    let mut file = NamedTempFile::with_prefix_in(partial_prefix, dir).map_err(failed)?;
    let out = io::BufWriter::new(file.reopen().map_err(failed)?);
    write_archive(out, plane.keys.as_ref(), |disk| plane.store.backup(disk))
        .map_err(|error| failed(io::Error::other(error)))?;
    file.as_file().sync_all().map_err(failed)?;
    verify(file.as_file_mut(), path)?;
    file.persist(path).map_err(|error| failed(error.error))?;
    data_dir::sync_dir(dir).map_err(failed)
}

/// Verifies that a file is a complete backup.
fn verify(file: &mut File, path: &Path) -> Result<Contents, Error> {
    file.rewind().map_err(|source| Error::File {
        path: path.to_owned(),
        source,
    })?;
    unpack(&mut io::BufReader::new(file), &mut |_| Ok(None)).map_err(|source| Error::Archive {
        path: path.to_owned(),
        source,
    })
}

/// The result of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    pub contents: Contents,
    /// The number of clusters that keep objects unknown to the backup until a user releases them.
    pub clusters: usize,
}

/// Creates a hub's data directory from a backup. The backup is unpacked and checked in a staging directory beside it,
/// which is then renamed. The store begins a new incarnation, and its clusters keep the objects that it does not know
/// ([`HOLD_ORPHANS`]).
///
/// # Errors
/// Returns [`Error::NotEmpty`] if the directory is not empty, [`Error::Archive`] or [`Error::Incomplete`] if the file
/// is not a complete backup of a hub, or the error of a component that cannot be opened.
pub async fn restore(
    path: &Path,
    root: &Path,
    encryption_config: Option<&Path>,
    env: &Env,
) -> Result<Restored, Error> {
    let file_error = |source| Error::File {
        path: path.to_owned(),
        source,
    };
    ensure_empty(root)?;
    verify(&mut File::open(path).map_err(file_error)?, path)?;
    let encryption = encryption::read(encryption_config, root)?;
    let staging_dir = staging_dir(root)?;
    let dir = DataDir::lock(&staging_dir)?;
    let failed = |source| Error::Directory {
        path: root.to_owned(),
        source,
    };
    for part in [PKI_DIR, STORE_DIR] {
        // Remove the leftovers of an interrupted restore.
        match std::fs::remove_dir_all(staging_dir.join(part)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
    }
    let unpacked = unpack_into(path, &staging_dir, encryption, env)
        .await
        .and_then(|unpacked| {
            ensure_empty(root)?;
            std::fs::rename(&staging_dir, root)
                .and_then(|()| data_dir::sync_dir(root.parent().unwrap_or(Path::new(""))))
                .map_err(failed)?;
            Ok(unpacked)
        });
    if unpacked.is_err() {
        // The staging directory holds keys. The original error is returned even if this cleanup fails.
        std::fs::remove_dir_all(&staging_dir).ok();
    }
    drop(dir);
    let (contents, clusters) = unpacked?;
    Ok(Restored { contents, clusters })
}

/// Unpacks a backup into a directory, and opens its store once.
async fn unpack_into(
    path: &Path,
    dir: &Path,
    encryption: Encryption,
    env: &Env,
) -> Result<(Contents, usize), Error> {
    let mut disks: Vec<(String, Arc<SystemDisk>)> = Vec::new();
    let mut file = io::BufReader::new(File::open(path).map_err(|source| Error::File {
        path: path.to_owned(),
        source,
    })?);
    let contents = unpack(&mut file, &mut |name| {
        if ![PKI_DIR, STORE_DIR].contains(&name) {
            return Err(io::Error::other(format!(
                "its entry {name:?} was written by a newer version"
            )));
        }
        let disk = Arc::new(SystemDisk::open(&dir.join(name))?);
        disks.push((name.to_owned(), disk.clone()));
        Ok(Some(disk))
    })
    .map_err(|source| {
        if let ArchiveError::Unpack(source) = source {
            let path = dir.to_owned();
            return Error::Directory { path, source };
        }
        let path = path.to_owned();
        Error::Archive { path, source }
    })?;
    let incomplete = |missing: &str| Error::Incomplete {
        path: path.to_owned(),
        missing: missing.to_owned(),
    };
    let mut take = |name: &str| {
        let index = disks.iter().position(|(found, _)| found == name);
        index
            .map(|index| disks.swap_remove(index).1)
            .ok_or_else(|| incomplete(name))
    };
    let (keys, objects) = (take(PKI_DIR)?, take(STORE_DIR)?);
    let found = keys.list().map_err(|source| Error::Directory {
        path: dir.join(PKI_DIR),
        source,
    })?;
    if let Some(missing) = REQUIRED_KEY_FILES
        .iter()
        .find(|name| !found.iter().any(|it| it == *name))
    {
        return Err(incomplete(missing));
    }
    let pki = Pki::load_or_create(keys.as_ref(), &[], env)?;
    let options = Options {
        new_incarnation: true,
        encryption,
        ..Options::new(env.clone())
    };
    let store = Store::open(objects, options, Mode::Inline).map_err(|source| Error::Store {
        path: dir.join(STORE_DIR),
        source,
    })?;
    let annotated = apiserver::during_startup(hold_orphans(&store, &pki, env)).await;
    store.close().await;
    Ok((contents, annotated?))
}

/// Annotates all clusters to keep their orphans, which may be newer than the backup.
async fn hold_orphans(store: &Arc<Store>, pki: &Pki, env: &Env) -> Result<usize, Error> {
    let server = start_api_server(store, pki, env, None, &Settings::default()).await?;
    let client = Client::from_service(server.client_service(UserInfo::loopback()));
    let reason = format!(
        "restored from a backup at {}",
        machinery::conditions::time(env.now())
    );
    let patch = json!({"metadata": {"annotations": {HOLD_ORPHANS: reason}}});
    let mut clusters = 0;
    for resource in [&MANAGED_CLUSTERS, &REGISTRATION_REQUESTS] {
        let listed = client.list_all(resource, None, &ListOptions::default()).await;
        let objects = match listed {
            Ok(listed) => listed.items,
            // The hub's CRDs were never installed.
            Err(error) if error.is_not_found() => continue,
            Err(error) => return Err(error.into()),
        };
        for object in objects {
            let namespace = Some(meta::namespace(&object)).filter(|namespace| !namespace.is_empty());
            client
                .patch(
                    resource,
                    namespace,
                    meta::name(&object),
                    None,
                    Patch::Merge,
                    &patch,
                )
                .await
                .map_err(|source| Error::Object {
                    object: format!(
                        "the restore annotation of {} {:?}",
                        resource.kind,
                        meta::name(&object)
                    ),
                    source,
                })?;
            clusters += usize::from(*resource == MANAGED_CLUSTERS);
        }
    }
    Ok(clusters)
}

fn ensure_empty(root: &Path) -> Result<(), Error> {
    let failed = |source| Error::Directory {
        path: root.to_owned(),
        source,
    };
    let entries = match std::fs::read_dir(root) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(failed)?,
    };
    let mut names = entries
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect::<io::Result<Vec<_>>>()
        .map_err(failed)?;
    names.sort();
    if names.is_empty() {
        return Ok(());
    }
    Err(Error::NotEmpty {
        path: root.to_owned(),
        names: names.join(", "),
    })
}

/// Returns the staging directory for restoring into `root`.
fn staging_dir(root: &Path) -> Result<PathBuf, Error> {
    let name = root.file_name().ok_or_else(|| Error::Directory {
        path: root.to_owned(),
        source: io::Error::new(io::ErrorKind::InvalidInput, "the path has no file name"),
    })?;
    let mut hidden = std::ffi::OsString::from(".");
    hidden.push(name);
    hidden.push(".restoring");
    Ok(root.with_file_name(hidden))
}

#[cfg(test)]
mod tests {
    use storage_api::Revision;

    use super::*;

    #[tokio::test]
    async fn a_failed_restore_leaves_no_keys_behind() {
        let info = BackupInfo {
            revision: Revision(7),
            objects: 0,
        };
        for (parts, part) in [
            (&[PKI_DIR, STORE_DIR][..], "ca.key"),
            (&[PKI_DIR], STORE_DIR),
            (&[PKI_DIR, "later"], "later"),
        ] {
            let dir = tempfile::tempdir().expect("a temp dir");
            let (file, root) = (dir.path().join("file"), dir.path().join("hub"));
            let archive = Archive::new(File::create(&file).expect("a file")).expect("writable");
            for part in parts {
                let disk = archive.folder(part).expect("writable");
                disk.create("sa.key").expect("writable");
            }
            archive.finish(info).expect("writable");
            let error = restore(&file, &root, None, &Env::system())
                .await
                .expect_err("not the backup of a hub");
            let message = runtime::Chain(&error).to_string();
            assert!(message.contains(part), "{message}");
            let left = std::fs::read_dir(dir.path()).expect("readable").count();
            assert_eq!(left, 1, "only the backup file remains: {message}");
        }
    }
}
