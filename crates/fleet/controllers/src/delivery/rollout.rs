//! Reconciles Rollouts, and determines what a Base is rendered from: a version or the current templates, and the
//! effective overrides.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ::deployer::contents::ReadError;
use clock::MutexExt as _;
use distribution::Plan;
use distribution::dividing::division::Division;
use distribution::dividing::moves::MoveContext;
use distribution::overrides::Overrides;
use distribution::overrides::deferred::{self, EffectiveOverrides};
use distribution::render::base::{self, Content};
use distribution::render::drops::Drops;
use distribution::revision::version::Version;
use distribution::rollout::{self, Assignment};
use distribution::{Feed, dividing::undivided, ordering::dependencies};
use fleet_api::entry::{Digest, Reference};
use fleet_api::payloads::Grant;
use fleet_api::{apps, clusters, kubernetes, reasons, rollouts};
use k8s_client::{ObjectKey, Outcome};
use machinery::meta;
use serde_json::{Value, json};

use super::checks::Searches;
use super::indexes::{feed_key, lookup, subscription_key};
use super::tunnels::Disconnected;
use super::{Delivery, Job};
use crate::index::IndexKey;

/// The number of versions cached in memory.
const VERSION_CACHE_SIZE: usize = 256;

/// The content that a Base is rendered from.
pub(super) enum BaseSource {
    Current,
    Version(Arc<Version>),
    Held(String),
}

impl BaseSource {
    pub(super) fn content(&self) -> Content<'_> {
        match self {
            Self::Current => Content::Current,
            Self::Version(version) => Content::Version(version),
            Self::Held(reason) => Content::Held(reason.clone()),
        }
    }

    pub(super) fn version(&self) -> Option<&Version> {
        match self {
            Self::Version(version) => Some(version),
            Self::Current | Self::Held(_) => None,
        }
    }

    /// Returns the templates to render, given the current ones.
    pub(super) fn templates<'a>(
        &'a self,
        current: &'a [(Feed, Option<Arc<Value>>)],
    ) -> Vec<(&'a Feed, &'a Value)> {
        match self {
            Self::Current => current
                .iter()
                .filter_map(|(feed, it)| Some((feed, it.as_deref()?)))
                .collect(),
            Self::Version(version) => version.templates().collect(),
            Self::Held(_) => Vec::new(),
        }
    }
}

/// The parts of [`rollout::View`] that are read before planning.
struct RolloutInputs<'a> {
    key: &'a ObjectKey,
    subscription: Option<&'a Value>,
    rollouts: &'a [Arc<Value>],
    secrets: &'a BTreeMap<&'a str, &'a Arc<Value>>,
    recorded_secrets: Option<&'a BTreeSet<String>>,
    history: &'a [(String, fleet_api::revisions::Name)],
    searches: Searches,
    disconnected: Disconnected,
}

impl Delivery {
    pub(super) async fn sync_revisions_and_rollouts(&self, key: &ObjectKey) -> Outcome {
        let has_rollout = self
            .indexes()
            .rollouts
            .has(&subscription_key(&key.namespace, &key.name));
        let disconnected = if has_rollout {
            self.tunnels.lock().await.disconnected(&self.shared).await
        } else {
            Disconnected::default()
        };
        let cache = self.shared.cache(&apps::SUBSCRIPTIONS);
        if let Some(subscription) = cache.get_key(key) {
            self.load_values(&subscription).await;
        }
        let Some(subscription) = cache.get_key(key) else {
            self.histories.locked().remove(key);
            return self.advance_rollouts(key, None, disconnected, true).await;
        };
        // An incomplete change set is not a revision, and no Description is rewritten until it is complete.
        if self.change_set_state(&subscription).is_frozen() {
            return Outcome::Done;
        }
        if self.lags_behind_request(&subscription) {
            return Outcome::Retry;
        }
        let recorded = self.record_revision(&subscription).await;
        let failure = recorded.err().map(|it| {
            self.shared
                .report_failure(&subscription, reasons::FAILED_SYNCED, &it)
        });
        // Recording takes time, in which a command may have begun.
        let Some(subscription) = cache
            .get_key(key)
            .filter(|it| !self.change_set_state(it).is_frozen() && !self.lags_behind_request(it))
        else {
            return Outcome::Retry;
        };
        // An edit of a dependency may be about to follow.
        let settling = self
            .settle
            .remaining(&subscription)
            .filter(|_| dependencies::has_any(&subscription));
        let outcome = match settling {
            Some(remaining) => Outcome::After(remaining),
            None => {
                self.advance_rollouts(key, Some(subscription), disconnected, failure.is_none())
                    .await
            }
        };
        failure.unwrap_or(outcome)
    }

