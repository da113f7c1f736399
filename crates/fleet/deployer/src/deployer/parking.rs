//! Remembers why orphans stay, checks that again without the hub, and lists them in the ManagedCluster's status.
//!
//! All of it is a cache. After a restart, the scan finds the orphans, and each is decided again from its live state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use clock::MutexExt as _;
use deletion::{Reason, Verdict};
use fleet_api::clusters::{MANAGED_CLUSTERS, RetainedData};
use fleet_api::retention::{self, PURGE};
use jiff::Timestamp;
use k8s_client::{Cache, CacheOptions, Error, ListOptions, ObjectKey, Patch};
use machinery::meta;
use runtime::Chain;
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::{Deployer, Mode, POLL_PERIOD, REMOVAL_PERIOD, RESYNC_PERIOD};
use crate::plan::{self, ObjectId};
use crate::removal::{Kept, RemovalResult};

/// The most entries of `status.retainedData`.
const MAX_REPORTED: usize = 500;
/// The longest interval between checks of an object that stays without a deadline.
const MAX_CHECK_PERIOD: Duration = Duration::from_mins(5);
/// How often a metered cluster asks the hub about an object that stays, while no Description changes.
const METERED_PERIOD: Duration = Duration::from_hours(24);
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
    /// The orphaned releases that cannot be uninstalled.
    blocked: BTreeMap<ObjectId, RetainedData>,
    /// Counts the events that end all rests.
    wakes: u64,
    has_scanned: bool,
}

#[derive(Debug)]
struct Parked {
    kept: Kept,
    /// Since when it stays for the same cause. The interval between its checks grows with that age.
    since: Timestamp,
    /// When the member is checked next. Unset if the hub must be asked.
    rests_until: Option<Timestamp>,
}

impl Parked {
    /// Starts a rest, and returns its length.
    fn rest(&mut self, now: Timestamp) -> Duration {
        let between = |from, to: Timestamp| Duration::try_from(to.duration_since(from)).unwrap_or_default();
        let longest = self
            .kept
            .verdict
            .deadline()
            .map_or(MAX_CHECK_PERIOD, |it| between(now, it).min(RESYNC_PERIOD));
        let delay = (between(self.since, now) / 2).max(REMOVAL_PERIOD).min(longest);
        self.rests_until = now.checked_add(delay).ok();
        delay
    }

    /// Returns whether a verdict differs at most in the object that it names.
    fn is_confirmed_by(&self, verdict: &Verdict) -> bool {
        let cause = |it: &Verdict| (it.reason().map(std::mem::discriminant), it.deadline());
        cause(&self.kept.verdict) == cause(verdict)
    }
}

fn unversioned(id: &ObjectId) -> ObjectId {
    let mut id = id.clone();
    id.kind.version = Default::default();
    id
}

impl Parking {
    pub(super) fn get(&self, id: &ObjectId) -> Option<Verdict> {
        self.state
            .locked()
            .parked
            .get(&unversioned(id))
            .map(|it| it.kept.verdict.clone())
    }

    /// Makes the next check of each object due.
    pub(super) fn recheck(&self, now: Timestamp) {
        for parked in self.state.locked().parked.values_mut() {
            parked.rests_until = parked.rests_until.and(Some(now));
        }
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
        let (mut new, now) = (Vec::new(), self.config.env.now());
        let mut state = self.parking.state.locked();
        let finished = results.iter().filter(|it| !it.1.is_unfinished());
        let mut before =
            BTreeMap::from_iter(finished.filter_map(|it| state.parked.remove_entry(&unversioned(&it.0))));
        for kept in kept {
            let id = ObjectId::from_feed(&kept.entry.feed);
            let earlier = before.remove(&unversioned(&id));
            if earlier.as_ref().is_none_or(|it| it.kept.entry != kept.entry) {
                self.parking.changed.notify_one();
                new.push(kept.entry.clone());
            }
            let since = earlier
                .filter(|it| it.is_confirmed_by(&kept.verdict))
                .map_or(now, |it| it.since);
            let is_overdue = kept.verdict.deadline().is_some_and(|it| it <= now);
            let needs_hub =
                is_overdue || id.is_release() || kept.verdict.reason().is_some_and(Reason::is_from_hub);
            let mut parked = Parked {
                kept,
                since,
                rests_until: None,
            };
            let mut delay = parked.rest(now);
            if needs_hub && *self.config.metered.borrow() && !parked.kept.is_purged {
                (delay, parked.rests_until) = (METERED_PERIOD, now.checked_add(METERED_PERIOD).ok());
            } else if needs_hub || parked.kept.is_purged {
                delay = if is_overdue {
                    POLL_PERIOD
                } else {
                    delay.min(POLL_PERIOD)
                };
                parked.rests_until = None;
            }
            if state.wakes != wakes {
                (delay, parked.rests_until) = (delay.min(REMOVAL_PERIOD), None);
            }
            self.queue.add_after(key.clone(), delay);
            self.orphans.remember(key, std::slice::from_ref(&id));
            state.parked.insert(unversioned(&id), parked);
        }
        drop(state);
        // What has gone may have kept others.
        if !before.is_empty() {
            self.parking.changed.notify_one();
            self.requeue_waiting(key);
            self.queue.add_after(key.clone(), REMOVAL_PERIOD);
        }
        new
    }

