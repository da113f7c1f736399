//! Lists and fetches the OCI artifacts that `flux push artifact` makes.

use std::fs::File;
use std::io::Write as _;

use flate2::read::MultiGzDecoder;
use futures::TryStreamExt as _;
use helm::registry::{self, Repository};
use oci_client::secrets::RegistryAuth;
use runtime::Chain;

use super::credentials::Credentials;
use super::refs::{self, Refs, Target};
use super::tree::{MAX_BYTES, Tree};
use crate::backend::{Checkout, Remote};
use crate::tool;

fn failed(error: impl std::error::Error + 'static) -> String {
    Chain(&error).to_string()
}

pub(crate) fn http_builder(credentials: &Credentials) -> Result<reqwest::ClientBuilder, String> {
    let builder = registry::http_builder(credentials.ca().map(str::as_bytes))?;
    let Some((certificate, key)) = credentials.get("tls.crt").zip(credentials.get("tls.key")) else {
        return Ok(builder);
    };
    let identity = reqwest::Identity::from_pem(format!("{certificate}\n{key}\n").as_bytes());
    Ok(builder
        .identity(identity.map_err(|_| "tls.crt and tls.key are not a certificate and its key in PEM")?))
}

/// Says what a registry may have missed. `oci_client` cannot present a client certificate.
fn explain(remote: &Remote<'_>, error: String) -> String {
    match remote.credentials.get("tls.crt") {
        Some(_) => {
            format!("{error}; a client certificate is not sent for OCI artifacts, so use a password or token")
        }
        None => error,
    }
}

fn repository<'a>(remote: &'a Remote<'_>) -> Repository<'a> {
    let auth = match (
        remote.credentials.get("bearerToken"),
        remote.credentials.basic(remote.spec.url),
    ) {
        (Some(token), _) => RegistryAuth::Bearer(token.to_owned()),
        (None, Some((user, password))) => RegistryAuth::Basic(user, password),
        (None, None) => RegistryAuth::Anonymous,
    };
    Repository {
        url: remote.spec.url,
        plain_http: remote.spec.insecure,
        ca: remote.credentials.ca().map(str::as_bytes),
        auth,
    }
}

/// Resolves the Source's own ref, because each digest takes a request.
pub(crate) async fn list(remote: &Remote<'_>) -> Result<Refs, String> {
    let repository = repository(remote);
    let client = repository.connect()?;
    let tags;
    let mut version = if remote.spec.reference.is_empty() {
        "latest"
    } else {
        remote.spec.reference
    };
    if refs::is_range(version) {
        tags = repository.tags(&client).await.map_err(|it| explain(remote, it))?;
        if !tags.contains(version) {
            version = registry::highest_tag(version, &tags)?;
        }
    }
    let digest = client
        .fetch_manifest_digest(&repository.reference(version)?, &repository.auth)
        .await
        .map_err(|it| explain(remote, failed(it)))?;
    let target = if version.contains(':') {
        Target::new("", version)
    } else {
        Target::new(version, &digest)
    };
    Ok(Refs([(remote.spec.reference.to_owned(), target)].into()))
}

pub(crate) async fn fetch(remote: &Remote<'_>, target: &Target) -> Result<Checkout, String> {
    let repository = repository(remote);
    let (client, artifact) = (repository.connect()?, repository.reference(&target.id)?);
    let (manifest, _) = client
        .pull_image_manifest(&artifact, &repository.auth)
        .await
        .map_err(failed)?;
    let layer = match &manifest.layers[..] {
        [layer, ..] if layer.media_type.contains("helm") => {
            return Err("this is a Helm chart; deliver it with a HelmChart".to_owned());
        }
        [layer] if layer.media_type.ends_with("gzip") => layer,
        _ => {
            return Err(
                "expected an artifact with one tar+gzip layer, as `flux push artifact` makes".to_owned(),
            );
        }
    };
    let download = tool::workspace()?;
    let path = download.path().join("layer");
    let (mut file, mut size) = (File::create(&path).map_err(failed)?, 0);
    // The stream verifies the digest at its end.
    let mut chunks = client.pull_blob_stream(&artifact, layer).await.map_err(failed)?;
    while let Some(chunk) = chunks.try_next().await.map_err(failed)? {
        size += chunk.len() as u64;
        if size > MAX_BYTES {
            return Err(format!("the artifact is larger than {} MiB", MAX_BYTES >> 20));
        }
        file.write_all(&chunk).map_err(failed)?;
    }
    let mut annotations = manifest.annotations.unwrap_or_default();
    let [author, subject] = ["authors", "revision"].map(|key| {
        annotations
            .remove(&format!("org.opencontainers.image.{key}"))
            .unwrap_or_default()
    });
    let tree = tool::blocking(move || Tree::from_tar(MultiGzDecoder::new(File::open(path).map_err(failed)?)))
        .await?;
    Ok(Checkout {
        target: target.clone(),
        commit: super::commits::commit(&target.id, &author, &subject),
        git_objects: Vec::new(),
        parents: Vec::new(),
        tree: tree.into(),
    })
}
