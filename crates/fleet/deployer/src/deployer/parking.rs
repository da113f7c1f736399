//! Remembers why orphans stay, and lists those that hold data in the ManagedCluster's status.
//!
//! All of it is a cache. After a restart, the scan finds the orphans, and each is decided again from its live state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use clock::MutexExt as _;
use fleet_api::clusters::{MANAGED_CLUSTERS, RetainedData};
use fleet_api::retention::{self, PURGE};
use jiff::Timestamp;
use k8s_client::{Cache, CacheOptions, Error, ListOptions, ObjectKey, Patch};
use machinery::meta;
use runtime::Chain;
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::{Deployer, Mode, RESYNC_PERIOD};
use crate::needs::Parked;
use crate::plan::{self, ObjectId};
use crate::removal::{Kept, RemovalResult};

/// The most entries of `status.retainedData`.
const MAX_REPORTED: usize = 500;
/// The delay after a failed report.
const RETRY_PERIOD: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Parking {
    state: Mutex<State>,
    /// Notified when the data to report may have changed.
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// By the [`unversioned`] ID.
    parked: BTreeMap<ObjectId, Parked>,
    /// When each retained object must be decided again. Until then, it costs no request.
    resting: BTreeMap<ObjectId, Timestamp>,
    /// The orphaned releases that cannot be uninstalled.
    blocked: BTreeMap<ObjectId, RetainedData>,
    /// Counts the events that end all rests.
    wakes: u64,
    has_scanned: bool,
}

fn unversioned(id: &ObjectId) -> ObjectId {
    let mut id = id.clone();
    id.kind.version = Default::default();
    id
}

impl Parking {
    pub(super) fn get(&self, id: &ObjectId) -> Option<Parked> {
        self.state.locked().parked.get(&unversioned(id)).cloned()
    }

    pub(super) fn wakes(&self) -> u64 {
        self.state.locked().wakes
    }

    /// Records that the orphans are known, so that what is not among them no longer needs to be reported.
    pub(super) fn scanned(&self) {
        self.state.locked().has_scanned = true;
        self.changed.notify_one();
    }
}

impl Deployer {
    /// Records the results of a removal that began after `wakes` events, and returns the newly retained data.
    pub(super) fn park(
        &self,
        key: &ObjectKey,
        results: &[(ObjectId, RemovalResult)],
        kept: Vec<Kept>,
        wakes: u64,
    ) -> Vec<RetainedData> {
        let (mut parked, mut new, now) = (BTreeMap::new(), Vec::new(), self.config.env.now());
        let mut state = self.parking.state.locked();
        for (id, result) in results.iter().filter(|it| !it.1.is_unfinished()) {
            let reason = matches!(result, RemovalResult::Held(_)).then_some(Parked::Held);
            parked.insert(
                id.clone(),
                reason.or((*result == RemovalResult::Deferred).then_some(Parked::Deferred)),
            );
        }
        for Kept { data, is_settled } in kept {
            let id = ObjectId::from_feed(&data.feed);
            let left = data
                .until
                .as_ref()
                .and_then(|it| it.parse::<Timestamp>().ok())
                .filter(|it| *it > now);
            match left.filter(|_| is_settled && state.wakes == wakes) {
                Some(until) => {
                    let next = until.min(now.checked_add(RESYNC_PERIOD).unwrap_or(until));
                    state.resting.insert(unversioned(&id), next);
                }
                None => self.queue.add_after(
                    key.clone(),
                    if results.iter().any(|it| it.0.is_same_object(&id)) {
                        super::POLL_PERIOD
                    } else {
                        super::REMOVAL_PERIOD
                    },
                ),
            }
            if let Some(left) = left.and_then(|it| Duration::try_from(it.duration_since(now)).ok()) {
                self.queue.add_after(key.clone(), left.min(RESYNC_PERIOD));
            }
            parked.retain(|it: &ObjectId, _| !it.is_same_object(&id));
            parked.insert(id, Some(Parked::Data(data)));
        }
        for (id, reason) in parked {
            let before = match reason.clone() {
                Some(reason) => {
                    self.orphans.remember(key, std::slice::from_ref(&id));
                    state.parked.insert(unversioned(&id), reason)
                }
                None => state.parked.remove(&unversioned(&id)),
            };
            if before != reason
                && [&before, &reason]
                    .iter()
                    .any(|it| matches!(it, Some(Parked::Data(_))))
            {
                self.parking.changed.notify_one();
                if let Some(Parked::Data(data)) = reason {
                    new.push(data);
                }
            }
        }
        new
    }

