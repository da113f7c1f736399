//! Rollouts: the snapshot for their plan. And what a Base is made of: a version or the templates, and the overrides in force.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::{apps, clusters, kubernetes, reasons, rollouts};
use distribution::base::{self, Content};
use distribution::deferred::{self, InForce};
use distribution::division::Division;
use distribution::moves::Situation;
use distribution::overrides::Overrides;
use distribution::pack::Packing;
use distribution::rollout::{self, Told};
use distribution::version::Version;
use distribution::{Feed, undivided};
use kubeio::{ObjectKey, Outcome};
use machinery::meta;
use serde_json::{Value, json};

use super::Deployer;
use super::indexes::{feed_tie, subscription_tie};
use super::work::lookup;
use crate::index::Tie;

/// How many versions are kept at hand.
const AT_HAND: usize = 64;

/// What a Base is to be made of.
pub(super) enum Made {
    Current,
    Of(Arc<Version>),
    Held(String),
}

impl Made {
    pub(super) fn content(&self) -> Content<'_> {
        match self {
            Self::Current => Content::Current,
            Self::Of(version) => Content::Version(version),
            Self::Held(why) => Content::Held(why.clone()),
        }
    }

    pub(super) fn version(&self) -> Option<&Version> {
        match self {
            Self::Of(version) => Some(version),
            Self::Current | Self::Held(_) => None,
        }
    }

    /// What goes out, given the templates as they are now.
    pub(super) fn templates<'a>(
        &'a self,
        now: &'a [(Feed, Option<Arc<Value>>)],
    ) -> Vec<(&'a Feed, &'a Value)> {
        match self {
            Self::Current => now
                .iter()
                .filter_map(|(feed, it)| Some((feed, it.as_deref()?)))
                .collect(),
            Self::Of(version) => version.templates().collect(),
            Self::Held(_) => Vec::new(),
        }
    }
}

impl Deployer {
    pub(super) async fn sync_rollout(&self, key: &ObjectKey) -> Outcome {
        let subscription = self.shared.cache(&apps::SUBSCRIPTIONS).get_key(key);
        // Half of a change set is no version, and no Description is rewritten until it is complete.
        if subscription
            .as_deref()
            .is_some_and(|it| self.standing(it).is_frozen())
        {
            return Outcome::Done;
        }
        let tie = subscription_tie(&key.namespace, &key.name);
        let feeds = subscription
            .as_deref()
            .map(Feed::all_from_spec)
            .unwrap_or_default();
        let (found, revisions, bases, descriptions, templates) = {
            let mut indexes = self.indexes();
            let (bases, tallies) = match subscription.as_deref() {
                Some(it) => (
                    indexes.bases.find(&Tie::Uid(meta::uid(it).to_owned())),
                    indexes.tallies(it),
                ),
                None => (Vec::new(), Vec::new()),
            };
            let descriptions: Vec<_> = tallies.iter().map(|it| Arc::clone(it.description())).collect();
            (
                indexes.rollouts.find(&tie),
                indexes.revisions.find(&tie),
                bases,
                descriptions,
                indexes.templates_of(&feeds),
            )
        };
        if !self.shared.cache(&rollouts::ROLLOUTS).has_synced() {
            return Outcome::Done;
        }
        let plan = rollout::plan(&rollout::View {
            subscription: subscription.as_deref(),
            rollouts: &found,
            bases: &bases,
            descriptions: &descriptions,
            cluster: &|namespace, name| {
                self.shared
                    .cache(&clusters::MANAGED_CLUSTERS)
                    .get(Some(namespace), name)
            },
            template: &|feed| lookup(&templates, feed),
            globalizations: &self.shared.cache(&apps::GLOBALIZATIONS).list(),
            changes: &|base, version| {
                let Some(subscription) = subscription.as_deref() else {
                    return BTreeSet::new();
                };
                let going: Vec<(&Feed, &Value)> = version.templates().collect();
                let in_force = self.in_force(base, subscription, &going, Some(version));
                self.changes(base, subscription, &going, &in_force)
            },
            revisions: &revisions,
            reserved_namespace: &self.reserved_namespace,
            now: self.shared.env.now(),
        });
        let about = rollout::in_charge(&found).map_or_else(
            || json!({"kind": kubernetes::SECRETS.kind, "metadata": {"namespace": self.reserved_namespace}}),
            |it| Value::clone(it),
        );
        self.finish(&about, reasons::FAILED_ROLLING_OUT, plan).await
    }

