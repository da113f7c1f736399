//! The credentials that Argo CD has for URL prefixes. Pure.

use std::collections::BTreeMap;

use adoption::argocd::repository_secret;
use adoption::{Describe as _, Finding};
use machinery::json::{entries, text};
use serde_json::Value;

use super::Address;
use crate::fetch::credentials::Credentials;

struct Entry {
    /// In lower case, as Argo CD compares them.
    prefix: Address,
    is_template: bool,
    project: Option<String>,
    /// `None` for a repository that is public, or that has those of a template.
    credentials: Option<Credentials>,
}

/// Argo CD's repository Secrets and credential templates, with the hosts that it trusts.
#[derive(Default)]
pub(crate) struct Prefixes {
    entries: Vec<Entry>,
    known_hosts: Option<String>,
    /// By host name.
    certificates: BTreeMap<String, String>,
}

fn lowercase(address: &Address) -> Address {
    Address {
        origin: address.origin.clone(),
        segments: address.segments.iter().map(|it| it.to_lowercase()).collect(),
    }
}

/// Returns the prefix that a Secret of Argo CD is for.
fn prefix(secret: &Value) -> Result<Address, Finding> {
    let url = repository_secret::url(secret)
        .ok_or("it is required")
        .at("data.url")?;
    Ok(lowercase(&Address::parse(&url).at("data.url")?))
}

/// Returns that prefix as errors print it, in lower case.
///
/// # Errors
/// If the Secret cannot be used.
pub fn credentials_prefix(secret: &Value) -> Result<String, Finding> {
    Credentials::read(secret)?;
    Ok(prefix(secret)?.to_string())
}

impl Prefixes {
    /// `name` is that of a copy's original.
    pub(crate) fn add(&mut self, kind: &str, name: &str, copy: &Value) -> Result<(), Finding> {
        match (kind, name, repository_secret::secret_type(copy)) {
            ("Secret", _, Some(secret_type)) => self.entries.push(Entry {
                prefix: prefix(copy)?,
                is_template: secret_type != "repository",
                project: repository_secret::project(copy),
                credentials: Credentials::read(copy)?,
            }),
            ("ConfigMap", repository_secret::KNOWN_HOSTS, _) => {
                self.known_hosts = copy["data"]["ssh_known_hosts"].as_str().map(str::to_owned);
            }
            ("ConfigMap", repository_secret::CERTIFICATES, _) => {
                self.certificates
                    .extend(entries(&copy["data"]).map(|it| (it.0.clone(), text(it.1).to_owned())));
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the entry with the longest prefix. Among equals, the project's own comes first, and then a repository's.
    fn find(&self, address: &Address, project: &str) -> Option<&Entry> {
        let address = lowercase(address);
        let usable = self.entries.iter().filter(|it| {
            it.credentials.is_some()
                && address.starts_with(&it.prefix)
                && it.project.as_ref().is_none_or(|it| it == project)
        });
        usable.max_by_key(|it| (it.prefix.segments.len(), it.project.is_some(), !it.is_template))
    }

    pub(crate) fn credentials(&self, address: &Address, project: &str) -> Option<Credentials> {
        self.find(address, project)?.credentials.clone()
    }

    /// Says, for an error, which Secret an address has. It is empty if the root has none at all.
    pub(crate) fn describe(&self, address: &Address, project: &str) -> String {
        match self.find(address, project) {
            Some(it) => format!(" (Argo CD's Secret for {} applies)", it.prefix),
            None if self.entries.is_empty() => String::new(),
            None => " (no Secret of Argo CD applies: it needs whole path segments of this URL, and no other project)".to_owned(),
        }
    }

    /// Adds the host keys or the CA of an address to credentials that have none.
    pub(crate) fn trust(&self, address: &Address, mut credentials: Credentials) -> Credentials {
        let (scheme, authority) = address.origin.split_once("://").unwrap_or_default();
        let (key, value) = match scheme {
            "ssh" => ("known_hosts", self.known_hosts.as_ref()),
            _ => (
                "ca.crt",
                self.certificates
                    .get(authority.split(':').next().unwrap_or_default()),
            ),
        };
        value.inspect(|it| credentials.set_default(key, it));
        credentials
    }

    /// Returns the URLs of the repositories that belong to an AppProject.
    pub(crate) fn repositories_of(&self, project: &str) -> Vec<String> {
        let own = self
            .entries
            .iter()
            .filter(|it| !it.is_template && it.project.as_deref() == Some(project));
        own.map(|it| it.prefix.to_string()).collect()
    }
}

#[test]
fn credentials_go_only_to_the_longest_prefix_of_whole_segments() {
    let mut all = Prefixes::default();
    for fields in [
        "repo-creds url=https://git.test/acme password=acme",
        "repo-creds url=https://git.test/acme/team/ password=team",
        "repository url=https://git.test/acme/one.git password=one",
        "repository url=https://git.test/acme/public",
        "repository url=https://git.test/acme/one password=scoped project=shop",
        "repository url=https://git.test/other/two password=two project=shop",
        "repo-creds url=git@git.test:acme password=ssh",
        "repository url=registry.test/charts enableOCI=true password=oci",
    ] {
        let (secret_type, fields) = fields.split_once(' ').unwrap();
        let data = fields
            .split(' ')
            .filter_map(|it| it.split_once('='))
            .map(|it| (it.0, fleet_api::secret::encode(it.1)));
        let mut secret = serde_json::json!({"data": Value::from_iter(data)});
        machinery::meta::set_label(&mut secret, adoption::argocd::SECRET_TYPE, secret_type);
        all.add("Secret", "", &secret).unwrap();
    }
    for (url, project, expected) in [
        ("https://git.test/acme/any", "", Some("acme")),
        ("https://GIT.test/Acme/Team/a.git", "", Some("team")),
        ("https://git.test/acme/one", "default", Some("one")),
        ("https://git.test/acme/one", "shop", Some("scoped")),
        ("https://git.test/acme/one-more", "shop", Some("acme")),
        ("https://git.test/acme/public", "", Some("acme")),
        ("https://git.test/other/two", "shop", Some("two")),
        ("https://git.test/other/two", "default", None),
        ("https://git.test/other/two", "", None),
        ("https://git.test/acme-fork/a", "", None),
        ("http://git.test/acme/a", "", None),
        ("https://git.test:8443/acme/a", "", None),
        ("ssh://git@git.test/acme/a", "", Some("ssh")),
        ("oci://registry.test/charts/web", "", Some("oci")),
        ("oci://registry.test/images/web", "", None),
    ] {
        let found = all.credentials(&Address::parse(url).unwrap(), project);
        assert_eq!(
            found.as_ref().and_then(|it| it.get("password")),
            expected,
            "{url} {project}"
        );
    }
    assert_eq!(all.repositories_of("shop").len(), 2);
}
