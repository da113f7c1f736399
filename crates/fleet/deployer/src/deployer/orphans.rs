//! Removes objects whose Description no longer exists.
//!
//! The hub finalizes a Description on its own when the member has not been ready for too long, and the deployer can
//! also miss a deletion. The objects then remain until a scan finds them.
//!
//! A hub that was restored from a backup does not know what was applied since. In that case orphans are kept and
//! reported until an operator removes [`HOLD_ORPHANS`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};

use clock::{Backoff, MutexExt as _};
use fleet_api::annotations::HOLD_ORPHANS;
use fleet_api::apps::Description;
use fleet_api::pause::Pause;
use fleet_api::recovery::{LOST, RECOVERED, UNLISTED};
use fleet_api::{apps, clusters, reasons, teams};
use k8s_client::{Change, EventType, ListOptions, ObjectKey, Outcome};
use machinery::meta;
use runtime::Chain;
use serde_json::Value;
use tokio::sync::Notify;

use super::{Deployer, Mode, POLL_PERIOD, REMOVAL_PERIOD, RESYNC_PERIOD};
use crate::plan::{self, ObjectId};
use crate::removal::Removal;
use crate::{release, scan, team};

/// Stands in for the Description of a half-uninstalled release.
const UNKNOWN_OWNER: &str = "interrupted-uninstall";

/// The suspected orphans. This is only a hint: every object is read again before it is removed.
#[derive(Debug, Default)]
pub(super) struct Orphans {
    state: Mutex<State>,
    /// Notified when a new scan is needed.
    rescan: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Keyed by the owning Description.
    objects: BTreeMap<ObjectKey, BTreeSet<ObjectId>>,
    /// The objects that a Description's next reconcile must check, whatever the running one forgets.
    received: BTreeMap<ObjectKey, Vec<ObjectId>>,
    /// The UIDs of finalized Descriptions that left no objects behind.
    released: BTreeSet<String>,
    /// The held orphans, as last reported.
    held: BTreeMap<ObjectKey, Vec<ObjectId>>,
    /// Whether the last scan could list every kind.
    sees_everything: bool,
    /// Whether a scan has listed every kind that the deployer may list.
    is_scanned: bool,
}

/// Why objects that the hub has no record of are kept.
enum Hold {
    /// Until a pause, a restore or a recovery ends.
    ForNow,
    /// They are a lost hub's, in this ManagedCluster.
    ForGood(Value),
}

/// The objects that may be removed for a Description, in addition to those it lists itself.
pub(super) struct RemovalCandidates {
    pub(super) ids: Vec<ObjectId>,
    /// Whether further objects exist that must be kept.
    pub(super) held: bool,
}

