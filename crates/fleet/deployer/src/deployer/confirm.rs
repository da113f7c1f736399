//! Runs a [`Removal`], and checks the hub's current state before it deletes anything.

use std::sync::Arc;
use std::time::Duration;

use clock::MutexExt as _;
use distribution::render::base::{base_name, description_names};
use fleet_api::{apps, clusters, reasons};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use helm_plan::spec::Target;
use k8s_client::{EventType, ListOptions, ObjectKey};
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::Value;
use tokio::time::Instant;

use super::{Deployer, Mode};
use crate::demand::Demand;
use crate::disposal::{KeepReason, Needs};
use crate::needs::{self, HubState};
use crate::plan::ObjectId;
use crate::release;
use crate::removal::{Removal, RemovalResult, Retainer};

/// How long a removal waits for an unscheduled Subscription that may need its objects.
const SCHEDULING_GRACE: Duration = Duration::from_secs(15);

impl Deployer {
    /// Returns what the hub's Subscriptions need in the member. The demand is empty if the hub does not serve it.
    ///
    /// # Errors
    /// A message if the hub cannot be queried.
    pub fn demand(&self) -> BoxFuture<'_, Result<Demand, String>> {
        Box::pin(async move {
            Ok(self
                .config
                .demand
                .demand(&self.config.namespace)
                .await?
                .unwrap_or_default())
        })
    }

    /// Decides what happens to a release that its HelmRelease has abandoned, and does everything except uninstall it.
    /// The release must carry the ownership markers. If it is held for now, the deployer tracks it as an orphan.
    pub fn remove_release<'a>(
        &'a self,
        helm_release: &'a Value,
        target: &'a Target,
    ) -> BoxFuture<'a, RemovalResult> {
        Box::pin(async move {
            let name = meta::name(helm_release);
            let description = meta::controller(helm_release).map_or_else(|| name.to_owned(), |it| it.name);
            let key = ObjectKey::new(&*self.config.namespace, description);
            let ids = [release::id(target)];
            let mut results = self.run_removal(&key, &ids, Some(name), &|_| true).await;
            let result = results.pop().map_or(RemovalResult::Absent, |(_, result)| result);
            if matches!(result, RemovalResult::Held(_)) {
                self.orphans.remember(&key, &ids);
                self.queue.add(key);
            }
            result
        })
    }

    /// Gives up ownership of a release and leaves it installed in the member.
    pub fn keep_release<'a>(
        &'a self,
        target: &'a Target,
        reason: KeepReason,
    ) -> BoxFuture<'a, RemovalResult> {
        Box::pin(async move {
            let (ids, needs) = ([release::id(target)], Needs::keeping(reason));
            let mut results = Removal::new(&self.config.member, &ids, &needs).run().await;
            results.pop().map_or(RemovalResult::Absent, |(_, result)| result)
        })
    }

    /// Runs one removal pass over objects of the Description `key`, or over the release of its HelmRelease `remover`.
    pub(super) async fn run_removal(
        &self,
        key: &ObjectKey,
        ids: &[ObjectId],
        remover: Option<&str>,
        was_applied: &(dyn Fn(&ObjectId) -> bool + Sync),
    ) -> Vec<(ObjectId, RemovalResult)> {
        // The cache may not show yet that the application's other Description is being deleted too. If a HelmRelease is
        // the remover, the same holds for its own Description.
        let mut descriptions = self.expanded_descriptions();
        descriptions.retain(|it| {
            meta::name(it) == key.name && remover.is_none()
                || base_name(meta::name(it)) != base_name(&key.name)
        });
        let cached = HubState {
            owner: key,
            ids,
            remover,
            descriptions: &descriptions,
            releases: &[],
            clusters: &[],
            orphans: &self.orphans.all(),
            parked: &|id| self.parking.get(id),
            demand: &Demand::default(),
        };
        let (needs, wakes) = (needs::collect(&cached), self.parking.wakes());
        let description = self.descriptions.get_key(key);
        let removal = Removal {
            description: description.as_deref(),
            predecessor: Some(&self.predecessor),
            // A shared release names only one of its Descriptions as the owner.
            owner: Some(key).filter(|_| remover.is_none()),
            confirmed: self.confirm(cached).boxed().shared(),
            was_applied,
            retainer: Some(Retainer {
                description: key,
                now: self.config.env.now(),
            }),
            ..Removal::new(&self.config.member, ids, &needs)
        };
        let results = removal.run().await;
        let kept = std::mem::take(&mut *removal.kept.locked());
        for data in self.park(key, &results, kept, wakes) {
            if let Some((description, until)) = self.descriptions.get_key(key).zip(data.until) {
                let note = format!("{} holds data, and is retained until {until}", data.feed);
                self.recorder
                    .record(&description, EventType::Normal, reasons::OBJECT_KEPT, &note);
            }
        }
        for (id, result) in &results {
            if let RemovalResult::HandedOver(new_owner) = result {
                // The new owner may drop the object again before it has applied it.
                if new_owner == key {
                    self.orphans.remember(key, std::slice::from_ref(id));
                } else {
                    self.orphans.receive(new_owner, id);
                    self.queue.add(new_owner.clone());
                }
            }
        }
        if !results.iter().any(|(_, result)| result.is_unfinished()) {
            self.waiting_since.locked().remove(key);
        }
        results
    }

    /// Computes the [`Needs`] from uncached reads of the hub.
    async fn confirm(&self, cached: HubState<'_>) -> Result<Arc<Needs>, String> {
        let demand = self.demand().await?;
        let mut descriptions: Vec<_> = self
            .list(&apps::DESCRIPTIONS)
            .await?
            .into_iter()
            .map(Arc::new)
            .collect();
        for description in &mut descriptions {
            if let Err(problem) = self.config.contents.expand(description).await
                && !meta::is_deleting(description)
            {
                return Err(format!(
                    "cannot read Description {}: {problem}",
                    meta::name(description)
                ));
            }
        }
        let releases = self.list(&apps::HELM_RELEASES).await?;
        let clusters = self.list(&clusters::MANAGED_CLUSTERS).await?;
        if clusters.is_empty() {
            return Err("it has no ManagedCluster for this cluster".to_owned());
        }
        // An object becomes an orphan before the hub forgets it, so it is in the lists or in the orphans that follow them.
        let mut orphans = self.orphans.all();
        for (key, ids) in cached.orphans {
            orphans
                .entry(key.clone())
                .or_default()
                .extend(ids.iter().cloned());
        }
        let mut needs = needs::collect(&HubState {
            orphans: &orphans,
            descriptions: &descriptions,
            releases: &releases,
            clusters: &clusters,
            demand: &demand,
            ..cached
        });
        // Clusternet's agent reports nothing about a release that could end the wait.
        if self.mode() != Some(Mode::Deploy) {
            needs.installing = None;
            needs.receivers.clear();
        }
        if !needs.undecided.is_empty() {
            let mut since = self.waiting_since.locked();
            if since
                .entry(cached.owner.clone())
                .or_insert_with(Instant::now)
                .elapsed()
                >= SCHEDULING_GRACE
            {
                needs.undecided.clear();
            }
        }
        Ok(Arc::new(needs))
    }

    async fn list(&self, resource: &ApiResource) -> Result<Vec<Value>, String> {
        let namespace = Some(self.config.namespace.as_str());
        match self
            .config
            .hub
            .list_all(resource, namespace, &ListOptions::default())
            .await
        {
            Ok(listed) => Ok(listed.items),
            Err(error) => Err(format!("cannot list {}: {}", resource.plural, Chain(&error))),
        }
    }

    /// Requeues the removals that may have waited for a Description's objects or releases.
    pub(super) fn requeue_waiting(&self, changed: &ObjectKey) {
        let base = base_name(&changed.name);
        let siblings = base.into_iter().flat_map(description_names);
        let siblings = siblings.map(|name| ObjectKey::new(&*changed.namespace, name));
        let waiting = siblings
            .filter(|key| self.queue.failures(key) > 0)
            .chain(self.orphans.keys());
        for key in waiting.filter(|key| key != changed) {
            self.queue.add(key);
        }
    }
}
