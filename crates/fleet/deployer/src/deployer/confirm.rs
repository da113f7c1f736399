//! Runs a [`Removal`] with what the hub says at that moment.

use std::sync::Arc;
use std::time::Duration;

use api::{apps, clusters};
use charts::spec::Target;
use distribution::base::{description_names, name_of_base};
use futures::FutureExt as _;
use kubeio::{ListOptions, ObjectKey};
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::Value;
use tokio::time::Instant;

use super::Deployer;
use crate::demand::Demand;
use crate::disposal::{Kept, Needs};
use crate::needs::{self, View};
use crate::plan::ObjectId;
use crate::release;
use crate::removal::{Fate, Removal};

/// How long a removal waits for a Subscription that may want its objects.
const SCHEDULING_GRACE: Duration = Duration::from_secs(15);

impl Deployer {
    /// What the hub's Subscriptions want in the member; nothing if the hub does not serve that.
    ///
    /// # Errors
    /// Why the hub cannot say now.
    pub async fn demand(&self) -> Result<Demand, String> {
        Ok(self
            .parts
            .demand
            .demand(&self.parts.namespace)
            .await?
            .unwrap_or_default())
    }

    /// Decides about the release that a HelmRelease has abandoned, and does all but uninstall it. It must have its marks.
    /// One that stays for now is looked after here from then on.
    pub async fn remove_release(&self, helm_release: &Value, target: &Target) -> Fate {
        let name = meta::name(helm_release);
        let description = meta::controller(helm_release).map_or_else(|| name.to_owned(), |it| it.name);
        let key = ObjectKey::new(&*self.parts.namespace, description);
        let ids = [release::id(target)];
        let mut fates = self.run_removal(&key, &ids, Some(name), &|_| true).await;
        let fate = fates.pop().map_or(Fate::Absent, |(_, fate)| fate);
        if matches!(fate, Fate::Held(_)) {
            self.orphans.remember(&key, &ids);
            self.queue.add(key);
        }
        fate
    }

    /// Leaves a release in the member as its own.
    pub async fn keep_release(&self, target: &Target, why: Kept) -> Fate {
        let (ids, needs) = ([release::id(target)], Needs::keeping(why));
        let mut fates = Removal::new(&self.parts.child, &ids, &needs).run().await;
        fates.pop().map_or(Fate::Absent, |(_, fate)| fate)
    }

    /// One pass over objects of the Description `key`, or over the release of its HelmRelease `remover`.
    pub(super) async fn run_removal(
        &self,
        key: &ObjectKey,
        ids: &[ObjectId],
        remover: Option<&str>,
        was_applied: &(dyn Fn(&ObjectId) -> bool + Sync),
    ) -> Vec<(ObjectId, Fate)> {
        // The cache may not show yet that the application's other Description is being deleted too.
        let mut descriptions = self.descriptions.list();
        descriptions.retain(|it| {
            meta::name(it) == key.name || name_of_base(meta::name(it)) != name_of_base(&key.name)
        });
        let cached = View {
            owner: key,
            ids,
            remover,
            descriptions: &descriptions,
            releases: &[],
            clusters: &[],
            orphans: &self.orphans.all(),
            demand: &Demand::default(),
        };
        let removal = Removal {
            child: &self.parts.child,
            ids,
            // A shared release names one of its Descriptions.
            owner: Some(key).filter(|_| remover.is_none()),
            needs: &needs::of(&cached),
            confirmed: self.confirm(cached).boxed().shared(),
            was_applied,
        };
        let fates = removal.run().await;
        for (id, fate) in &fates {
            if let Fate::HandedOver(heir) = fate {
                // The heir may drop it again before it has applied it.
                self.orphans.remember(heir, std::slice::from_ref(id));
                if heir != key {
                    self.queue.add(heir.clone());
                }
            }
        }
        if !fates.iter().any(|(_, fate)| fate.is_open()) {
            self.undecided.lock().expect("no holder panics").remove(key);
        }
        fates
    }

    /// Reads the hub, past all caches.
    async fn confirm(&self, cached: View<'_>) -> Result<Arc<Needs>, String> {
        let demand = self.demand().await?;
        let descriptions: Vec<_> = self
            .list(&apps::DESCRIPTIONS)
            .await?
            .into_iter()
            .map(Arc::new)
            .collect();
        let releases = self.list(&apps::HELM_RELEASES).await?;
        let clusters = self.list(&clusters::MANAGED_CLUSTERS).await?;
        if clusters.is_empty() {
            return Err("it has no ManagedCluster for this cluster".to_owned());
        }
        let mut needs = needs::of(&View {
            descriptions: &descriptions,
            releases: &releases,
            clusters: &clusters,
            demand: &demand,
            ..cached
        });
        if !needs.undecided.is_empty() {
            let mut since = self.undecided.lock().expect("no holder panics");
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
        let namespace = Some(self.parts.namespace.as_str());
        match self
            .parts
            .parent
            .list_all(resource, namespace, &ListOptions::default())
            .await
        {
            Ok(listed) => Ok(listed.items),
            Err(error) => Err(format!("cannot list {}: {}", resource.plural, Chain(&error))),
        }
    }

    /// Requeues the removals that may have waited for a Description's objects or releases.
    pub(super) fn wake_waiting(&self, changed: &ObjectKey) {
        let base = name_of_base(&changed.name);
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
