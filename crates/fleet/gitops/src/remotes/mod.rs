//! What a build fetches besides its own commit: other repositories, files and charts. The entry type is [`Remotes`], which
//! checks every URL and redirect against `spec.remotes`, and records what each input resolved to.

mod address;
mod cache;
mod charts;
mod prefixes;
mod request;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use adoption::argocd::allows_repository;
use adoption::request::Repository;
use adoption::{Describe as _, Finding, Remedy};
use clock::MutexExt as _;
use fleet_api::chart_version::is_exact;
use fleet_api::entry::Digest;
use fleet_api::sources::Source;
use machinery::json::entries;
use serde_json::{Value, json};

pub(crate) use self::address::{Address, submodule_url};
pub(crate) use self::cache::{Attempt, Cache};
pub(crate) use self::prefixes::Prefixes;
pub use self::prefixes::credentials_prefix;
use self::request::{Fetched, Request, Resource};
use crate::fetch::credentials::Credentials;
use crate::fetch::refs::{Target, is_abbreviation, is_commit_id};
use crate::fetch::tree::{MAX_BYTES, Tree};

const MAX_REDIRECTS: usize = 10;
/// The limits on one build, with all its directories.
const MAX_INPUTS: usize = 200;
const MAX_REQUESTS: usize = 10 * MAX_INPUTS;
const MAX_TOTAL_BYTES: u64 = 4 * MAX_BYTES;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Input {
    Repository {
        url: String,
        reference: String,
    },
    File(String),
    Chart {
        repo: String,
        name: String,
        version: String,
    },
}

/// The remote inputs of a build, each with its commit ID or digest.
#[derive(Debug, Clone, Default)]
pub(crate) struct Resolved(BTreeMap<Input, String>);

impl Resolved {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has_repository(&self) -> bool {
        self.0.keys().any(|it| matches!(it, Input::Repository { .. }))
    }

    /// Returns one line for each input.
    pub(crate) fn describe(&self) -> Vec<String> {
        let line = |(input, id): (&Input, &String)| {
            let (url, selector) = match input {
                Input::Repository { url, reference } if !reference.is_empty() && reference != id => {
                    (url, format!(" {}", reference.trim()))
                }
                Input::Repository { url, .. } | Input::File(url) => (url, String::new()),
                Input::Chart { repo, name, version } => (repo, format!(" {name}:{version}")),
            };
            Some(format!("{}{selector} {id}", Address::parse(url).ok()?))
        };
        self.0.iter().filter_map(line).collect()
    }
}

/// What a Source may reach, and with which credentials.
#[derive(Clone, Default)]
struct Access {
    url: String,
    prefixes: Vec<Address>,
    credentials: Credentials,
    /// They replace `credentials`, except for the Source's own repository.
    by_prefix: Arc<Prefixes>,
    /// The name of the AppProject that fetches.
    project_name: String,
    insecure: bool,
    is_team: bool,
    /// The source of an Application, whose `source_repos` limit where the credentials go.
    project: Option<Repository>,
    /// The only origin that gets credentials, whatever a redirect or an index names.
    only_origin: Option<String>,
}

/// The server of an allowed `oci://` URL, or its token service.
struct Registry {
    origin: String,
    credentials: Credentials,
    token: Option<String>,
}

#[derive(Default)]
struct Log {
    resolved: Resolved,
    requests: BTreeSet<(Resource, String)>,
    bytes: u64,
}

/// One build's access to remotes. Clones record together. The default allows nothing.
#[derive(Clone, Default)]
pub(crate) struct Remotes {
    access: Arc<Access>,
    pub(crate) attempt: Attempt,
    log: Arc<Mutex<Log>>,
}

fn unauthorized() -> Finding {
    "the server responded with 401 Unauthorized"
        .remedy("check its credentials, which plain HTTP gets only with --insecure")
}

fn file_of(fetched: Fetched) -> Result<(Digest, Arc<[u8]>), Finding> {
    let Fetched::File(digest, bytes) = fetched else {
        return Err(unauthorized());
    };
    Ok((digest, bytes))
}

impl Remotes {
    pub(crate) fn new(source: &Value, credentials: Credentials, is_team: bool, attempt: Attempt) -> Self {
        let spec = Source::view(source).spec();
        let access = Access {
            url: spec.url().to_owned(),
            prefixes: spec.remotes().iter().flat_map(Address::parse).collect(),
            insecure: spec.insecure() == Some(true),
            credentials,
            is_team,
            ..Access::default()
        };
        Self {
            access: access.into(),
            attempt,
            log: Arc::default(),
        }
    }

    /// Returns the same access with Argo CD's credentials.
    pub(crate) fn with_prefixes(&self, prefixes: &Arc<Prefixes>) -> Self {
        let mut remotes = self.clone();
        Arc::make_mut(&mut remotes.access).by_prefix = Arc::clone(prefixes);
        remotes
    }

    /// Returns the same access for another build of the attempt.
    pub(crate) fn fork(&self) -> Self {
        Self {
            access: Arc::clone(&self.access),
            attempt: self.attempt.fork(),
            log: Arc::default(),
        }
    }

