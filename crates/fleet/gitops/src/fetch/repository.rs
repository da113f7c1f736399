//! Shares one listing and one download among the Sources with the same URL and credentials.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::commits::Logged;
use super::credentials::Credentials;
use super::refs::{Refs, Target};
use super::signatures::Signers;
use crate::backend::{Backend, Checkout, Remote, Response};

/// The limit on any exchange with a server, however slowly it sends.
const TIMEOUT: Duration = Duration::from_secs(600);
/// A listing discards the downloads that no Source has used for this long.
const KEEP_UNUSED: Duration = Duration::from_secs(30);

/// The URL, an artifact's ref, `spec.insecure` and the credentials.
pub(crate) type RemoteKey = (String, Option<String>, bool, Credentials);

impl Remote<'_> {
    pub(crate) fn key(&self) -> RemoteKey {
        (
            self.spec.url.to_owned(),
            self.is_oci().then(|| self.spec.reference.to_owned()),
            self.spec.insecure,
            self.credentials.clone(),
        )
    }

    async fn call<T>(&self, request: Response<'_, T>) -> Result<T, String> {
        let result = tokio::time::timeout(TIMEOUT, request)
            .await
            .map_err(|_| format!("timed out after {} s", TIMEOUT.as_secs()))?;
        result.map_err(|error| self.credentials.redact(self.spec.url, &error))
    }
}

/// Returns the delay after a number of consecutive failures: from 2 s to 5 min.
pub(crate) fn backoff(failures: u32) -> Duration {
    clock::backoff::doubled(Duration::from_secs(1), failures, Duration::from_mins(5))
}

/// A checkout, as the Sources of its repository share it.
pub(crate) struct Download {
    pub(crate) checkout: Checkout,
    pub(crate) fetched_at: Instant,
    /// The sets of keys that have verified it.
    verified_by: tokio::sync::Mutex<Vec<Signers>>,
    /// The commits since an earlier one, by its ID.
    logs: tokio::sync::Mutex<BTreeMap<String, Arc<[Logged]>>>,
}

impl Download {
    pub(crate) async fn verify(&self, backend: &dyn Backend, signers: &Signers) -> Result<(), String> {
        let mut verified_by = self.verified_by.lock().await;
        if !verified_by.contains(signers) {
            backend.verify(&self.checkout, signers).await?;
            verified_by.push(signers.clone());
        }
        Ok(())
    }

    /// Returns the commits after `since`.
    pub(crate) async fn log(
        &self,
        backend: &dyn Backend,
        remote: &Remote<'_>,
        since: &str,
    ) -> Result<Arc<[Logged]>, String> {
        let mut logs = self.logs.lock().await;
        if !logs.contains_key(since) {
            let log = remote
                .call(backend.log(remote, &self.checkout.target, since))
                .await?;
            logs.insert(since.to_owned(), log.into());
        }
        Ok(Arc::clone(&logs[since]))
    }
}

/// What a repository has learned that concerns its other Sources.
#[derive(Default)]
pub(crate) struct Updates {
    pub(crate) has_new_refs: bool,
    pub(crate) download: Option<Arc<Download>>,
}

pub(crate) struct Repository {
    backend: Arc<dyn Backend>,
    pub(crate) refs: Result<Refs, String>,
    pub(crate) updates: Updates,
    /// When the last listing began and ended.
    listed: Option<(Instant, Instant)>,
    failures: u32,
    /// The percentage of its interval after which the listing expires, so that repositories drift apart.
    jitter: u32,
    /// Each with the time of its last use.
    downloads: BTreeMap<Target, (Result<Arc<Download>, String>, Instant)>,
    /// Whether the second commit precedes the first.
    ancestry: BTreeMap<(String, String), bool>,
}

impl Repository {
    pub(crate) fn new(backend: Arc<dyn Backend>, random: u64) -> Self {
        Self {
            backend,
            refs: Ok(Refs::default()),
            updates: Updates::default(),
            listed: None,
            failures: 0,
            jitter: 90 + u32::from(random as u8) % 11,
            downloads: BTreeMap::new(),
            ancestry: BTreeMap::new(),
        }
    }

    pub(crate) fn expires(&self, interval: Duration) -> Instant {
        let lifetime = if self.refs.is_ok() {
            interval
        } else {
            backoff(self.failures)
        };
        self.listed
            .map_or_else(Instant::now, |(_, ended)| ended + lifetime * self.jitter / 100)
    }

    /// Lists the refs if the listing has expired or began before `requested`.
    pub(crate) async fn refresh(&mut self, remote: &Remote<'_>, requested: Option<Instant>) {
        let began = Instant::now();
        if self.listed.is_some_and(|it| Some(it.0) >= requested) && began < self.expires(remote.spec.interval)
        {
            return;
        }
        let refs = remote.call(self.backend.list(remote)).await;
        self.failures = if refs.is_ok() {
            0
        } else {
            self.failures.saturating_add(1)
        };
        self.listed = Some((began, Instant::now()));
        let has_changed = std::mem::replace(&mut self.refs, refs) != self.refs;
        self.downloads
            .retain(|_, (download, used)| !has_changed && download.is_ok() && used.elapsed() < KEEP_UNUSED);
        self.ancestry.retain(|_, _| !has_changed);
        self.updates.has_new_refs |= has_changed;
    }

    pub(crate) async fn download(
        &mut self,
        remote: &Remote<'_>,
        target: &Target,
    ) -> Result<Arc<Download>, String> {
        match self.downloads.get_mut(target) {
            Some((Ok(download), used)) => {
                *used = Instant::now();
                return Ok(Arc::clone(download));
            }
            // The Sources that have waited share a failure, and their first retry downloads again.
            Some((Err(error), failed)) if failed.elapsed() < backoff(1) => return Err(error.clone()),
            Some(_) | None => {}
        }
        let fetched = remote
            .call(self.backend.fetch(remote, target))
            .await
            .map(|checkout| {
                Arc::new(Download {
                    checkout,
                    fetched_at: Instant::now(),
                    verified_by: tokio::sync::Mutex::default(),
                    logs: tokio::sync::Mutex::default(),
                })
            });
        // The ref may have moved since it was listed.
        let actual = fetched.as_ref().map_or(target, |it| &it.checkout.target);
        for listed in self
            .refs
            .iter_mut()
            .flat_map(|it| it.0.values_mut())
            .filter(|it| *it == target)
        {
            listed.clone_from(actual);
        }
        self.updates.has_new_refs |= actual != target;
        self.updates.download = fetched.clone().ok();
        self.downloads
            .insert(actual.clone(), (fetched.clone(), Instant::now()));
        fetched
    }

    /// Returns whether the commit `id` precedes `target`.
    pub(crate) async fn has_ancestor(
        &mut self,
        remote: &Remote<'_>,
        target: &Target,
        id: &str,
    ) -> Result<bool, String> {
        let key = (target.id.clone(), id.to_owned());
        if !self.ancestry.contains_key(&key) {
            let precedes = remote.call(self.backend.has_ancestor(remote, target, id)).await?;
            self.ancestry.insert(key.clone(), precedes);
        }
        Ok(self.ancestry[&key])
    }
}
