//! Records the [drops] of a commit on the Source's Subscription, and removes each when its receivers are stable.

use std::collections::BTreeSet;

use application::source::Difference;
use clock::MutexExt as _;
use fleet_api::apps::{SUBSCRIPTIONS, Subscription};
use fleet_api::drops::{self, Drop, Receiver};
use fleet_api::feed::Feed;
use fleet_api::sources::SYNCED;
use k8s_client::ObjectKey;
use k8s_client::controller::{Action, Plan};
use machinery::{conditions, meta};
use runtime::Chain;
use serde_json::Value;

use super::{Pass, Stop};
use crate::backend::Remote;
use crate::controller::roots::root_of;
use crate::controller::{Job, STATUS_DELAY, SourceKey};
use crate::fetch::refs::Target;
use crate::plan::drops::{is_stable, newest_revision};
use crate::plan::siblings::{SourceInfo, repository_of};
use crate::plan::status::Reason;
use crate::plan::{self, Fact, Snapshot};

fn key_of(name: &str) -> ObjectKey {
    let (namespace, name) = name.split_once('/').unwrap_or_default();
    ObjectKey::new(namespace, name)
}

impl Pass<'_> {
    /// Precedes the apply, so that no cluster sees the objects go without the record. A forced sync ends all waits.
    pub(super) async fn record_drop(
        &mut self,
        difference: &Difference,
        remote: &Remote<'_>,
    ) -> Result<(), Stop> {
        let Some(subscription) = self.cached_subscription() else {
            return Ok(());
        };
        if plan::is_forced(self.source) {
            return self.write_drops(&subscription, Vec::new()).await;
        } else if difference.dropped.is_empty() && !difference.changes_charts {
            return Ok(());
        }
        let since = self.state.applied.as_ref().map_or("", |it| &it.id);
        let mut new = plan::drops::new(
            since,
            difference,
            &subscription,
            &self.reconciler.rollouts.find(self.key),
        );
        self.find_receivers(&mut new, &subscription, remote).await?;
        // Finding them takes time.
        let subscription = self.cached_subscription().unwrap_or(subscription);
        let mut all = drops::of(&subscription);
        // That of a failed attempt is replaced.
        all.retain(|it| (&it.since, it.revision, &it.objects) != (&new.since, new.revision, &new.objects));
        all.extend(Some(new).filter(|it| it.initial_wait().is_some()));
        self.write_drops(&subscription, all).await
    }

    /// The only Source of a repository has no receivers, so its relabel does not need the repository.
    pub(super) async fn end_drops_without_siblings(&self) -> Result<(), Stop> {
        let Some(subscription) = self.cached_subscription().filter(|it| !drops::of(it).is_empty()) else {
            return Ok(());
        };
        let repository = SourceKey::Repository(repository_of(self.source).to_owned());
        if self
            .reconciler
            .source_index
            .keys(&[repository])
            .iter()
            .all(|it| it == self.key)
        {
            self.write_drops(&subscription, Vec::new()).await?;
        }
        Ok(())
    }

    /// A Source that is being deleted reads no more commits, so its drops wait only for the Sources that are still rolling out.
    pub(super) async fn update_drops_of_deleted(&self) {
        let (reconciler, subscription) = (self.reconciler, self.cached_subscription().unwrap_or_default());
        let is_pending = |name: &str| {
            let key = key_of(name);
            let source = reconciler
                .sources
                .get_key(&key)
                .filter(|it| !meta::is_deleting(it));
            source.is_some_and(|it| {
                conditions::condition(&it, SYNCED).is_none_or(|it| it["status"] != "True")
                    || self.unstable(&key, &subscription).is_some()
            })
        };
        let mut all = drops::of(&subscription);
        for drop in &mut all {
            drop.reader.take_if(|it| !is_pending(it));
            drop.receivers.retain(|it| is_pending(&it.name));
        }
        all.retain(|it| it.initial_wait().is_some());
        if !all.is_empty() {
            reconciler.droppers.locked().insert(self.key.clone());
        }
        // The deletion is retried until the Subscription is gone.
        self.write_drops(&subscription, all).await.ok();
    }

    async fn write_drops(&self, subscription: &Value, all: Vec<Drop>) -> Result<(), Stop> {
        let write = drops::patch(subscription, all).map(|it| Action::patch(&SUBSCRIPTIONS, subscription, it));
        match self.reconciler.context.execute(Plan::from_iter(write)).await {
            Ok(_) => Ok(()),
            Err(error) if error.is_conflict() => {
                self.reconciler
                    .queue
                    .add_after(Job::Reconcile(self.key.clone()), STATUS_DELAY / 10);
                Err(Stop::Busy)
            }
            Err(error) => Err(Reason::ApplyFailed.with(Chain(&error).to_string()).into()),
        }
    }

    /// Its failure says nothing about the commit, so it is only retried.
    pub(super) async fn update_drops(&mut self, target: Target, remote: &Remote<'_>, has_applied: bool) {
        let (reconciler, subscription) = (self.reconciler, self.cached_subscription().unwrap_or_default());
        let all = drops::of(&subscription);
        if all.is_empty() {
            reconciler.droppers.locked().remove(self.key);
            return;
        }
        reconciler.droppers.locked().insert(self.key.clone());
        let delay = match self
            .advance_drops(all, &subscription, target, remote, has_applied)
            .await
        {
            Ok(all) if all.iter().all(|it| it.reader.is_none()) => None,
            Ok(_) | Err(Stop::Busy) => Some(STATUS_DELAY),
            Err(Stop::Failed(cause) | Stop::Blocked(cause)) => {
                tracing::warn!(source = ?self.key, error = cause.message, "cannot update the drops that wait");
                Some(10 * STATUS_DELAY)
            }
        };
        delay.inspect(|it| reconciler.queue.add_after(Job::Reconcile(self.key.clone()), *it));
    }

    async fn advance_drops(
        &mut self,
        mut all: Vec<Drop>,
        subscription: &Value,
        target: Target,
        remote: &Remote<'_>,
        has_applied: bool,
    ) -> Result<Vec<Drop>, Stop> {
        let reconciler = self.reconciler;
        // An unreadable receiver may stay so for days, and finding the receivers needs the commit's files.
        let unreadable = all
            .iter()
            .flat_map(|it| &it.receivers)
            .filter(|it| it.revision.is_none());
        let infos = unreadable.map(|it| {
            reconciler
                .sources
                .get_key(&key_of(&it.name))
                .map(|it| SourceInfo::new(&it))
        });
        let inputs = Some((target.id.clone(), Vec::from_iter(infos)));
        let newest = |receiver: &Receiver| {
            let found = reconciler.subscriptions.get_key(&key_of(&receiver.name));
            found
                .filter(|it| !meta::is_deleting(it))
                .map(|it| newest_revision(&it))
        };
        for drop in &mut all {
            // Finding the receivers again shows whether one is at a later commit than this Source.
            let mut has_moved = false;
            for receiver in drop
                .receivers
                .iter_mut()
                .filter(|it| it.revision.is_some() && has_applied)
            {
                let checked = newest(receiver);
                has_moved |= std::mem::replace(&mut receiver.checked, checked) != checked;
            }
            if has_moved
                || drop.reader.is_some()
                || drop.receivers.iter().any(|it| it.revision.is_none()) && self.state.scanned != inputs
            {
                if self.download.is_none() {
                    self.gather(
                        Fact::Commit,
                        remote,
                        &mut Snapshot::new(self.source, target.clone()),
                    )
                    .await?;
                    self.repository = None;
                }
                self.find_receivers(drop, subscription, remote).await?;
            }
            let mut keys = drop.receivers.iter().map(|it| key_of(&it.name));
            drop.charts |= keys.any(|it| self.stable_with_charts(&it, subscription).is_some());
            drop.receivers.retain(|it| {
                it.revision.is_none()
                    || it.checked != newest(it)
                    || self.unstable(&key_of(&it.name), subscription).is_some()
            });
        }
        let count = all.len();
        all.retain(|it| it.initial_wait().is_some());
        self.write_drops(subscription, all.clone()).await?;
        self.state.scanned = inputs;
        if let Some(root) = root_of(self.source).filter(|_| all.len() < count) {
            reconciler.update_status_soon(root);
        }
        Ok(all)
    }

    /// Returns the Subscription of a receiver that is no longer waited for, and whose charts may have taken objects over.
    pub(super) fn stable_with_charts(&self, key: &ObjectKey, own: &Value) -> Option<std::sync::Arc<Value>> {
        let found = self.reconciler.subscriptions.get_key(key);
        found.filter(|it| {
            Feed::all_from_spec(it).iter().any(Feed::is_chart) && self.unstable(key, own).is_none()
        })
    }

    /// Returns the Subscription of a receiver, unless that is stable in all clusters that it shares with `own`.
    pub(super) fn unstable(&self, key: &ObjectKey, own: &Value) -> Option<std::sync::Arc<Value>> {
        let reconciler = self.reconciler;
        let subscription = reconciler
            .subscriptions
            .get_key(key)
            .filter(|it| !meta::is_deleting(it))?;
        let selected = reconciler
            .clusters_of(&*reconciler.sources.get_key(key)?)
            .unwrap_or_default();
        let bound = BTreeSet::from_iter(Subscription::view(own).status().bound_namespaces());
        let shared = Vec::from_iter(
            selected
                .iter()
                .map(|it| meta::namespace(it))
                .filter(|it| bound.contains(it)),
        );
        (!is_stable(&subscription, &reconciler.rollouts.find(key), &shared)).then_some(subscription)
    }
}