    /// Returns the same access, which records its inputs apart.
    pub(crate) fn with_own_record(&self) -> Self {
        Self {
            log: Arc::default(),
            ..self.clone()
        }
    }

    /// Returns the same access without credentials.
    pub(crate) fn anonymous(&self) -> Self {
        let mut remotes = self.clone();
        let access = Arc::make_mut(&mut remotes.access);
        (access.credentials, access.by_prefix) = Default::default();
        remotes
    }

    /// Returns access to a repository that a definition names, with only that repository's credentials.
    pub(crate) fn of_repository(&self, repository: &Repository) -> Result<Self, Finding> {
        self.check(&repository.url)?;
        let mut remotes = self.anonymous();
        let access = Arc::make_mut(&mut remotes.access);
        access.url.clone_from(&repository.url);
        if repository.url.starts_with("oci://") {
            access.insecure = repository.insecure;
        }
        if let Some(first) = repository.secrets.first() {
            let data = Value::from_iter(
                repository
                    .secrets
                    .iter()
                    .flat_map(|it| entries(&it["data"]))
                    .map(|it| (it.0, it.1.clone())),
            );
            access.credentials = Credentials::from_secret(&json!({"data": data})).of(first)?;
        }
        Ok(remotes)
    }

    /// Returns access to the source of an Application, and to what its files name.
    pub(crate) fn of_project(&self, repository: &Repository) -> Self {
        let mut remotes = self.clone();
        let access = Arc::make_mut(&mut remotes.access);
        (access.project, access.project_name) = (Some(repository.clone()), repository.project.clone());
        remotes
    }

    /// Calls `get` with the credentials that the AppProject, if there is one, leaves for `url`. As in Argo CD, a file gets none,
    /// because its URL does not say which repository it is from.
    fn as_project<T>(
        &self,
        resource: &Resource,
        url: &str,
        get: impl FnOnce(&Self) -> Result<T, Finding>,
    ) -> Result<T, Finding> {
        let Some(Repository {
            url: own,
            source_repos: Some(patterns),
            ..
        }) = &self.access.project
        else {
            return get(self);
        };
        let (address, mut remotes) = (Address::parse(url)?, self.clone());
        let access = Arc::make_mut(&mut remotes.access);
        (access.project, access.only_origin) = (None, Some(address.origin.clone()));
        let is_allowed = Address::parse(own).as_ref() == Ok(&address)
            || allows_repository(patterns.iter().map(String::as_str), &address.to_string());
        if is_allowed && *resource != Resource::File
            || self.credentials_for(&address) == Credentials::default()
        {
            return get(&remotes);
        }
        get(&remotes.anonymous())
            .remedy("only the repositories in the AppProject's sourceRepos get the root's credentials")
    }

    /// Returns the URL of the Source's own repository.
    pub(crate) fn own_url(&self) -> &str {
        &self.access.url
    }

    fn covers(&self, address: &Address) -> bool {
        self.access.prefixes.iter().any(|it| address.starts_with(it))
            || Address::parse(self.own_url()).as_ref() == Ok(address)
    }

    pub(crate) fn allows(&self, url: &str) -> bool {
        Address::parse(url).is_ok_and(|it| self.covers(&it))
    }

    /// Refuses a URL that `spec.remotes` does not cover, and names the flag that allows it.
    pub(crate) fn check(&self, url: &str) -> Result<(), Finding> {
        self.admit(&Resource::Refs, url, None).map(drop)
    }

    fn admit(&self, resource: &Resource, url: &str, registry: Option<&Registry>) -> Result<Address, Finding> {
        let (address, is_download) = (
            Address::parse(url)?,
            matches!(resource, Resource::File | Resource::Index | Resource::Tags),
        );
        // A Team sets its own `remotes`, and could otherwise read the hub's metadata service into a ConfigMap.
        if is_download && self.access.is_team && !address.origin.starts_with("https://") {
            return Err(
                format!("{address}: a Team's Source downloads files and charts only over HTTPS").into(),
            );
        } else if self.covers(&address) || registry.is_some_and(|it| it.origin == address.origin) {
            return Ok(address);
        }
        let prefix = if is_download {
            address.clone().project()
        } else {
            address.clone()
        };

        Err(format!("{address} is not in spec.remotes").remedy(Remedy::Remote(prefix.to_string())))
    }

    fn credentials_for(&self, address: &Address) -> Credentials {
        let (access, own) = (&self.access, Address::parse(self.own_url()).ok());
        let has_own_secret = own.as_ref() == Some(address) && access.credentials != Credentials::default();
        let credentials = match access.by_prefix.credentials(address, &access.project_name) {
            _ if access
                .only_origin
                .as_ref()
                .is_some_and(|it| *it != address.origin) =>
            {
                Credentials::default()
            }
            Some(credentials) if !has_own_secret => credentials,
            _ if own.is_some_and(|it| it.origin == address.origin) => access.credentials.clone(),
            Some(_) | None => access.credentials.for_other_host(&address.origin),
        };
        access.by_prefix.trust(address, credentials)
    }