    /// Lists a release of a Description whose uninstall has failed. It has no HelmRelease that could report that.
    pub(super) fn report_blocked(&self, key: &ObjectKey, id: &ObjectId, cause: String) {
        let data = RetainedData {
            feed: id.to_feed(),
            uid: String::new(),
            subscription: crate::needs::subscription_name(&key.name).to_owned(),
            until: None,
            held_for: None,
            blocked_by: Some(cause),
        };
        self.orphans.remember(key, std::slice::from_ref(id));
        if self
            .parking
            .state
            .locked()
            .blocked
            .insert(unversioned(id), data.clone())
            != Some(data)
        {
            self.parking.changed.notify_one();
        }
    }

    /// Forgets the parked objects that are no longer orphans, because they are wanted again or gone.
    pub(super) fn unpark_forgotten(&self) {
        let mut state = self.parking.state.locked();
        let count = state.parked.len() + state.blocked.len();
        if count == 0 {
            return;
        }
        let orphans = self.orphan_ids();
        state.parked.retain(|id, _| orphans.contains(id));
        state.resting.retain(|id, _| orphans.contains(id));
        state.blocked.retain(|id, _| orphans.contains(id));
        if state.parked.len() + state.blocked.len() != count {
            self.parking.changed.notify_one();
        }
    }

