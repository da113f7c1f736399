//! Runs a [`Removal`], and checks the hub's current state before it deletes anything.

use std::sync::Arc;
use std::time::Duration;

use clock::MutexExt as _;
use deletion::{Cause, Hub, Interest, KeepReason, Permit, Verdict};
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
use crate::needs::{self, HubState};
use crate::outcome::Problem;
use crate::plan::ObjectId;
use crate::release;
use crate::removal::{Dropped, Removal, RemovalResult, Retainer};

/// How long a removal waits for an unscheduled Subscription that may need its objects.
const SCHEDULING_GRACE: Duration = Duration::from_secs(15);

/// Whose objects a removal is about.
#[derive(Clone, Copy)]
struct Case<'a> {
    key: &'a ObjectKey,
    ids: &'a [ObjectId],
    /// The HelmRelease that asks, if any.
    remover: Option<&'a str>,
}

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
            let (key, name) = (self.description_of(helm_release), meta::name(helm_release));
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
            let (ids, hub) = ([release::id(target)], Arc::new(Hub::keeping(reason)));
            let mut results = Removal::new(&self.config.member, &ids, &hub).run().await;
            results.pop().map_or(RemovalResult::Absent, |(_, result)| result)
        })
    }

    /// Decides on the objects that an operation of a HelmRelease drops, and returns the permits of those that Helm may delete.
    /// The deployer collects the others later.
    ///
    /// # Errors
    /// A message if the member cannot be read or written.
    pub fn drop_from_release<'a>(
        &'a self,
        helm_release: &'a Value,
        dropped: Dropped<'a>,
    ) -> BoxFuture<'a, Result<Vec<Permit>, String>> {
        Box::pin(async move {
            let key = self.description_of(helm_release);
            let case = Case {
                key: &key,
                ids: dropped.ids,
                remover: Some(meta::name(helm_release)),
            };
            let cached = self.cached(case);
            let removal = self.removal(case, &cached);
            let discovery = self
                .config
                .member
                .discover()
                .await
                .map_err(|it| Chain(&it).to_string())?;
            // Without the hub, all of them are left for later.
            let hub = removal.confirmed.clone().await.unwrap_or_else(|_| {
                let unknown = dropped
                    .ids
                    .iter()
                    .map(|id| (id.clone(), Interest::Undecided(String::new())));
                let mut hub = Arc::into_inner(self.cached(case)).unwrap_or_default();
                hub.interests.extend(unknown);
                Arc::new(hub)
            });
            let outcome = removal.drop_from_release(dropped, &hub, &discovery).await;
            self.collect_later(&key, &removal);
            match outcome.map_err(|it| it.to_string())? {
                Ok(outcome) => Ok(outcome.into_values().flatten().map(|it| it.1).collect()),
                Err(_) => Err("its uninstall was stopped after its hooks".to_owned()),
            }
        })
    }

    /// Decides whether a HelmRelease may delete a live hook.
    ///
    /// # Errors
    /// If the hub or the member cannot be read.
    pub fn replace_hook<'a>(
        &'a self,
        helm_release: &'a Value,
        live: &'a Value,
    ) -> BoxFuture<'a, Result<Result<Permit, KeepReason>, Problem>> {
        Box::pin(async move {
            let key = self.description_of(helm_release);
            let case = Case {
                key: &key,
                ids: &[],
                remover: Some(meta::name(helm_release)),
            };
            self.removal(case, &self.cached(case))
                .replacement(live, Cause::Hook)
                .await
        })
    }

    /// Decides whether a Description may delete a live object in order to create it again.
    pub(crate) fn recreate<'a>(
        &'a self,
        key: &'a ObjectKey,
        live: &'a Value,
    ) -> BoxFuture<'a, Result<Result<Permit, KeepReason>, Problem>> {
        Box::pin(async move {
            let case = Case {
                key,
                ids: &[],
                remover: None,
            };
            self.removal(case, &self.cached(case))
                .replacement(live, Cause::Recreate)
                .await
        })
    }

    /// Returns the verdicts on dropped objects without asking the hub, and without carrying them out.
    pub(super) async fn preview(&self, key: &ObjectKey, ids: &[ObjectId]) -> Vec<Option<Verdict>> {
        if ids.is_empty() {
            return Vec::new();
        }
        let Ok(discovery) = self.config.member.discover().await else {
            return vec![None; ids.len()];
        };
        let case = Case {
            key,
            ids: &[],
            remover: None,
        };
        let cached = self.cached(case);
        let removal = Removal {
            is_preview: true,
            ..self.removal(case, &cached)
        };
        let mut verdicts = Vec::new();
        for id in ids {
            verdicts.push(removal.preview(id, &discovery).await);
        }
        verdicts
    }

    fn description_of(&self, helm_release: &Value) -> ObjectKey {
        let name =
            meta::controller(helm_release).map_or_else(|| meta::name(helm_release).to_owned(), |it| it.name);
        ObjectKey::new(&*self.config.namespace, name)
    }

    /// Returns what the caches show of the hub.
    fn cached(&self, case: Case<'_>) -> Arc<Hub> {
        // The cache may not show yet that the application's other Description is being deleted too. If a HelmRelease is
        // the remover, the same holds for its own Description.
        let mut descriptions = self.expanded_descriptions();
        let own = descriptions.iter().find(|it| meta::name(it) == case.key.name);
        let period = own
            .and_then(|it| fleet_api::retention::period(it))
            .map(str::to_owned);
        descriptions.retain(|it| {
            meta::name(it) == case.key.name && case.remover.is_none()
                || base_name(meta::name(it)) != base_name(&case.key.name)
        });
        let mut hub = needs::collect(&HubState {
            owner: case.key,
            ids: case.ids,
            remover: case.remover,
            descriptions: &descriptions,
            releases: &[],
            clusters: &[],
            orphans: &self.orphans.all(),
            parked: &|id| self.parking.get(id),
            demand: &Demand::default(),
        });
        hub.application.period = period;
        Arc::new(hub)
    }

    fn removal<'a>(&'a self, case: Case<'a>, cached: &'a Arc<Hub>) -> Removal<'a> {
        Removal {
            description: self.descriptions.get_key(case.key),
            predecessor: Some(&self.predecessor),
            // A shared release names only one of its Descriptions as the owner.
            owner: case.remover.is_none().then_some(case.key),
            confirmed: self.confirm(case).boxed().shared(),
            retainer: Some(Retainer {
                description: case.key,
                now: self.config.env.now(),
            }),
            ..Removal::new(&self.config.member, case.ids, cached)
        }
    }

    /// Queues the objects that a removal has recorded.
    fn collect_later(&self, key: &ObjectKey, removal: &Removal<'_>) {
        for id in removal.recorded.locked().drain(..) {
            self.orphans.receive(key, &id);
            self.queue.add(key.clone());
        }
    }

    /// Runs one removal pass over objects of the Description `key`, or over the release of its HelmRelease `remover`.
    pub(super) async fn run_removal(
        &self,
        key: &ObjectKey,
        ids: &[ObjectId],
        remover: Option<&str>,
        was_applied: &(dyn Fn(&ObjectId) -> bool + Sync),
    ) -> Vec<(ObjectId, RemovalResult)> {
        let (case, wakes) = (Case { key, ids, remover }, self.parking.wakes());
        let cached = self.cached(case);
        let removal = Removal {
            was_applied,
            ..self.removal(case, &cached)
        };
        let results = removal.run().await;
        self.collect_later(key, &removal);
        let kept = std::mem::take(&mut *removal.kept.locked());
        for data in self.park(key, &results, kept, wakes) {
            if let Some((description, until)) = removal.description.as_ref().zip(data.until) {
                let note = format!("{} holds data, and is retained until {until}", data.feed);
                self.recorder
                    .record(description, EventType::Normal, reasons::OBJECT_KEPT, &note);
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

    /// Returns what the hub says in uncached reads.
    async fn confirm(&self, case: Case<'_>) -> Result<Arc<Hub>, String> {
        let earlier = self.orphans.all();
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
        for (key, ids) in earlier {
            orphans.entry(key).or_default().extend(ids);
        }
        let mut hub = needs::collect(&HubState {
            owner: case.key,
            ids: case.ids,
            remover: case.remover,
            descriptions: &descriptions,
            releases: &releases,
            clusters: &clusters,
            orphans: &orphans,
            parked: &|id| self.parking.get(id),
            demand: &demand,
        });
        // Clusternet's agent reports nothing about a release that could end the wait.
        if self.mode() != Some(Mode::Deploy) {
            hub.receivers.clear();
        }
        let is_undecided = |it: &(ObjectId, Interest)| matches!(it.1, Interest::Undecided(_));
        if hub.interests.iter().any(is_undecided) {
            let mut since = self.waiting_since.locked();
            if since
                .entry(case.key.clone())
                .or_insert_with(Instant::now)
                .elapsed()
                >= SCHEDULING_GRACE
            {
                hub.interests.retain(|it| !is_undecided(it));
            }
        }
        Ok(Arc::new(hub))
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
        self.parking.recheck(self.config.env.now());
        for key in waiting.filter(|key| key != changed) {
            self.queue.add(key);
        }
    }
}