impl Orphans {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }

    /// Records the objects of a Description that was deleted or replaced.
    pub(super) fn on_change(&self, change: &Change) {
        let Some(old) = change.old.as_deref() else {
            return;
        };
        let still_exists = change
            .new
            .as_deref()
            .is_some_and(|new| meta::uid(new) == meta::uid(old));
        if still_exists {
            return;
        }
        let mut state = self.lock();
        if !state.released.remove(meta::uid(old)) {
            let managed = plan::managed_ids(old, []);
            state
                .objects
                .entry(change.key.clone())
                .or_default()
                .extend(managed);
        }
    }

    /// Records the objects that an update dropped from a Description.
    pub(super) fn record_dropped(&self, change: &Change) {
        let (Some(old), Some(new)) = (change.old.as_deref(), change.new.as_deref()) else {
            return;
        };
        let dropped = plan::dropped(old, new);
        if meta::uid(old) == meta::uid(new)
            && Description::view(old).spec().deployer() == fleet_api::apps::Deployer::Generic
            && !dropped.is_empty()
        {
            self.remember(&change.key, &dropped);
        }
    }

    /// Records that a Description's objects `ids` are removed or released, so that its deletion adds no orphans.
    pub(super) fn release(&self, key: &ObjectKey, description: &Value, ids: &[ObjectId]) {
        self.forget(key, ids);
        self.lock().released.insert(meta::uid(description).to_owned());
    }

    /// Records objects to check again later.
    pub(super) fn remember(&self, key: &ObjectKey, ids: &[ObjectId]) {
        if !ids.is_empty() {
            self.lock()
                .objects
                .entry(key.clone())
                .or_default()
                .extend(ids.iter().cloned());
        }
    }

    /// Records an object that another Description handed over. A reconcile that is running may have read it before, and
    /// then forgets it, so it is recorded again for the next one.
    pub(super) fn receive(&self, key: &ObjectKey, id: &ObjectId) {
        self.remember(key, std::slice::from_ref(id));
        self.check_again(key, id);
    }

    /// Makes an object a suspect in the next reconcile of a Description.
    pub(super) fn check_again(&self, key: &ObjectKey, id: &ObjectId) {
        self.lock()
            .received
            .entry(key.clone())
            .or_default()
            .push(id.clone());
    }

    /// Marks the start of a Description's reconcile.
    pub(super) fn begin(&self, key: &ObjectKey) {
        let received = self.lock().received.remove(key);
        self.remember(key, &received.unwrap_or_default());
    }

    /// Returns the Descriptions that may have orphans.
    pub(super) fn keys(&self) -> Vec<ObjectKey> {
        self.lock().objects.keys().cloned().collect()
    }

    /// Returns all suspected orphans by Description.
    pub(super) fn all(&self) -> BTreeMap<ObjectKey, BTreeSet<ObjectId>> {
        self.lock().objects.clone()
    }

    /// Returns the suspected orphans of earlier Descriptions with this key.
    pub(super) fn get(&self, key: &ObjectKey) -> Vec<ObjectId> {
        let state = self.lock();
        state.objects.get(key).into_iter().flatten().cloned().collect()
    }

    /// Forgets these objects. Orphans that were found in the meantime remain for the next pass.
    pub(super) fn forget(&self, key: &ObjectKey, ids: &[ObjectId]) {
        let mut state = self.lock();
        if let Some(objects) = state.objects.get_mut(key) {
            let ids = BTreeSet::from_iter(ids);
            objects.retain(|id| !ids.contains(id));
            if objects.is_empty() {
                state.objects.remove(key);
            }
        }
        state.held.remove(key);
    }

    /// Records held orphans and returns whether the list changed.
    fn hold(&self, key: &ObjectKey, ids: &[ObjectId]) -> bool {
        self.remember(key, ids);
        let mut state = self.lock();
        state.held.insert(key.clone(), ids.to_vec()).as_deref() != Some(ids)
    }

    /// Returns whether a scan after a crash would find the objects that no status lists.
    pub(super) fn sees_everything(&self) -> bool {
        self.lock().sees_everything
    }

    pub(super) fn is_scanned(&self) -> bool {
        self.lock().is_scanned
    }

    /// Requests a full scan.
    pub(super) fn request_scan(&self) {
        self.rescan.notify_one();
    }
}

impl Deployer {
    /// Scans the member once, then again on request or, with backoff, after an incomplete scan.
    pub(super) async fn run_orphan_scans(&self) {
        let mut backoff = Backoff::new(REMOVAL_PERIOD, RESYNC_PERIOD);
        loop {
            if self.mode() != Some(Mode::Deploy) || self.scan().await {
                backoff.reset();
                self.orphans.rescan.notified().await;
            } else {
                tokio::time::sleep(backoff.next_delay(self.config.env.random_u64())).await;
            }
        }
    }

    /// Queues every owner Description that is missing or does not list one of its objects. Returns whether the scan was
    /// complete.
    async fn scan(&self) -> bool {
        let found = match scan::find_applied(&self.config.member).await {
            Ok(found) => found,
            Err(error) => {
                tracing::debug!(error = %Chain(&error), "cannot scan the member for orphaned objects");
                return false;
            }
        };
        let mut by_owner: BTreeMap<ObjectKey, Vec<ObjectId>> = BTreeMap::new();
        for (owner, id) in found.objects {
            let owner = owner.unwrap_or_else(|| ObjectKey::new(&*self.config.namespace, UNKNOWN_OWNER));
            // Skip objects that belong to another hub.
            if owner.namespace == self.config.namespace {
                by_owner.entry(owner).or_default().push(id);
            }
        }
        for (owner, mut ids) in by_owner {
            if let Some(description) = self.descriptions.get_key(&owner) {
                let known = plan::managed_ids(&description, []);
                let known = plan::identities(&known);
                ids.retain(|id| !known.contains(&id.identity()));
            }
            if !ids.is_empty() {
                self.orphans.remember(&owner, &ids);
                self.queue.add(owner);
            }
        }
        self.parking.scanned();
        let is_complete = found.missed.is_empty() && found.unavailable.is_empty();
        let mut state = self.orphans.lock();
        state.sees_everything = is_complete && !found.is_restricted;
        state.is_scanned |= is_complete;
        is_complete
    }