    /// Returns the response at the end of the redirects.
    fn fetch(&self, resource: &Resource, url: &str, registry: Option<&Registry>) -> Result<Fetched, Finding> {
        let (first, mut url) = (self.admit(resource, url, registry)?, url.to_owned());
        for _ in 0..=MAX_REDIRECTS {
            let address = self.admit(resource, &url, registry).edit(|mut it| {
                it.cause = format!("{first} redirects, and {}", it.cause);
                it
            })?;
            let mut log = self.log.locked();
            log.requests.insert((resource.clone(), url.clone()));
            if log.requests.len() > MAX_REQUESTS {
                return Err(format!("the remotes need more than {MAX_REQUESTS} requests").into());
            }
            let registry = registry.filter(|it| it.origin == address.origin);
            let request = Request {
                resource: resource.clone(),
                url,
                credentials: registry
                    .map_or_else(|| self.credentials_for(&address), |it| it.credentials.clone()),
                token: registry.and_then(|it| it.token.clone()),
                insecure: self.access.insecure,
            };
            match self.attempt.get(request, &address.origin) {
                Some(Ok(Fetched::Redirect(next))) => url = next,
                Some(result) => {
                    let secret = self
                        .access
                        .by_prefix
                        .describe(&address, &self.access.project_name);
                    return result.within(format!("cannot fetch {address}{secret}"));
                }
                None => return Err(format!("{address} is being fetched").into()),
            }
        }
        Err(format!("{first} redirects more than {MAX_REDIRECTS} times").into())
    }

    /// Fetches the URL of a repository or file.
    fn fetch_url(&self, resource: &Resource, url: &str) -> Result<Fetched, Finding> {
        self.as_project(resource, url, |it| {
            Some(it.fetch(resource, url, None)?)
                .filter(|it| !matches!(it, Fetched::Challenge(_)))
                .ok_or_else(unauthorized)
        })
    }

    fn record(&self, input: Input, id: String, bytes: u64) -> Result<(), Finding> {
        let mut log = self.log.locked();
        if log.resolved.0.insert(input, id).is_none() {
            log.bytes += bytes;
        }
        if log.resolved.0.len() > MAX_INPUTS || log.bytes > MAX_TOTAL_BYTES {
            return Err(format!(
                "there are more than {MAX_INPUTS} remotes, or they are larger than {} GiB",
                MAX_TOTAL_BYTES >> 30
            )
            .into());
        }
        Ok(())
    }

    fn target(&self, url: &str, reference: &str) -> Result<Target, Finding> {
        let resource = if url.starts_with("oci://") {
            Resource::Artifact(reference.to_owned())
        } else {
            Resource::Refs
        };
        if is_commit_id(reference) && resource == Resource::Refs {
            return Ok(Target::new("", &reference.to_lowercase()));
        }
        let (Fetched::Refs(refs), address) = (self.fetch_url(&resource, url)?, Address::parse(url)?) else {
            return Err(unauthorized());
        };
        match refs.resolve(reference, "") {
            Err(_) if is_abbreviation(reference) && resource == Resource::Refs => {
                Ok(Target::new("", &reference.to_lowercase()))
            }
            resolved => resolved.within(address),
        }
    }

    /// Returns a commit of another repository, with the ref that names it. An empty `reference` is the default branch.
    pub(crate) fn repository(&self, url: &str, reference: &str) -> Result<(Target, Arc<Tree>), Finding> {
        let target = self.target(url, reference)?;
        let Fetched::Commit(id, tree) = self.fetch_url(&Resource::Commit(target.clone()), url)? else {
            return Err(unauthorized());
        };
        self.record(
            Input::Repository {
                url: url.to_owned(),
                reference: reference.to_owned(),
            },
            id,
            tree.bytes,
        )?;
        Ok((target, tree))
    }

    pub(crate) fn file(&self, url: &str) -> Result<Arc<[u8]>, Finding> {
        let (digest, bytes) = file_of(self.fetch_url(&Resource::File, url)?)?;
        self.record(
            Input::File(url.to_owned()),
            digest.to_string(),
            bytes.len() as u64,
        )?;
        Ok(bytes)
    }

    pub(crate) fn resolved(&self) -> Resolved {
        self.log.locked().resolved.clone()
    }

    /// Returns whether the inputs of an earlier build still resolve as they did. Pinned ones need no request.
    pub(crate) fn are_unchanged(&self, earlier: &Resolved) -> bool {
        let has_changed = |(input, id): &(&Input, &String)| {
            let fetched = match input {
                Input::Repository { url, reference } => {
                    return !self.target(url, reference).is_ok_and(|it| id.starts_with(&it.id));
                }
                Input::Chart { name, version, .. }
                    if is_exact(version) || charts::pinned_digest(name).is_some() =>
                {
                    return false;
                }
                Input::Chart { repo, name, version } => self.chart(repo, name, version),
                Input::File(url) => self.file(url),
            };
            fetched.is_err() || self.log.locked().resolved.0.get(*input) != Some(*id)
        };
        // Counting requests them all at once.
        earlier.0.iter().filter(has_changed).count() == 0
    }
}