    /// Reconciles the Rollouts. If the history `is_complete`, also deletes the pieces that nothing refers to.
    async fn advance_rollouts(
        &self,
        key: &ObjectKey,
        subscription: Option<Arc<Value>>,
        disconnected: Disconnected,
        is_complete: bool,
    ) -> Outcome {
        let index_key = subscription_key(&key.namespace, &key.name);
        let searches = self.searches.locked().remove(key).unwrap_or_default();
        let stored = self.stored(key, subscription.as_deref());
        let (history, recorded_secrets) = match subscription.as_deref() {
            Some(it) => self.named_versions(it, &stored),
            None => (Vec::new(), Some(Arc::default())),
        };
        let recorded_secrets = recorded_secrets.as_deref().filter(|_| is_complete);
        let has_no_garbage =
            recorded_secrets.is_none_or(|all| stored.secret_names().all(|it| all.contains(it)));
        if has_no_garbage && !self.indexes().rollouts.has(&index_key) {
            return Outcome::Done;
        }
        let rollouts = self.indexes().rollouts.find(&index_key);
        let secrets = Vec::from_iter(stored.secret_names().filter_map(|it| stored.secret(it)));
        let mut inputs = RolloutInputs {
            searches,
            disconnected,
            key,
            subscription: subscription.as_deref(),
            rollouts: &rollouts,
            secrets: &secrets.iter().map(|it| (meta::name(it), it)).collect(),
            recorded_secrets,
            history: &history,
        };
        let (mut plan, unread) = self.plan_rollouts(&inputs, &BTreeMap::new());
        let event_object = rollout::active(&rollouts).map_or_else(
            || json!({"kind": kubernetes::SECRETS.kind, "metadata": {"namespace": self.reserved_namespace}}),
            |it| Value::clone(it),
        );
        if !unread.is_empty() {
            let mut payloads = BTreeMap::new();
            for reference in unread {
                match ::deployer::contents::read(&self.shared.client, &reference).await {
                    Ok(bytes) => payloads.extend(
                        serde_json::from_slice(&bytes)
                            .ok()
                            .map(|it| (reference.digest, it)),
                    ),
                    Err(ReadError::Damaged(_)) => {}
                    Err(ReadError::Request(error)) => {
                        return self.shared.report_failure(
                            &event_object,
                            reasons::FAILED_ROLLING_OUT,
                            &error,
                        );
                    }
                }
            }
            plan = self.plan_rollouts(&inputs, &payloads).0;
        }
        if let Some(subscription) = &subscription
            && let Err(error) = self.store_versions(subscription, &mut plan).await
        {
            return self
                .shared
                .report_failure(&event_object, reasons::FAILED_ROLLING_OUT, &error);
        }
        let outcome = self
            .execute(&event_object, reasons::FAILED_ROLLING_OUT, plan)
            .await;
        // A search takes time, so its answer is judged by the next reconcile, with a new snapshot.
        let owner = self.tenancy().owner(&key.namespace);
        if inputs.searches.refresh(&self.shared, &owner).await {
            self.enqueue_rollouts([key.clone()]);
        }
        if !inputs.searches.is_empty() {
            self.searches.locked().insert(key.clone(), inputs.searches);
        }
        outcome
    }