    /// Removes the orphans of a Description that is not in the cache, once the hub confirms its deletion.
    pub(super) async fn prune(&self, key: &ObjectKey, mode: Mode) -> Result<Outcome, k8s_client::Error> {
        self.last_event.locked().remove(key);
        self.reported.locked().remove(key);
        self.records().remove(key);
        self.turns.locked().remove(key);
        self.config.contents.forget(key);
        let mut ids = self.orphans.get(key);
        ids.extend(self.applier.watches.owned(key));
        ids.sort();
        ids.dedup();
        self.skip_resting(key, &mut ids).await;
        self.forget_uninstalled(key, &mut ids).await;
        if ids.is_empty() || key.namespace != self.config.namespace {
            return Ok(self.finish_prune(key, &ids));
        }
        if matches!(mode, Mode::Observe | Mode::Prune) {
            return Ok(self.finish_prune(key, &ids));
        }
        if self.exists_on_hub(key).await? {
            // It will reach the cache soon and be reconciled then.
            return Ok(Outcome::After(REMOVAL_PERIOD));
        }
        match self.hold(key, &ids).await? {
            Some(Hold::ForNow) => return Ok(Outcome::After(POLL_PERIOD)),
            Some(Hold::ForGood(cluster)) => {
                Box::pin(self.report_lost(&cluster, key, &ids)).await;
                return Ok(self.finish_prune(key, &ids));
            }
            None => {}
        }
        let removed = self.remove_all(key, &Value::Null, &ids).await;
        for problem in &removed.problems {
            tracing::warn!(description = %key, error = %problem, "cannot remove an orphaned object");
        }
        if !removed.remaining.is_empty() {
            return Ok(removed.outcome());
        }
        if !removed.deferred.is_empty() {
            let gone: Vec<ObjectId> = ids
                .into_iter()
                .filter(|id| !removed.deferred.contains(id))
                .collect();
            self.finish_prune(key, &gone);
            self.orphans.remember(key, &removed.deferred);
            self.queue.add_after(key.clone(), RESYNC_PERIOD);
            return Ok(removed.outcome());
        }
        tracing::info!(description = %key, objects = ids.len(), "removed the orphaned objects of a Description");
        Ok(self.finish_prune(key, &ids))
    }

    /// Forgets the releases that their HelmReleases have already uninstalled or given up.
    async fn forget_uninstalled(&self, key: &ObjectKey, ids: &mut Vec<ObjectId>) {
        let hub = std::sync::Arc::default();
        let mut reader = Removal::new(&self.config.member, &[], &hub);
        reader.was_applied = &|_| false;
        let mut gone = Vec::new();
        for id in ids.iter().filter(|id| id.is_release()) {
            if reader
                .read_release(id)
                .await
                .is_ok_and(|it| it.is_none_or(|it| !release::is_managed_by(&it.secret, Some(key))))
            {
                gone.push(id.clone());
            }
        }
        if !gone.is_empty() {
            ids.retain(|id| !gone.contains(id));
            self.finish_prune(key, &gone);
        }
    }

    /// Returns the removable objects that name a Description as their owner, or may come from an earlier one with its
    /// name.
    pub(super) async fn removal_candidates(
        &self,
        key: &ObjectKey,
        description: &Value,
    ) -> Result<RemovalCandidates, k8s_client::Error> {
        let mut ids = self.applier.watches.owned(key);
        ids.extend(self.orphans.get(key));
        self.skip_resting(key, &mut ids).await;
        // The status usually lists them all, which spares decoding the entries.
        let mut known = plan::recorded(description);
        if !plan::identities(&ids).is_subset(&plan::identities(&known)) {
            known = plan::managed_ids(description, []);
        }
        let known = plan::identities(&known);
        let is_known = |id: &ObjectId| known.contains(&id.identity());
        let mut unknown: Vec<ObjectId> = ids.iter().filter(|id| !is_known(id)).cloned().collect();
        unknown.sort();
        unknown.dedup();
        // A Team can name any Description as the owner of its objects, and add a finalizer to stall that one's deletion.
        let own = teams::of(description).or(teams::set_up_by(description));
        for id in unknown.clone() {
            let team = team::of_namespace(&self.config.member, &id.key.namespace).await?;
            if team.is_some_and(|it| Some(it.as_str()) != own) {
                ids.retain(|it| *it != id);
                unknown.retain(|it| *it != id);
            }
        }
        let held = !unknown.is_empty() && self.hold(key, &unknown).await?.is_some();
        if held {
            ids.retain(is_known);
        }
        Ok(RemovalCandidates { ids, held })
    }