    /// Lists a release of a Description whose uninstall has failed. It has no HelmRelease that could report that.
    pub(super) fn report_blocked(&self, key: &ObjectKey, id: &ObjectId, cause: String) {
        let data = RetainedData {
            feed: id.to_feed(),
            uid: String::new(),
            subscription: distribution::render::base::subscription_name(&key.name)
                .unwrap_or(&key.name)
                .to_owned(),
            until: None,
            held_for: None,
            reason: Some(cause),
            blocked: true,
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
        ids.retain(|id| wanted.contains(&id.identity()) && self.parking.get(id).is_some());
        if !ids.is_empty() {
            self.orphans.forget(key, &ids);
        }
    }

    fn orphan_ids(&self) -> BTreeSet<ObjectId> {
        self.orphans.all().values().flatten().map(unversioned).collect()
    }

    /// Takes those objects out of a Description's orphans that still stay for the same cause, which costs no request to the hub.
    pub(super) async fn skip_resting(&self, key: &ObjectKey, ids: &mut Vec<ObjectId>) {
        let (now, wakes) = (self.config.env.now(), self.parking.wakes());
        let rests_until = |id: &ObjectId| {
            self.parking
                .state
                .locked()
                .parked
                .get(&unversioned(id))?
                .rests_until
        };
        let due = Vec::from_iter(
            ids.iter()
                .filter(|id| rests_until(id).is_some_and(|it| it <= now))
                .cloned(),
        );
        let verdicts = Box::pin(self.preview(key, &due)).await;
        let (now, mut state) = (self.config.env.now(), self.parking.state.locked());
        let is_current = state.wakes == wakes;
        for (id, verdict) in due.iter().zip(verdicts) {
            if let Some(parked) = state.parked.get_mut(&unversioned(id)) {
                parked.rests_until = None;
                if is_current
                    && verdict.is_some_and(|it| {
                        parked.is_confirmed_by(&it) && it.deadline().is_none_or(|it| it > now)
                    })
                {
                    parked.rest(now);
                }
            }
        }
        ids.retain(|id| {
            let until = state.parked.get(&unversioned(id)).and_then(|it| it.rests_until);
            let left = until.map(|it| Duration::try_from(it.duration_since(now)).unwrap_or_default());
            left.inspect(|it| self.queue.add_after(key.clone(), *it))
                .is_none()
        });
    }

    /// Has the hub asked about all parked objects, because one may be wanted or purged.
    pub(super) fn wake_parked(&self) {
        let mut state = self.parking.state.locked();
        state.wakes += 1;
        state.parked.values_mut().for_each(|it| it.rests_until = None);
        if !state.parked.is_empty() {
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
        all.extend(state.parked.values().map(|it| it.kept.entry.clone()));
        for release in state.blocked.values() {
            // Its data waits for it.
            for data in all
                .iter_mut()
                .filter(|it| it.subscription.rsplit('/').next() == Some(&release.subscription))
            {
                (data.reason, data.blocked) = (Some(format!("{} is not uninstalled", release.feed)), true);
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
            let clusters = if let Some(clusters) = &self.config.cluster {
                clusters.clone()
            } else {
                let listed = hub
                    .list_all(&MANAGED_CLUSTERS, Some(namespace), &ListOptions::default())
                    .await;
                if listed.is_ok_and(|it| !it.items.iter().any(has_data)) {
                    continue;
                }
                Cache::start(hub.clone(), MANAGED_CLUSTERS, CacheOptions::namespace(namespace))
            };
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
