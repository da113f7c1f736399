//! Lists and fetches the OCI artifacts that `flux push artifact` makes.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::time::Duration;

use flate2::read::MultiGzDecoder;
use futures::TryStreamExt as _;
use oci_client::client::{Certificate, CertificateEncoding, ClientConfig, ClientProtocol};
use oci_client::secrets::RegistryAuth;
use oci_client::{Client, Reference};
use runtime::Chain;

use crate::checkout::{Checkout, MAX_BYTES, unpack};
use crate::refs::{self, Refs, Target};
use crate::repository::Remote;
use crate::tool;

const IO_TIMEOUT: Duration = Duration::from_secs(30);
const TAGS_PER_PAGE: usize = 1_000;

fn failed(error: impl std::error::Error + 'static) -> String {
    Chain(&error).to_string()
}

fn connect(remote: &Remote<'_>) -> Result<(Client, RegistryAuth), String> {
    let _already_installed = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let ca = remote.credentials.ca().map(|pem| Certificate {
        encoding: CertificateEncoding::Pem,
        data: pem.into(),
    });
    let config = ClientConfig {
        protocol: if remote.spec.insecure {
            ClientProtocol::Http
        } else {
            ClientProtocol::Https
        },
        extra_root_certificates: Vec::from_iter(ca),
        connect_timeout: Some(IO_TIMEOUT),
        read_timeout: Some(IO_TIMEOUT),
        ..ClientConfig::default()
    };
    let auth = match (
        remote.credentials.get("bearerToken"),
        remote.credentials.basic(remote.spec.url),
    ) {
        (Some(token), _) => RegistryAuth::Bearer(token.to_owned()),
        (None, Some((user, password))) => RegistryAuth::Basic(user, password),
        (None, None) => RegistryAuth::Anonymous,
    };
    Ok((Client::try_from(config).map_err(failed)?, auth))
}

/// `version` is a tag or a digest.
fn reference(remote: &Remote<'_>, version: &str) -> Result<Reference, String> {
    if !version
        .chars()
        .all(|it| it.is_ascii_alphanumeric() || "._-:".contains(it))
    {
        return Err(format!("{version:?} is no tag, digest or semver range"));
    }
    // Parsing the URL would take a host without a dot for a user of Docker Hub.
    let (host, name) = remote
        .spec
        .url
        .trim_start_matches("oci://")
        .split_once('/')
        .unwrap_or_default();
    let build = if version.contains(':') {
        Reference::with_digest
    } else {
        Reference::with_tag
    };
    Ok(build(
        host.to_owned(),
        name.trim_end_matches('/').to_owned(),
        version.to_owned(),
    ))
}

/// Resolves the Source's own ref, because each digest takes a request.
pub(crate) async fn list(remote: &Remote<'_>) -> Result<Refs, String> {
    let ((client, auth), mut tags) = (connect(remote)?, BTreeSet::new());
    let mut version = if remote.spec.reference.is_empty() {
        "latest"
    } else {
        remote.spec.reference
    };
    if refs::is_range(version) {
        let (repository, mut last) = (reference(remote, "latest")?, None::<String>);
        // A registry may return shorter pages, or ignore `last`.
        loop {
            let page = client
                .list_tags(&repository, &auth, Some(TAGS_PER_PAGE), last.as_deref())
                .await
                .map_err(failed)?;
            last = page.tags.last().filter(|it| !tags.contains(*it)).cloned();
            tags.extend(page.tags);
            if last.is_none() {
                break;
            }
        }
        if !tags.contains(version) {
            version = refs::highest(version, tags.iter().map(String::as_str))?;
        }
    }
    let digest = client
        .fetch_manifest_digest(&reference(remote, version)?, &auth)
        .await
        .map_err(failed)?;
    let target = if version.contains(':') {
        Target::new("", version)
    } else {
        Target::new(version, &digest)
    };
    Ok(Refs([(remote.spec.reference.to_owned(), target)].into()))
}

pub(crate) async fn fetch(remote: &Remote<'_>, target: &Target) -> Result<Checkout, String> {
    let ((client, auth), artifact) = (connect(remote)?, reference(remote, &target.id)?);
    let (manifest, _) = client
        .pull_image_manifest(&artifact, &auth)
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
    let files =
        tool::blocking(move || unpack(MultiGzDecoder::new(File::open(path).map_err(failed)?))).await?;
    Ok(Checkout {
        target: target.clone(),
        author,
        subject,
        parents: Vec::new(),
        files,
        logs: tokio::sync::Mutex::default(),
    })
}
