//! Finds a chart in an HTTP repository or an OCI registry. `helm pull` would go to any host that they name.

use std::collections::BTreeMap;
use std::sync::Arc;

use adoption::{Describe as _, Finding};
use fleet_api::chart_version::is_exact;
use fleet_api::entry::Digest;
use machinery::json::{entries, items, text};
use oci_client::manifest::OciImageManifest;
use oci_client::secrets::RegistryAuth;
use reqwest::Url;
use serde_json::Value;

use super::request::{Fetched, Resource};
use super::{Address, Input, Registry, Remotes, file_of, unauthorized};

const CHART_LAYERS: [&str; 2] = [
    "application/vnd.cncf.helm.chart.content.v1.tar+gzip",
    "application/tar+gzip",
];

/// The URLs of a repository's charts, by name and version.
pub(super) struct Index(BTreeMap<String, BTreeMap<String, String>>);

impl Index {
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let documents = Value::from(application::documents(bytes, &mut |_| {})?);
        let release = |it: &Value| (text(&it["version"]).to_owned(), text(&it["urls"][0]).to_owned());
        Ok(Self(
            entries(&documents[0]["entries"])
                .map(|(name, all)| (name.clone(), items(all).map(release).collect()))
                .collect(),
        ))
    }

    fn find(&self, name: &str, range: &str) -> Option<&String> {
        let versions = self.0.get(name)?;
        versions.get(range).or_else(|| {
            versions.get(gotemplate::highest_version(
                range,
                versions.keys().map(String::as_str),
            )?)
        })
    }
}

/// Returns where a registry's challenge says to get a token.
fn token_url(challenge: &str, repository: &str) -> Option<Url> {
    let challenges = http_auth::parse_challenges(challenge).ok()?;
    let bearer = challenges
        .iter()
        .find(|it| it.scheme.eq_ignore_ascii_case("bearer"))?;
    let parameter = |name| {
        bearer
            .params
            .iter()
            .find(|it| it.0.eq_ignore_ascii_case(name))
            .map(|it| it.1.to_unescaped())
    };
    let service = parameter("service").map(|it| ("service", it));
    Url::parse_with_params(
        &parameter("realm")?,
        service
            .into_iter()
            .chain([("scope", format!("repository:{repository}:pull"))]),
    )
    .ok()
}

fn json_of(bytes: &[u8]) -> Result<Value, Finding> {
    serde_json::from_slice(bytes)
        .map_err(|error| format!("the registry's response is not JSON: {error}").into())
}

/// Returns the digest of the manifest that a name such as `web@sha256:…` pins.
pub(super) fn pinned_digest(name: &str) -> Option<&str> {
    Some(name.split_once('@')?.1)
}

fn verify(fetched: Fetched, expected: &str) -> Result<(Digest, Arc<[u8]>), Finding> {
    let file = Some(file_of(fetched)?).filter(|it| it.0.to_string() == expected);
    file.ok_or_else(|| format!("the download does not have the digest {expected}").into())
}

impl Remotes {
    /// Returns the archive of a chart. `version` may be a range, or empty for the newest. A [`pinned_digest`] overrides it.
    pub(crate) fn chart(&self, repo: &str, name: &str, version: &str) -> Result<Arc<[u8]>, Finding> {
        let (repo, version) = (
            repo.trim_end_matches('/'),
            if version.is_empty() { "*" } else { version },
        );
        let found = self.as_project(&Resource::Index, repo, |it| {
            if repo.starts_with("oci://") {
                it.pull(&format!("{repo}/{name}"), version, pinned_digest(name))
            } else {
                it.download(repo, name, version)
            }
        });
        let (digest, archive) = found.within(format!("chart {name} {version}"))?;
        let input = Input::Chart {
            repo: repo.to_owned(),
            name: name.to_owned(),
            version: version.to_owned(),
        };
        self.record(input, digest.to_string(), archive.len() as u64)?;
        Ok(archive)
    }

    fn download(&self, repo: &str, name: &str, version: &str) -> Result<(Digest, Arc<[u8]>), Finding> {
        let url = format!("{repo}/index.yaml");
        let Fetched::Index(index) = self.fetch(&Resource::Index, &url, None)? else {
            return Err(unauthorized());
        };
        let found = index
            .find(name, version)
            .and_then(|it| Url::parse(&url).ok()?.join(it).ok());
        file_of(self.fetch(
            &Resource::File,
            found.ok_or("it is not in the repository's index")?.as_str(),
            None,
        )?)
    }

    fn pull(&self, url: &str, version: &str, pinned: Option<&str>) -> Result<(Digest, Arc<[u8]>), Finding> {
        self.check(url)?;
        let repository = helm::registry::Repository {
            url,
            plain_http: self.access.insecure,
            ca: None,
            auth: RegistryAuth::Anonymous,
        };
        let (api, reference) = (repository.api()?, repository.reference("latest")?);
        let mut registry = Registry {
            origin: Address::parse(&api)?.origin,
            credentials: self.credentials_for(&Address::parse(url)?),
            token: None,
        };
        let mut get = |resource: &Resource, url: String| {
            let fetched = self.fetch(resource, &url, Some(&registry))?;
            let Fetched::Challenge(challenge) = &fetched else {
                return Ok(fetched);
            };
            let realm = token_url(challenge, reference.repository()).ok_or_else(unauthorized)?;
            let issuer = Registry {
                origin: self
                    .admit(&Resource::File, realm.as_str(), Some(&registry))?
                    .origin,
                credentials: registry.credentials.clone(),
                token: None,
            };
            let (_, issued) = file_of(self.fetch(&Resource::File, realm.as_str(), Some(&issuer))?)?;
            let issued = json_of(&issued)?;
            registry.token = issued["token"]
                .as_str()
                .or(issued["access_token"].as_str())
                .map(str::to_owned);
            self.fetch(resource, &url, Some(&registry))
        };
        let mut tag = version.replace('+', "_");
        if pinned.is_none() && !is_exact(version) {
            let (mut tags, mut next, mut pages) = (
                std::collections::BTreeSet::new(),
                Some(format!("{api}/tags/list")),
                0..helm::registry::MAX_PAGES,
            );
            while let Some(url) = next {
                pages.next().ok_or_else(|| {
                    format!(
                        "the list of tags has more than {} pages",
                        helm::registry::MAX_PAGES
                    )
                })?;
                let Fetched::Tags(page) = get(&Resource::Tags, url)? else {
                    return Err(unauthorized());
                };
                tags.extend(page.tags.iter().cloned());
                next = page.next.as_ref().map(Url::to_string);
            }
            helm::registry::highest_tag(version, &tags)?.clone_into(&mut tag);
        }
        let fetched = get(
            &Resource::File,
            format!("{api}/manifests/{}", pinned.unwrap_or(&tag)),
        )?;
        let (_, manifest) = match pinned {
            Some(digest) => verify(fetched, digest)?,
            None => file_of(fetched)?,
        };
        let manifest: OciImageManifest = serde_json::from_value(json_of(&manifest)?).unwrap_or_default();
        let layer = manifest
            .layers
            .iter()
            .find(|it| CHART_LAYERS.contains(&&*it.media_type));
        let expected = &*layer.ok_or("the artifact is not a chart")?.digest;
        verify(get(&Resource::File, format!("{api}/blobs/{expected}"))?, expected)
    }
}
