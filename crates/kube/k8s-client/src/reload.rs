//! A client that reloads its kubeconfig when the file is rewritten, for example to rotate a certificate.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kube::config::Kubeconfig as KubeconfigFile;
use tokio::sync::watch;

use crate::client::Client;
use crate::error::{BoxError, Error};
use crate::kubeconfig::{ConfigOverrides, Kubeconfig};
use crate::transport::Transport;

const POLL_INTERVAL: Duration = Duration::from_mins(1);

impl Client {
    /// Creates a client from a kubeconfig file's current context, with paths relative to the file. If the file or a
    /// certificate or key that it references changes, requests use the new contents within a minute. Invalid contents
    /// are ignored, and the reported server name does not change.
    ///
    /// # Errors
    /// [`Error::Config`] for an invalid file.
    pub async fn from_kubeconfig_file(path: &Path) -> Result<Self, Error> {
        Self::from_kubeconfig_files(vec![path.to_owned()]).await
    }

    /// Like [`Client::from_kubeconfig_file`], but merges several files, as for `$KUBECONFIG`.
    pub async fn from_kubeconfig_files(paths: Vec<PathBuf>) -> Result<Self, Error> {
        let contents = read_all(&paths);
        let client = load(paths.clone()).await?;
        let (transports, transport) = watch::channel(client.transport());
        let load = |paths| async { Ok(load(paths).await?.transport()) };
        tokio::spawn(poll_files(paths, contents, transports, load));
        Ok(client.with_transport(Transport::latest(transport)))
    }
}

async fn load(paths: Vec<PathBuf>) -> Result<Client, Error> {
    let kubeconfig = Kubeconfig::read(&paths)?;
    Ok(kubeconfig.resolve(&ConfigOverrides::default()).await?.client)
}

/// Reads all kubeconfigs and the files that they reference, in order to detect changes. An unreadable file counts as
/// empty here. Its error is reported when the kubeconfig is loaded.
fn read_all(paths: &[PathBuf]) -> Vec<Vec<u8>> {
    paths
        .iter()
        .flat_map(|path| read_files(path).unwrap_or_default())
        .collect()
}

/// Reads a kubeconfig and the files that it references. The transport reloads token files itself.
fn read_files(path: &Path) -> Result<Vec<Vec<u8>>, BoxError> {
    let mut contents = vec![std::fs::read(path)?];
    let config = KubeconfigFile::read_from(path).unwrap_or_default();
    let clusters = config.clusters.iter().flat_map(|named| &named.cluster);
    let users = config.auth_infos.iter().flat_map(|named| &named.auth_info);
    let referenced = clusters
        .flat_map(|cluster| &cluster.certificate_authority)
        .chain(users.flat_map(|user| user.client_certificate.iter().chain(&user.client_key)));
    // A missing file is not an error, because it may belong to a context that is not in use.
    contents.extend(referenced.map(|file| std::fs::read(file).unwrap_or_default()));
    Ok(contents)
}

/// Polls the files until the last client is dropped.
async fn poll_files<F, R>(
    paths: Vec<PathBuf>,
    mut contents: Vec<Vec<u8>>,
    transports: watch::Sender<Transport>,
    load: F,
) where
    F: Fn(Vec<PathBuf>) -> R,
    R: Future<Output = Result<Transport, BoxError>>,
{
    loop {
        tokio::select! {
            biased;
            () = transports.closed() => return,
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        let current = read_all(&paths);
        if current == contents {
            continue;
        }
        match load(paths.clone()).await {
            Ok(transport) => {
                tracing::info!(?paths, "kubeconfig changed, using its new credential");
                transports.send_replace(transport);
                contents = current;
            }
            Err(error) => {
                tracing::warn!(?paths, error = %runtime::Chain(&*error), "kubeconfig changed, but the new one is invalid");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fake::{FakeServer, json_response};

    fn responding_with(text: &str) -> Transport {
        let fake = FakeServer::default();
        for _ in 0..10 {
            fake.queue_response(json_response(&json!({"text": text})));
        }
        fake.client().transport()
    }

    #[tokio::test]
    async fn polls_referenced_files_relative_to_the_kubeconfig() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubeconfig");
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        let config = json!({
            "clusters": [
                {"name": "c", "cluster": {"server": "http://127.0.0.1:1"}},
                {"name": "d", "cluster": {"server": "https://127.0.0.1:2", "certificate-authority": "keys/ca"}},
            ],
            "users": [
                {"name": "u", "user": {"tokenFile": "token"}},
                {"name": "v", "user": {"client-certificate": "crt", "client-key": "key"}},
            ],
            "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
            "current-context": "x",
        });
        write("kubeconfig", &config.to_string());
        write("token", "secret");
        std::fs::create_dir(dir.path().join("keys")).unwrap();
        Client::from_kubeconfig_file(&path).await.unwrap();
        let mut contents = read_files(&path).unwrap();
        for (name, is_changed) in [
            ("keys/ca", true),
            ("crt", true),
            ("key", true),
            ("token", false),
            ("other", false),
        ] {
            write(name, "new");
            let current = read_files(&path).unwrap();
            assert_eq!(current != contents, is_changed, "{name}");
            contents = current;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_use_the_last_valid_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubeconfig");
        std::fs::write(&path, "one").unwrap();
        let (transports, transport) = watch::channel(responding_with("one"));
        let load = |paths: Vec<PathBuf>| async move {
            let text = std::fs::read_to_string(&paths[0])?;
            if text == "junk" {
                return Err(BoxError::from("junk"));
            }
            Ok(responding_with(&text))
        };
        let contents = read_files(&path).unwrap();
        let polling = tokio::spawn(poll_files(vec![path.clone()], contents, transports, load));
        let client = FakeServer::default()
            .client()
            .with_transport(Transport::latest(transport));
        for (text, expected) in [
            (Some("two"), "two"),
            (Some("junk"), "two"),
            (None, "two"),
            (Some("three"), "three"),
        ] {
            match text {
                Some(text) => std::fs::write(&path, text).unwrap(),
                None => std::fs::remove_file(&path).unwrap(),
            }
            tokio::time::sleep(POLL_INTERVAL * 2).await;
            assert_eq!(client.get_path("/x").await.unwrap()["text"], expected, "{text:?}");
        }
        drop(client);
        polling.await.unwrap();
    }
}
