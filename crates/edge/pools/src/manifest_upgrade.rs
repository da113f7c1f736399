//! The YurtStaticSet worker: replaces a static pod's manifest, and restores it unless the controller confirms in time
//! that the new pod is ready.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use edge_api::keys::STATIC_POD_HASH_ANNOTATION;
use k8s_client::CancellationToken;
use machinery::meta;
use serde_json::Value;

const POLL_PERIOD: Duration = Duration::from_millis(500);

/// The upgrade of one manifest.
#[derive(Debug, Clone)]
pub struct ManifestUpgrade {
    /// The hash annotation of the new manifest.
    pub hash: String,
    /// The new manifest. The file may hold an older manifest for a while, because ConfigMap volumes update with a
    /// delay.
    pub source: PathBuf,
    /// The manifest that the kubelet reads. It must exist, and describe the same pod.
    pub target: PathBuf,
    /// A file that holds the hash once the new pod is ready.
    pub confirmation: PathBuf,
    /// The timeout for the source, and then again for the confirmation.
    pub timeout: Duration,
}

#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    /// A file cannot be read or written.
    #[error("cannot {verb} {}", path.display())]
    File {
        verb: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The wait ended before the source manifest had the expected hash. Nothing was changed.
    #[error("{} is not a manifest with the hash {hash}", path.display())]
    Source {
        path: PathBuf,
        /// The expected hash.
        hash: String,
    },
    /// The target manifest describes a different pod. Nothing was changed.
    #[error("{} is the manifest of {found:?}, not of {expected:?}; check spec.staticPodManifest", path.display())]
    OtherPod {
        path: PathBuf,
        /// The target's pod, as `namespace/name`.
        found: String,
        /// The pod in the source manifest, as `namespace/name`.
        expected: String,
    },
    /// The confirmation timed out, or the worker was stopped.
    #[error("the new pod was not ready after {} s, so the previous manifest was restored", .0.as_secs())]
    RolledBack(Duration),
}

fn file_error(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> UpgradeError {
    let path = path.to_owned();
    move |source| UpgradeError::File { verb, path, source }
}

impl ManifestUpgrade {
    /// Upgrades the manifest. The target is replaced atomically.
    pub async fn run(&self, stop: &CancellationToken) -> Result<(), UpgradeError> {
        let has_hash = |text: &[u8]| {
            meta::annotation(&parse_manifest(text), STATIC_POD_HASH_ANNOTATION) == Some(&self.hash)
        };
        let new = self
            .wait_for_content(&self.source, has_hash, stop)
            .await
            .ok_or_else(|| UpgradeError::Source {
                path: self.source.clone(),
                hash: self.hash.clone(),
            })?;
        let old = fs::read(&self.target).map_err(file_error("read", &self.target))?;
        let (found, expected) = (pod_name(&old), pod_name(&new));
        if found != expected {
            return Err(UpgradeError::OtherPod {
                path: self.target.clone(),
                found,
                expected,
            });
        }
        let backup = self.hidden_path("previous");
        // Keep an existing backup if the target already has the new hash. In that case an earlier worker was killed
        // halfway, and only its backup still holds the old manifest.
        if !has_hash(&old) || !backup.exists() {
            self.write_atomically(&backup, &old)?;
        }
        self.write_atomically(&self.target, &new)?;
        let started = tokio::time::Instant::now();
        let confirms = |text: &[u8]| text.trim_ascii() == self.hash.as_bytes();
        if self
            .wait_for_content(&self.confirmation, confirms, stop)
            .await
            .is_some()
        {
            return fs::remove_file(&backup).map_err(file_error("remove", &backup));
        }
        self.rename_durably(&backup, &self.target)
            .map_err(file_error("restore", &self.target))?;
        Err(UpgradeError::RolledBack(started.elapsed()))
    }

    async fn wait_for_content(
        &self,
        path: &Path,
        predicate: impl Fn(&[u8]) -> bool,
        stop: &CancellationToken,
    ) -> Option<Vec<u8>> {
        let poll = async {
            loop {
                match fs::read(path) {
                    Ok(text) if predicate(&text) => return text,
                    Ok(_) | Err(_) => tokio::time::sleep(POLL_PERIOD).await,
                }
            }
        };
        stop.run_until_cancelled(tokio::time::timeout(self.timeout, poll))
            .await?
            .ok()
    }

    /// A file beside the target that the kubelet ignores, because its name begins with a dot.
    fn hidden_path(&self, suffix: &str) -> PathBuf {
        let name = self.target.file_name().unwrap_or_default().to_string_lossy();
        self.target.with_file_name(format!(".{name}.{suffix}"))
    }

    fn write_atomically(&self, path: &Path, text: &[u8]) -> Result<(), UpgradeError> {
        let temporary = self.hidden_path("new");
        let write = || {
            let mut file = clock::disk::create_private(&temporary)?;
            file.set_permissions(fs::metadata(&self.target)?.permissions())?;
            file.write_all(text)?;
            file.sync_all()?;
            self.rename_durably(&temporary, path)
        };
        write().map_err(file_error("write", path))
    }

    fn rename_durably(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)?;
        let folder = self.target.parent().filter(|it| !it.as_os_str().is_empty());
        File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
    }
}

/// Parses a manifest. Returns null if it is invalid.
fn parse_manifest(text: &[u8]) -> Value {
    let (text, budget) = (String::from_utf8_lossy(text), codec::MemoryBudget::default());
    let documents = codec::yaml::parse_with(&text, codec::yaml::Duplicates::LastWins, &budget);
    documents
        .unwrap_or_default()
        .into_iter()
        .find(Value::is_object)
        .unwrap_or_default()
}

fn pod_name(text: &[u8]) -> String {
    let pod = parse_manifest(text);
    let namespace = Some(meta::namespace(&pod)).filter(|it| !it.is_empty());
    format!("{}/{}", namespace.unwrap_or("default"), meta::name(&pod))
}