    /// Forgets the parked objects that a Description lists again, even while its other orphans are held or stuck.
    pub(super) fn unpark_wanted<'a>(&self, key: &ObjectKey, wanted: impl Iterator<Item = &'a ObjectId>) {
        if self.parking.state.locked().parked.is_empty() {
            return;
        }
        let wanted = plan::identities(wanted);
        let mut ids = self.orphans.get(key);
        ids.retain(|id| {
            wanted.contains(&id.identity()) && matches!(self.parking.get(id), Some(Parked::Data(_)))
        });
        if !ids.is_empty() {
            self.orphans.forget(key, &ids);
        }
    }

    fn orphan_ids(&self) -> BTreeSet<ObjectId> {
        self.orphans.all().values().flatten().map(unversioned).collect()
    }

    /// Takes the retained objects that are not due out of a Description's orphans, and requeues it for when they are.
    pub(super) fn skip_resting(&self, key: &ObjectKey, ids: &mut Vec<ObjectId>) {
        let (state, now) = (self.parking.state.locked(), self.config.env.now());
        if state.resting.is_empty() {
            return;
        }
        ids.retain(|id| {
            let left = state.resting.get(&unversioned(id)).filter(|it| **it > now);
            let left = left.and_then(|it| Duration::try_from(it.duration_since(now)).ok());
            left.inspect(|it| self.queue.add_after(key.clone(), *it))
                .is_none()
        });
    }

    /// Has all retained objects decided again, because one may be wanted or purged.
    pub(super) fn wake_parked(&self) {
        let mut state = self.parking.state.locked();
        state.wakes += 1;
        state.resting.clear();
        if state
            .parked
            .values()
            .any(|it| matches!(it, Parked::Data(it) if it.until.is_some()))
        {
            self.orphans
                .keys()
                .into_iter()
                .for_each(|key| self.queue.add(key));
        }
    }

    /// Returns the data to report. An orphan that has not been decided since the start keeps its entry.
    fn retained_data(&self, cluster: &Value) -> Vec<RetainedData> {
        let (state, orphans) = (self.parking.state.locked(), self.orphan_ids());
        let mut all = retention::reported(cluster);
        all.retain(|it| {
            let id = unversioned(&ObjectId::from_feed(&it.feed));
            !state.parked.contains_key(&id)
                && !state.blocked.contains_key(&id)
                && (!state.has_scanned || orphans.contains(&id))
        });
        all.extend(state.parked.values().filter_map(|it| match it {
            Parked::Data(data) => Some(data.clone()),
            Parked::Held | Parked::Deferred => None,
        }));
        for release in state.blocked.values() {
            // Its data waits for it.
            for data in all
                .iter_mut()
                .filter(|it| it.subscription.rsplit('/').next() == Some(&release.subscription))
            {
                data.blocked_by = Some(format!("{} is not uninstalled", release.feed));
            }
        }
        all.extend(state.blocked.values().cloned());
        all.sort_by(|a, b| {
            (a.until.is_none(), &a.until, &a.feed).cmp(&(b.until.is_none(), &b.until, &b.feed))
        });
        all.truncate(MAX_REPORTED);
        all
    }

    /// Keeps `status.retainedData` current. The ManagedCluster is watched only while there is data to report.
    pub(super) async fn report_retained(&self) {
        let (hub, namespace) = (&self.config.hub, self.config.namespace.as_str());
        let has_data = |it: &Value| {
            !self.retained_data(it).is_empty()
                || !retention::reported(it).is_empty()
                || meta::annotation(it, PURGE).is_some()
        };
        loop {
            self.parking.changed.notified().await;
            let listed = hub
                .list_all(&MANAGED_CLUSTERS, Some(namespace), &ListOptions::default())
                .await;
            if listed.is_ok_and(|it| !it.items.iter().any(has_data)) {
                continue;
            }
            let clusters = Cache::start(hub.clone(), MANAGED_CLUSTERS, CacheOptions::namespace(namespace));
            clusters.ready().await;
            let (mut changes, mut purged) = (clusters.subscribe(), None);
            while let Some(cluster) = clusters
                .list()
                .pop()
                .filter(|it| has_data(it) && self.mode() == Some(Mode::Deploy))
            {
                let requests = meta::annotation(&cluster, PURGE).map(str::to_owned);
                if requests.is_some() && requests != purged {
                    self.wake_parked();
                    self.orphans
                        .keys()
                        .into_iter()
                        .for_each(|key| self.queue.add(key));
                }
                purged = requests;
                if let Err(error) = self.write_retained(&cluster).await {
                    tracing::debug!(namespace, error = %Chain(&error), "cannot report the retained data");
                    tokio::time::sleep(RETRY_PERIOD).await;
                    continue;
                }
                tokio::select! {
                    biased;
                    () = self.parking.changed.notified() => {}
                    _ = changes.next() => {}
                }
            }
        }
    }

    /// Writes the list, and removes the request to purge once nothing in it is listed.
    async fn write_retained(&self, cluster: &Value) -> Result<(), Error> {
        let (hub, retained) = (&self.config.hub, self.retained_data(cluster));
        let (namespace, name) = (Some(meta::namespace(cluster)), meta::name(cluster));
        let is_pending =
            retention::purge_requests(cluster).any(|token| retained.iter().any(|it| it.token() == token));
        let (subresource, patch) = if retained != retention::reported(cluster) {
            (
                Some("status"),
                json!({"status": {"retainedData": Some(&retained).filter(|it| !it.is_empty())}}),
            )
        } else if meta::annotation(cluster, PURGE).is_some() && !is_pending {
            (
                None,
                json!({"metadata": {"resourceVersion": meta::resource_version(cluster), "annotations": {PURGE: null}}}),
            )
        } else {
            return Ok(());
        };
        hub.patch(
            &MANAGED_CLUSTERS,
            namespace,
            name,
            subresource,
            Patch::Merge,
            &patch,
        )
        .await
        .map(drop)
    }
}