    /// The overrides to render a Base with, given the templates that go out and the version that they are of.
    pub(super) fn in_force(
        &self,
        base: &Value,
        subscription: &Value,
        going: &[(&Feed, &Value)],
        version: Option<&Version>,
    ) -> InForce {
        let key = ObjectKey::of(base);
        let globalizations = version.map_or_else(
            || {
                let ties: BTreeSet<Tie> = going.iter().map(|(feed, _)| feed_tie(feed)).collect();
                let indexes = self.indexes();
                ties.iter()
                    .flat_map(|it| indexes.globalizations.find(it))
                    .collect()
            },
            |it| it.globalizations().to_vec(),
        );
        let rendered_generation = self.rendering.generations().get(&key).copied();
        deferred::plan(&deferred::View {
            base,
            subscription,
            rendered_generation,
            templates: going,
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
            changes: &|in_force| self.changes(base, subscription, going, in_force),
            secret: &|name| self.revision_secret(name),
            reserved_namespace: &self.reserved_namespace,
        })
    }

    fn revision_secret(&self, name: &str) -> Option<Arc<Value>> {
        let secrets = self.shared.cache(&kubernetes::SECRETS);
        secrets.get(Some(&self.reserved_namespace), name)
    }

    /// What a cluster would get otherwise, were its Base made of these templates and overrides with the replicas that it
    /// has.
    fn changes(
        &self,
        base: &Value,
        subscription: &Value,
        going: &[(&Feed, &Value)],
        in_force: &InForce,
    ) -> BTreeSet<Feed> {
        let home = meta::namespace(base);
        let (inventory, descriptions) = (self.inventory_of(subscription), self.descriptions_of(base));
        let situation = Situation {
            subscription,
            inventory: inventory.as_deref(),
            namespace: home,
            own: &descriptions,
            // Knowing of no other cluster, it takes nothing over.
            all: &Vec::new,
            clusters: &|home| self.clusters_of(home),
        };
        let undivided = Division::Shares(Vec::new());
        let division = undivided::complete(&situation, going, &self.own_kinds, undivided);
        let view = base::View {
            base,
            content: Content::Current,
            template: &|_| None,
            descriptions: &descriptions,
            overrides: &Overrides {
                globalizations: &in_force.globalizations,
                localizations: &in_force.localizations,
                clusters: &self.clusters_of(home),
                division: Some(&division),
            },
            packing: &Packing {
                stored: None,
                seal: Some(&*self.sealer),
                refused: self.refused(),
            },
        };
        base::changes(&view, going)
    }

    /// What a Base is to be made of now.
    pub(super) fn told(&self, base: &Value, subscription: Option<&Value>) -> Made {
        let Some(subscription) = subscription else {
            return Made::Current;
        };
        let key = ObjectKey::of(subscription);
        let tie = subscription_tie(&key.namespace, &key.name);
        let found = self.indexes().rollouts.find(&tie);
        let is_known = self.shared.cache(&rollouts::ROLLOUTS).has_synced();
        match rollout::told(base, is_known.then_some(&found)) {
            Told::Current => Made::Current,
            Told::Wait(why) => Made::Held(why),
            Told::Version(name) => match self.version(&name, subscription) {
                Ok(version) => Made::Of(version),
                Err(why) => Made::Held(why),
            },
        }
    }

    fn version(&self, name: &str, subscription: &Value) -> Result<Arc<Version>, String> {
        let key = (meta::uid(subscription).to_owned(), name.to_owned());
        let at_hand = || self.versions.lock().expect("no holder panics");
        if let Some(version) = at_hand().get(&key) {
            return Ok(Arc::clone(version));
        }
        let version = Version::load(name, subscription, &|name| self.revision_secret(name));
        let version = Arc::new(version.map_err(|error| format!("version {name}: {error}"))?);
        let mut kept = at_hand();
        if kept.len() >= AT_HAND {
            kept.pop_first();
        }
        kept.insert(key, Arc::clone(&version));
        Ok(version)
    }
}
