//! Shares one listing and one download among the Sources with the same URL and credentials.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use fleet_api::revisions::Commit;
use fleet_api::sources::{Spec, Transport};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::checkout::Checkout;
use crate::credentials::Credentials;
use crate::refs::{Refs, Target};
use crate::{commits, git, oci};

/// The limit on any exchange with a server, however slowly it sends.
const TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) struct Remote<'a> {
    pub(crate) spec: Spec<'a>,
    pub(crate) credentials: &'a Credentials,
}

/// The URL, an artifact's ref, `spec.insecure` and the credentials.
pub(crate) type RemoteKey = (String, Option<String>, bool, Credentials);

impl Remote<'_> {
    fn is_oci(&self) -> bool {
        self.spec.transport == Transport::Oci
    }

    pub(crate) fn key(&self) -> RemoteKey {
        (
            self.spec.url.to_owned(),
            self.is_oci().then(|| self.spec.reference.to_owned()),
            self.spec.insecure,
            self.credentials.clone(),
        )
    }

    /// Returns the commits after `since` that touched a Source's `files`. An artifact has none.
    pub(crate) async fn commits(
        &self,
        checkout: &Checkout,
        since: &str,
        files: &BTreeSet<PathBuf>,
    ) -> Result<Vec<Commit>, String> {
        if self.is_oci() || since.is_empty() || since == checkout.target.id {
            return Ok(Vec::new());
        }
        // What is rendered has changed, so a single commit has touched it.
        if checkout.parents == [since] {
            return Ok(vec![commits::commit(
                &checkout.target.id,
                &checkout.author,
                &checkout.subject,
            )]);
        }
        let mut logs = checkout.logs.lock().await;
        if !logs.contains_key(since) {
            logs.insert(
                since.to_owned(),
                self.call(git::log(self, &checkout.target, since).boxed()).await?,
            );
        }
        Ok(commits::touching(&logs[since], self.spec.path, files))
    }

    async fn call<T>(&self, request: BoxFuture<'_, Result<T, String>>) -> Result<T, String> {
        let result = tokio::time::timeout(TIMEOUT, request)
            .await
            .map_err(|_| format!("timed out after {} s", TIMEOUT.as_secs()))?;
        result.map_err(|error| self.credentials.redact(self.spec.url, error))
    }
}

/// Returns the delay after a number of consecutive failures: from 2 s to 5 min.
pub(crate) fn backoff(failures: u32) -> Duration {
    Duration::from_secs((1 << failures.min(9)).min(300))
}

pub(crate) struct Repository {
    pub(crate) refs: Result<Refs, String>,
    /// When the last listing began and ended.
    listed: Option<(Instant, Instant)>,
    failures: u32,
    /// The percentage of its interval after which the listing expires, so that repositories drift apart.
    jitter: u32,
    /// The downloads since the last listing.
    checkouts: BTreeMap<Target, Result<Arc<Checkout>, String>>,
    /// Whether the second commit precedes the first.
    ancestry: BTreeMap<(String, String), bool>,
}

impl Repository {
    pub(crate) fn new(random: u64) -> Self {
        Self {
            refs: Ok(Refs::default()),
            listed: None,
            failures: 0,
            jitter: 90 + u32::from(random as u8) % 11,
            checkouts: BTreeMap::new(),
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

    /// Lists the refs if the listing has expired or began before `requested`. Returns whether they have changed.
    pub(crate) async fn refresh(&mut self, remote: &Remote<'_>, requested: Option<Instant>) -> bool {
        let began = Instant::now();
        if self.listed.is_some_and(|it| Some(it.0) >= requested) && began < self.expires(remote.spec.interval)
        {
            return false;
        }
        let refs = remote
            .call(if remote.is_oci() {
                oci::list(remote).boxed()
            } else {
                git::list(remote).boxed()
            })
            .await;
        self.failures = if refs.is_ok() {
            0
        } else {
            self.failures.saturating_add(1)
        };
        self.listed = Some((began, Instant::now()));
        self.checkouts.clear();
        let has_changed = std::mem::replace(&mut self.refs, refs) != self.refs;
        self.ancestry.retain(|_, _| !has_changed);
        has_changed
    }

    pub(crate) async fn checkout(
        &mut self,
        remote: &Remote<'_>,
        target: &Target,
    ) -> Result<Arc<Checkout>, String> {
        if let Some(cached) = self.checkouts.get(target) {
            return cached.clone();
        }
        let request = if remote.is_oci() {
            oci::fetch(remote, target).boxed()
        } else {
            git::fetch(remote, target).boxed()
        };
        let fetched = remote.call(request).await.map(Arc::new);
        // The ref may have moved since it was listed.
        let actual = fetched.as_ref().map_or(target, |it| &it.target);
        for listed in self
            .refs
            .iter_mut()
            .flat_map(|it| it.0.values_mut())
            .filter(|it| *it == target)
        {
            listed.clone_from(actual);
        }
        self.checkouts.insert(actual.clone(), fetched.clone());
        fetched
    }

    /// Returns whether a commit is the checkout's or precedes it.
    pub(crate) async fn descends_from(
        &mut self,
        remote: &Remote<'_>,
        checkout: &Checkout,
        id: &str,
    ) -> Result<bool, String> {
        let key = (checkout.target.id.clone(), id.to_owned());
        let descends = match self.ancestry.get(&key) {
            Some(known) => *known,
            None if key.0 == key.1 || checkout.parents.contains(&key.1) => true,
            None => {
                remote
                    .call(git::has_ancestor(remote, &checkout.target, id).boxed())
                    .await?
            }
        };
        self.ancestry.insert(key, descends);
        Ok(descends)
    }
}