    /// Returns the Rollouts' plan, and the references that it needs beyond `payloads`. Only a first Rollout needs any.
    fn plan_rollouts(
        &self,
        inputs: &RolloutInputs<'_>,
        payloads: &BTreeMap<Digest, Value>,
    ) -> (Plan, Vec<Reference>) {
        let (key, subscription, unread) = (inputs.key, inputs.subscription, RefCell::new(Vec::new()));
        let templates = self.indexes().templates_of(subscription.unwrap_or_default());
        let globalizations = subscription
            .map(|it| self.versioned_overrides(it))
            .unwrap_or_default();
        let bases = subscription.map(|it| self.bases_of(it)).unwrap_or_default();
        let descriptions = subscription
            .map(|it| self.indexes().description_rows(it))
            .unwrap_or_default();
        let plan = rollout::plan(&rollout::View {
            subscription,
            rollouts: inputs.rollouts,
            bases: &bases,
            descriptions: &descriptions,
            description: &|row| self.description_of(row).filter(|it| self.is_granted(it)),
            payload: &|reference| {
                let found = payloads.get(&reference.digest).cloned();
                unread
                    .borrow_mut()
                    .extend(found.is_none().then(|| reference.clone()));
                found
            },
            cluster: &|namespace, name| {
                self.shared
                    .cache(&clusters::MANAGED_CLUSTERS)
                    .get(Some(namespace), name)
            },
            disconnected_since: &|namespace| inputs.disconnected.get(namespace).copied(),
            template: &lookup(&templates),
            globalizations: &globalizations,
            changed_feeds: &|base, version| {
                let Some(subscription) = subscription else {
                    return BTreeSet::new();
                };
                let rendered: Vec<(&Feed, &Value)> = version.templates().collect();
                let effective = self.effective_overrides(base, subscription, &rendered, Some(version));
                self.changed_feeds(base, subscription, &rendered, &effective)
            },
            unmet_dependency: &|namespace| {
                self.unmet_dependency(subscription?, namespace, &Job::Revisions(key.clone()))
            },
            search: &|request| inputs.searches.answer(request),
            secrets: inputs.secrets,
            recorded_secrets: inputs.recorded_secrets,
            history: inputs.history,
            reserved_namespace: &self.reserved_namespace,
            now: self.shared.env.now(),
        });
        (plan, unread.into_inner())
    }

    /// Returns whether the controllers have rendered a Description's references, which its member could have edited.
    fn is_granted(&self, description: &Value) -> bool {
        let name = base::base_name(meta::name(description)).unwrap_or_default();
        let base = self
            .shared
            .cache(&apps::BASES)
            .get(Some(meta::namespace(description)), name);
        Grant::for_description(description)
            .is_none_or(|grant| base.is_some_and(|it| grant.is_recorded_on(&it)))
    }

    /// Returns the overrides that can be part of a Subscription's version.
    pub(super) fn versioned_overrides(&self, subscription: &Value) -> Vec<Arc<Value>> {
        [
            self.shared.cache(&apps::GLOBALIZATIONS).list(),
            self.resolved_overrides(subscription),
        ]
        .concat()
    }

    /// Returns the overrides to render a Base with, given the templates to render and their version.
    pub(super) fn effective_overrides(
        &self,
        base: &Value,
        subscription: &Value,
        rendered: &[(&Feed, &Value)],
        version: Option<&Version>,
    ) -> EffectiveOverrides {
        let key = ObjectKey::from_object(base);
        let globalizations = version.map_or_else(
            || {
                let keys: BTreeSet<IndexKey> = rendered.iter().map(|(feed, _)| feed_key(feed)).collect();
                let own = self.resolved_overrides(subscription);
                let indexes = self.indexes();
                keys.iter()
                    .flat_map(|it| indexes.globalizations.find(it))
                    .chain(own)
                    .collect()
            },
            |it| it.globalizations().to_vec(),
        );
        let rendered_generation = self.rendering.rendered(&key).map(|it| it.generation);
        deferred::plan(&deferred::View {
            base,
            subscription,
            rendered_generation,
            templates: rendered,
            overrides: &Overrides {
                globalizations: &globalizations,
                localizations: &self
                    .shared
                    .cache(&apps::LOCALIZATIONS)
                    .list_namespace(&key.namespace),
                clusters: &self.clusters_of(&key.namespace),
                division: None,
            },
            is_versioned: version.is_some(),
            descriptions: &|| self.descriptions_of(base),
            changed_feeds: &|effective| self.changed_feeds(base, subscription, rendered, effective),
            secret: &|name| self.revision_secret(name),
            reserved_namespace: &self.reserved_namespace,
        })
    }