    /// Returns whether objects that the hub has no record of must be kept, and reports them if so. The hub is queried
    /// after the Description was read, so that both responses come from the same hub.
    async fn hold(&self, key: &ObjectKey, ids: &[ObjectId]) -> Result<Option<Hold>, k8s_client::Error> {
        let namespace = self.config.namespace.as_str();
        let everything = ListOptions::default();
        let members = self
            .config
            .hub
            .list_all(&clusters::MANAGED_CLUSTERS, Some(namespace), &everything)
            .await?
            .items;
        for cluster in members.iter().filter(|it| meta::annotation(it, LOST).is_some()) {
            self.orphans.remember(key, ids);
            if Box::pin(self.is_lost(cluster, key)).await? {
                let is_open = meta::annotation(cluster, RECOVERED).is_some()
                    || meta::annotation(cluster, LOST) == Some(UNLISTED);
                return Ok(Some(if is_open {
                    Hold::ForNow
                } else {
                    Hold::ForGood(cluster.clone())
                }));
            }
        }
        // A Team's setup has no Base, and its revocation does not wait for a pause.
        let can_pause =
            distribution::render::base::base_name(&key.name).is_some() || key.name == UNKNOWN_OWNER;
        if can_pause
            && members
                .iter()
                .any(|it| Pause::of_cluster(it).is_some() && !meta::is_deleting(it))
        {
            self.orphans.remember(key, ids);
            return Ok(Some(Hold::ForNow));
        }
        let Some(reason) = plan::hold_reason(&members) else {
            return Ok(None);
        };
        if self.orphans.hold(key, ids) {
            let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
            let note = format!(
                "not removed, although the hub does not list them in Description \"{key}\": {} ({reason}); to \
                 have them removed, remove the annotation {HOLD_ORPHANS} from the ManagedCluster",
                ids.join(", ")
            );
            tracing::warn!(description = %key, objects = ids.len(), why = reason, "keeping orphaned objects that the hub does not know");
            for member in &members {
                self.recorder
                    .record(member, EventType::Warning, reasons::ORPHANS_HELD, &note);
            }
        }
        Ok(Some(Hold::ForNow))
    }

    fn finish_prune(&self, key: &ObjectKey, ids: &[ObjectId]) -> Outcome {
        self.orphans.forget(key, ids);
        self.applier.watches.set(key, &BTreeMap::new());
        if !ids.is_empty() {
            self.requeue_waiting(key);
        }
        Outcome::Done
    }

    /// Returns whether a Description exists on the hub. This uses a list, because a 404 from a get may only mean that
    /// the kind is not served.
    async fn exists_on_hub(&self, key: &ObjectKey) -> Result<bool, k8s_client::Error> {
        let options = ListOptions {
            field_selector: format!("metadata.name={}", key.name),
            ..ListOptions::default()
        };
        let listed = self
            .config
            .hub
            .list_all(&apps::DESCRIPTIONS, key.namespace(), &options)
            .await?;
        Ok(listed.items.iter().any(|item| meta::name(item) == key.name))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;

    fn description(uid: &str, deployer: &str) -> Arc<Value> {
        Arc::new(json!({
            "metadata": {"namespace": "ns", "name": "app", "uid": uid}, "spec": {"deployer": deployer},
            "status": {"manifestStatuses": [{"apiVersion": "v1", "kind": "Namespace", "name": uid}]},
        }))
    }

    #[test]
    fn an_object_that_is_handed_over_during_a_reconcile_reaches_the_next_one() {
        let (orphans, key) = (Orphans::default(), ObjectKey::new("ns", "app"));
        let id = ObjectId::from_json(&json!({"apiVersion": "v1", "kind": "Secret", "name": "shared"}));
        orphans.begin(&key);
        orphans.receive(&key, id.as_ref().unwrap());
        for expected in [id.as_slice(), &[]] {
            orphans.release(&key, &description("1", "Generic"), id.as_slice());
            orphans.begin(&key);
            assert_eq!(orphans.get(&key), expected);
        }
    }

    #[test]
    fn records_the_orphans_of_deleted_descriptions() {
        let key = ObjectKey::new("ns", "app");
        let (one, two, helm) = (
            description("1", "Generic"),
            description("2", "Generic"),
            description("1", "Helm"),
        );
        for (case, old, new, released, expected) in [
            ("created", None, Some(&one), false, 0),
            ("updated", Some(&one), Some(&one), false, 0),
            ("deleted", Some(&one), None, false, 1),
            ("replaced", Some(&one), Some(&two), false, 1),
            ("deleted after cleanup", Some(&one), None, true, 0),
            ("Helm without charts", Some(&helm), None, false, 0),
        ] {
            let orphans = Orphans::default();
            if released {
                orphans.release(&key, &one, &[]);
            }
            orphans.on_change(&Change {
                key: key.clone(),
                old: old.cloned(),
                new: new.cloned(),
            });
            assert_eq!(orphans.get(&key).len(), expected, "{case}");
            assert!(orphans.lock().released.is_empty(), "{case}");
            let found = ObjectId::from_json(&json!({"apiVersion": "v1", "kind": "Secret", "name": "found"}));
            let seen = orphans.get(&key);
            orphans.hold(&key, found.as_slice());
            orphans.forget(&key, &seen);
            assert_eq!(orphans.get(&key), found.as_slice(), "newer orphans remain");
            orphans.forget(&key, found.as_slice());
            assert!(orphans.lock().objects.is_empty());
        }
    }
}
