//! Connects to an OCI registry, and lists a repository's tags.

use std::collections::BTreeSet;
use std::time::Duration;

use oci_client::client::{Certificate, CertificateEncoding, ClientConfig, ClientProtocol};
use oci_client::secrets::RegistryAuth;
use oci_client::{Client, Reference, RegistryOperation};
use runtime::Chain;

const IO_TIMEOUT: Duration = Duration::from_secs(30);
const TAGS_PER_PAGE: usize = 1_000;
pub const MAX_PAGES: usize = 1_000;
const MAX_RESPONSE_BYTES: usize = 16 << 20;

fn failed(error: impl std::error::Error + 'static) -> String {
    Chain(&error).to_string()
}

/// Begins a client for the requests that `oci_client` does not make.
///
/// # Errors
/// If the CA is not PEM.
pub fn http_builder(ca: Option<&[u8]>) -> Result<reqwest::ClientBuilder, String> {
    let _already_installed = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let cas = ca.map(reqwest::Certificate::from_pem_bundle);
    let builder = reqwest::Client::builder()
        .user_agent("tombolo")
        .timeout(IO_TIMEOUT);
    Ok(builder.tls_certs_merge(cas.transpose().map_err(failed)?.unwrap_or_default()))
}

/// # Errors
/// As for [`body_within`].
pub async fn body(response: reqwest::Response) -> Result<Vec<u8>, String> {
    body_within(response, MAX_RESPONSE_BYTES).await
}

/// # Errors
/// If it cannot be read, or is too large.
pub async fn body_within(mut response: reqwest::Response, limit: usize) -> Result<Vec<u8>, String> {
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
pub struct TagPage {
    pub tags: Vec<String>,
    pub next: Option<reqwest::Url>,
}

impl TagPage {
    /// # Errors
    /// If the response is no such page.
    pub async fn read(response: reqwest::Response) -> Result<Self, String> {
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

/// A repository in a registry.
pub struct Repository<'a> {
    /// `oci://HOST/NAME`.
    pub url: &'a str,
    pub plain_http: bool,
    pub ca: Option<&'a [u8]>,
    pub auth: RegistryAuth,
}

impl Repository<'_> {
    /// # Errors
    /// If the CA is invalid.
    pub fn connect(&self) -> Result<Client, String> {
        let _already_installed = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let ca = self.ca.map(|pem| Certificate {
            encoding: CertificateEncoding::Pem,
            data: pem.into(),
        });
        let config = ClientConfig {
            protocol: if self.plain_http {
                ClientProtocol::Http
            } else {
                ClientProtocol::Https
            },
            extra_root_certificates: Vec::from_iter(ca),
            connect_timeout: Some(IO_TIMEOUT),
            read_timeout: Some(IO_TIMEOUT),
            ..ClientConfig::default()
        };
        Client::try_from(config).map_err(failed)
    }

    /// `version` is a tag or a digest.
    ///
    /// # Errors
    /// If it is neither.
    pub fn reference(&self, version: &str) -> Result<Reference, String> {
        if !version
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "._-:".contains(it))
        {
            return Err(format!("{version:?} is no tag, digest or semver range"));
        }
        let (host, name) = self.host_and_name()?;
        let build = if version.contains(':') {
            Reference::with_digest
        } else {
            Reference::with_tag
        };
        Ok(build(host, name, version.to_owned()))
    }

    /// Returns the repository's URL in the registry's API.
    ///
    /// # Errors
    /// If its own URL is invalid.
    pub fn api(&self) -> Result<String, String> {
        let reference = self.reference("latest")?;
        let scheme = if self.plain_http { "http" } else { "https" };
        let (host, name) = (reference.resolve_registry(), reference.repository());
        Ok(format!("{scheme}://{host}/v2/{name}"))
    }

    /// `Reference::from_str` would take a host without a dot for a user of Docker Hub, and send the credentials there.
    fn host_and_name(&self) -> Result<(String, String), String> {
        let url = reqwest::Url::parse(self.url).map_err(|error| format!("invalid URL: {error}"))?;
        let host = url.host_str().ok_or("the URL has no host")?;
        let port = url.port().map(|it| format!(":{it}")).unwrap_or_default();
        // A chart's name may end in a tag or digest.
        let name = url.path().split([':', '@']).next().unwrap_or_default();
        Ok((format!("{host}{port}"), name.trim_matches('/').to_owned()))
    }

    /// # Errors
    /// If the registry cannot be read.
    pub async fn tags(&self, client: &Client) -> Result<BTreeSet<String>, String> {
        let (repository, http) = (
            self.reference("latest")?,
            http_builder(self.ca)?.build().map_err(failed)?,
        );
        let auth = &self.auth;
        let token = client
            .auth(&repository, auth, RegistryOperation::Pull)
            .await
            .map_err(failed)?;
        let mut url: reqwest::Url = format!("{}/tags/list?n={TAGS_PER_PAGE}", self.api()?)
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
}

/// Returns the highest tag in a range. A tag cannot have a `+`, so Helm and Flux write `_` for it.
///
/// # Errors
/// If none matches.
pub fn highest_tag<'a>(range: &str, tags: &'a BTreeSet<String>) -> Result<&'a str, String> {
    let versions = std::collections::BTreeMap::from_iter(tags.iter().map(|it| (it.replace('_', "+"), it)));
    let highest = gotemplate::highest_version(range, versions.keys().map(String::as_str));
    Ok(versions[highest.ok_or_else(|| format!("no tag matches the semver range {range:?}"))?])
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
    fn requests_go_to_the_host_in_the_url() {
        for (url, host, name) in [
            ("oci://harbor/charts/web", "harbor", "charts/web"),
            ("oci://harbor/web/", "harbor", "web"),
            ("oci://harbor/web@sha256:1f", "harbor", "web"),
            ("oci://harbor:443/web", "harbor:443", "web"),
            ("oci://localhost/web", "localhost", "web"),
            ("oci://[fd00::1]:5000/web", "[fd00::1]:5000", "web"),
            ("oci://registry.example/a/web", "registry.example", "a/web"),
            ("oci://docker.io/acme/web", "index.docker.io", "acme/web"),
        ] {
            let repository = Repository {
                url,
                plain_http: false,
                ca: None,
                auth: RegistryAuth::Anonymous,
            };
            assert_eq!(repository.api(), Ok(format!("https://{host}/v2/{name}")));
            for version in ["1.0.0", "sha256:1f"] {
                let reference = repository.reference(version).unwrap();
                assert_eq!(
                    (reference.resolve_registry(), reference.repository()),
                    (host, name)
                );
            }
        }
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