    fn revision_secret(&self, name: &str) -> Option<Arc<Value>> {
        let secrets = self.shared.cache(&kubernetes::SECRETS);
        secrets.get(Some(&self.reserved_namespace), name)
    }

    /// Returns the feeds that would change in a cluster if its Base were rendered from these templates and overrides,
    /// with its current replicas.
    pub(super) fn changed_feeds(
        &self,
        base: &Value,
        subscription: &Value,
        rendered: &[(&Feed, &Value)],
        effective: &EffectiveOverrides,
    ) -> BTreeSet<Feed> {
        self.with_current_replicas(base, subscription, rendered, effective, |view| {
            base::changed_feeds(view, rendered)
        })
    }

    /// Calls `read` with a view of a Base in which its cluster keeps the replicas that it has.
    pub(super) fn with_current_replicas<T>(
        &self,
        base: &Value,
        subscription: &Value,
        rendered: &[(&Feed, &Value)],
        effective: &EffectiveOverrides,
        read: impl FnOnce(&base::View<'_>) -> T,
    ) -> T {
        let namespace = meta::namespace(base);
        let (inventory, descriptions) = (self.inventory_of(subscription), self.descriptions_of(base));
        let move_context = MoveContext {
            subscription,
            inventory: inventory.as_deref(),
            namespace,
            descriptions: &descriptions,
            // Pass no other Descriptions, so that the cluster takes over no replicas.
            all: &Vec::new,
            clusters: &|namespace| self.clusters_of(namespace),
        };
        let undivided = Division::Shares(Vec::new());
        let division = undivided::fill_missing_shares(&move_context, rendered, &self.custom_kinds, undivided);
        let cache = self.render_cache.current();
        let view = base::View {
            drops: Drops {
                subscription: Some(subscription),
                returned: &[],
            },
            tenancy: &self.tenancy(),
            base,
            content: Content::Current,
            template: &|_| None,
            descriptions: &descriptions,
            overrides: &Overrides {
                globalizations: &effective.globalizations,
                localizations: &effective.localizations,
                clusters: &self.clusters_of(namespace),
                division: Some(&division),
            },
            packing: &self.packing(Some(&cache)),
        };
        read(&view)
    }

    /// Returns what a Base must be rendered from now.
    pub(super) fn base_source(&self, base: &Value, subscription: Option<&Value>) -> BaseSource {
        let Some(subscription) = subscription else {
            return BaseSource::Current;
        };
        let key = ObjectKey::from_object(subscription);
        let index_key = subscription_key(&key.namespace, &key.name);
        let rollouts = self.indexes().rollouts.find(&index_key);
        match rollout::assignment(base, subscription, &rollouts) {
            Assignment::Current => BaseSource::Current,
            Assignment::Wait(reason) => BaseSource::Held(reason),
            Assignment::Version(name) => match self.version(&name, subscription) {
                Ok(version) => BaseSource::Version(version),
                Err(reason) => BaseSource::Held(reason),
            },
        }
    }

    /// Returns the version that a Subscription's Rollout has taken all clusters back to.
    pub(super) fn rolled_back_to(&self, subscription: &Value) -> Option<Arc<Version>> {
        let key = subscription_key(meta::namespace(subscription), meta::name(subscription));
        let all = self.indexes().rollouts.find(&key);
        let status = rollouts::Rollout::view(rollout::active(&all)?).status();
        let stable = status
            .stable_version()
            .filter(|_| status.phase() == rollouts::RolloutPhase::RolledBack)?;
        self.version(stable, subscription).ok()
    }

    pub(super) fn version(&self, name: &str, subscription: &Value) -> Result<Arc<Version>, String> {
        let key = (meta::uid(subscription).to_owned(), name.to_owned());
        let lock_cache = || self.versions.locked();
        if let Some(version) = lock_cache().get(&key) {
            return Ok(Arc::clone(version));
        }
        let version = Version::load(name, subscription, &|name| self.revision_secret(name));
        let version = Arc::new(version.map_err(|error| format!("version {name}: {error}"))?);
        let mut cache = lock_cache();
        if cache.len() >= VERSION_CACHE_SIZE {
            cache.pop_first();
        }
        cache.insert(key, Arc::clone(&version));
        Ok(version)
    }
}
