//! Lists and fetches the OCI artifacts that `flux push artifact` makes.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::time::Duration;

use flate2::read::MultiGzDecoder;
use futures::TryStreamExt as _;
use oci_client::client::{Certificate, CertificateEncoding, ClientConfig, ClientProtocol};
use oci_client::secrets::RegistryAuth;
use oci_client::{Client, Reference, RegistryOperation};
use runtime::Chain;

use super::credentials::Credentials;
use super::refs::{self, Refs, Target};
use super::tree::{MAX_BYTES, Tree};
use crate::backend::{Checkout, Remote};
use crate::tool;

const IO_TIMEOUT: Duration = Duration::from_secs(30);
const TAGS_PER_PAGE: usize = 1_000;
pub(crate) const MAX_PAGES: usize = 1_000;
const MAX_RESPONSE_BYTES: usize = 16 << 20;

fn failed(error: impl std::error::Error + 'static) -> String {
    Chain(&error).to_string()
}

/// Returns a client for the requests that `oci_client` does not make.
pub(crate) fn http_client(credentials: &Credentials) -> Result<reqwest::Client, String> {
    http_builder(credentials)?.build().map_err(failed)
}

pub(crate) fn http_builder(credentials: &Credentials) -> Result<reqwest::ClientBuilder, String> {
    let _already_installed = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let cas = credentials
        .ca()
        .map(|it| reqwest::Certificate::from_pem_bundle(it.as_bytes()));
    let builder = reqwest::Client::builder()
        .user_agent("tombolo")
        .timeout(IO_TIMEOUT);
    Ok(builder.tls_certs_merge(cas.transpose().map_err(failed)?.unwrap_or_default()))
}

pub(crate) async fn body(response: reqwest::Response) -> Result<Vec<u8>, String> {
    body_within(response, MAX_RESPONSE_BYTES).await
}

pub(crate) async fn body_within(mut response: reqwest::Response, limit: usize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|it| failed(it.without_url()))? {
        bytes.extend(chunk);
        if bytes.len() > limit {
            return Err(format!("the response is larger than {} MiB", limit >> 20));
        }
    }
    Ok(bytes)
}

/// Returns the next page that a `Link` header names. Credentials go only to the registry itself.
fn next_page(current: &reqwest::Url, link: &str) -> Option<reqwest::Url> {
    let (target, _) = link
        .split(',')
        .find(|it| it.contains("next"))?
        .trim()
        .strip_prefix('<')?
        .split_once('>')?;
    current
        .join(target)
        .ok()
        .filter(|it| it.origin() == current.origin())
}

/// One page of a repository's tags. Registries differ in what `last` may be, so the next one comes from the `Link` header.
pub(crate) struct TagPage {
    pub(crate) tags: Vec<String>,
    pub(crate) next: Option<reqwest::Url>,
}

impl TagPage {
    pub(crate) async fn read(response: reqwest::Response) -> Result<Self, String> {
        let link = response
            .headers()
            .get(http::header::LINK)
            .and_then(|it| it.to_str().ok());
        let next = link.map(|it| {
            next_page(response.url(), it).ok_or("the registry's list of tags continues on another host")
        });
        let page: serde_json::Value = serde_json::from_slice(&body(response).await?).map_err(failed)?;
        Ok(Self {
            tags: machinery::json::strings(&page["tags"])
                .map(str::to_owned)
                .collect(),
            next: next.transpose()?,
        })
    }
}

async fn list_tags(
    remote: &Remote<'_>,
    client: &Client,
    auth: &RegistryAuth,
) -> Result<BTreeSet<String>, String> {
    let (repository, http) = (reference(remote, "latest")?, http_client(remote.credentials)?);
    let token = client
        .auth(&repository, auth, RegistryOperation::Pull)
        .await
        .map_err(failed)?;
    let scheme = if remote.spec.insecure { "http" } else { "https" };
    let (host, name) = (repository.resolve_registry(), repository.repository());
    let mut url: reqwest::Url = format!("{scheme}://{host}/v2/{name}/tags/list?n={TAGS_PER_PAGE}")
        .parse()
        .map_err(failed)?;
    let mut tags = BTreeSet::new();
    for _ in 0..MAX_PAGES {
        let request = match (&token, auth) {
            (Some(token), _) | (None, RegistryAuth::Bearer(token)) => {
                http.get(url.clone()).bearer_auth(token)
            }
            (None, RegistryAuth::Basic(user, password)) => {
                http.get(url.clone()).basic_auth(user, Some(password))
            }
            (None, RegistryAuth::Anonymous) => http.get(url.clone()),
        };
        let response = request
            .send()
            .await
            .and_then(reqwest::Response::error_for_status)
            .map_err(failed)?;
        let page = TagPage::read(response).await?;
        tags.extend(page.tags);
        match page.next {
            Some(next) => url = next,
            None => return Ok(tags),
        }
    }
    Err(format!("the list of tags has more than {MAX_PAGES} pages"))
}

/// Returns the highest tag in a range. A tag cannot have a `+`, so Helm and Flux write `_` for it.
pub(crate) fn highest_tag<'a>(range: &str, tags: &'a BTreeSet<String>) -> Result<&'a str, String> {
    let versions = std::collections::BTreeMap::from_iter(tags.iter().map(|it| (it.replace('_', "+"), it)));
    Ok(versions[refs::highest(range, versions.keys().map(String::as_str))?])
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
    let (client, auth) = connect(remote)?;
    let tags;
    let mut version = if remote.spec.reference.is_empty() {
        "latest"
    } else {
        remote.spec.reference
    };
    if refs::is_range(version) {
        tags = list_tags(remote, &client, &auth).await?;
        if !tags.contains(version) {
            version = highest_tag(version, &tags)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_may_have_build_metadata() {
        let tags = BTreeSet::from(["0.11.0", "0.12.0_ref.abc", "latest"].map(str::to_owned));
        assert_eq!(highest_tag("0.x", &tags), Ok("0.12.0_ref.abc"));
    }

    #[test]
    fn the_next_page_is_on_the_same_registry() {
        let current = "https://registry.example/v2/a/tags/list?n=1".parse().unwrap();
        for (link, expected) in [
            (r#"</v2/a/tags/list?last=x%3D>; rel="next""#, Some("last=x%3D")),
            (
                "<https://registry.example/v2/a/tags/list?t=1>; rel=next",
                Some("t=1"),
            ),
            (r#"<https://other.example/v2/a/tags/list?t=1>; rel="next""#, None),
            (
                r#"<http://registry.example/v2/a/tags/list?t=1>; rel="next""#,
                None,
            ),
        ] {
            assert_eq!(
                next_page(&current, link).as_ref().and_then(reqwest::Url::query),
                expected,
                "{link}"
            );
        }
    }
}
