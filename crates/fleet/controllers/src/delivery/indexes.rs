//! The informer indexes that relate the deployer's objects to each other.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use distribution::rows::{self, BaseRow, DescriptionRow, Rows};
use distribution::{Feed, FeedIndex};
use fleet_api::apps::{Description, Subscription};
use fleet_api::base_state::BaseState;
use fleet_api::entry::Digest;
use fleet_api::overrides::{OVERRIDES, Override};
use fleet_api::resolver::Resolver;
use fleet_api::rollouts::Rollout;
use fleet_api::{annotations, apps, entry, kubernetes, labels, rollouts};
use k8s_client::{Changes, ObjectKey, StoredObject};
use machinery::meta;
use serde_json::Value;

use crate::index::{Index, IndexKey};
use crate::shared::Shared;

/// A Subscription's Bases are reconciled one after another, with jobs of a few others in between.
const DECODED_SUBSCRIPTIONS: usize = 8;

/// The indexes that planning needs.
pub(crate) struct Indexes {
    /// By UID, bound namespace, feed, dependency and completed change set.
    pub(crate) subscriptions: Index,
    /// By their own UID, their Subscription's UID, list of feeds and last heartbeat.
    pub(crate) bases: Index<Arc<BaseRow>>,
    /// By whether they reference payloads, by namespace if terminating, by whether they need a reconcile, and by the Base and
    /// Subscription UID labels, which the member can modify.
    pub(crate) descriptions: Index<Arc<DescriptionRow>>,
    rows: Arc<Mutex<Rows>>,
    /// By the Description's uid.
    pub(crate) releases: Index,
    /// By feed.
    pub(crate) localizations: Index,
    /// By feed.
    pub(crate) globalizations: Index,
    /// One index for each kind that can be in a change set. Members of a set are indexed by the set, and overrides also
    /// by their feed.
    change_sets: [Index; 6],
    /// By their Subscription.
    overrides: Index,
    /// By their Subscription.
    pub(crate) rollouts: Index,
    /// The pieces of revisions, by their Subscription.
    pub(crate) revisions: Index,
    /// The pieces that hold deferred overrides, by their Subscription.
    deferred: Index,
    /// SubscriptionRevisions, by their Subscription's UID.
    pub(crate) records: Index,

    templates: FeedIndex<StoredObject<Value>>,
    /// The templates of the Subscriptions that were read last, by UID. Holding them keeps them decoded for the next Base.
    decoded: VecDeque<(String, Vec<Arc<Value>>)>,
    manifests: Changes,
    charts: Changes,
}

/// Fills an index in a task of its own.
fn fill<V: Clone + Send + 'static>(index: Index<V>) -> impl Future<Output = Index<V>> {
    let task = tokio::spawn(async move {
        index.fill().await;
        index
    });
    async { task.await.expect("filling an index does not panic") }
}

impl Indexes {
    /// Fills the indexes that have an entry for each application in each cluster, in parallel.
    pub(super) async fn new(shared: &Shared, payload_indexes: Arc<super::PayloadIndexes>) -> Self {
        let rows = Arc::<Mutex<Rows>>::default();
        let [for_bases, for_descriptions] = [Arc::clone(&rows), Arc::clone(&rows)];
        let bases = fill(Index::with_values(
            shared.cache(&apps::BASES),
            base_keys,
            move |it| Arc::new(for_bases.locked().base(it)),
        ));
        let descriptions = fill(Index::with_values(
            shared.cache(&apps::DESCRIPTIONS),
            description_keys,
            move |it| {
                Arc::new(
                    for_descriptions
                        .locked()
                        .description(it, payload_indexes.of(it).as_deref()),
                )
            },
        ));
        let releases = fill(Index::new(shared.cache(&apps::HELM_RELEASES), release_keys));
        Self {
            subscriptions: Index::new(shared.cache(&apps::SUBSCRIPTIONS), subscription_keys),
            bases: bases.await,
            descriptions: descriptions.await,
            rows,
            releases: releases.await,
            localizations: Index::new(shared.cache(&apps::LOCALIZATIONS), policy_keys),
            globalizations: Index::new(shared.cache(&apps::GLOBALIZATIONS), policy_keys),
            change_sets: [
                &apps::SUBSCRIPTIONS,
                &apps::MANIFESTS,
                &apps::HELM_CHARTS,
                &apps::LOCALIZATIONS,
                &apps::GLOBALIZATIONS,
                &OVERRIDES,
            ]
            .map(|kind| Index::new(shared.cache(kind), change_set_keys)),
            overrides: Index::new(shared.cache(&OVERRIDES), |it| {
                vec![subscription_key(
                    meta::namespace(it),
                    Override::view(it).spec().subscription(),
                )]
            }),
            rollouts: Index::new(shared.cache(&rollouts::ROLLOUTS), rollout_keys),
            revisions: Index::new(shared.cache(&kubernetes::SECRETS), revision_keys),
            deferred: Index::new(shared.cache(&kubernetes::SECRETS), |it| {
                if is_deferred_override(it) {
                    revision_keys(it)
                } else {
                    Vec::new()
                }
            }),
            records: Index::new(
                shared.cache(&fleet_api::revisions::REVISIONS),
                super::revisions::record_keys,
            ),

            templates: FeedIndex::default(),
            decoded: VecDeque::new(),
            manifests: shared.cache(&apps::MANIFESTS).subscribe(),
            charts: shared.cache(&apps::HELM_CHARTS).subscribe(),
        }
    }

    /// Returns the up-to-date index of Manifests and HelmCharts.
    pub(crate) fn templates(&mut self) -> &FeedIndex<StoredObject<Value>> {
        for changes in [&mut self.manifests, &mut self.charts] {
            while let Some((_, [old, new])) = changes.pop() {
                if let Some(old) = old {
                    self.templates.remove(&old.get());
                }
                if let Some(new) = new {
                    self.templates.insert_as(&new.get(), new);
                }
            }
        }
        &self.templates
    }

    /// Returns every object annotated with a change set.
    pub(crate) fn change_set_members(&self, set: &str) -> Vec<Arc<Value>> {
        let key = IndexKey::ChangeSet(set.to_owned());
        self.change_sets
            .iter()
            .flat_map(|index| index.find(&key))
            .collect()
    }

    /// Returns whether any Subscription has recorded a change set as complete.
    pub(crate) fn was_complete(&self, set: &str) -> bool {
        self.subscriptions.has(&IndexKey::ChangeSet(set.to_owned()))
    }

    /// Returns whether any template or override is part of a change set. A command's hold is only on Subscriptions.
    pub(crate) fn has_feeds_in_sets(&self) -> bool {
        let [_, others @ ..] = &self.change_sets;
        others.iter().any(|it| !it.is_empty())
    }

    /// The Localizations and Globalizations of a feed that are part of a change set.
    pub(crate) fn policies_in_sets(&self, feed: &Feed) -> Vec<Arc<Value>> {
        let key = feed_key(feed);
        let [_, _, _, localizations, globalizations, _] = &self.change_sets;
        [localizations.find(&key), globalizations.find(&key)].concat()
    }

    pub(crate) fn base_rows(&self, subscription: &Value) -> Vec<Arc<BaseRow>> {
        self.bases
            .find(&IndexKey::Uid(meta::uid(subscription).to_owned()))
    }

    /// Returns the rows of a Subscription's Descriptions in the namespaces of its Bases. Descriptions elsewhere have
    /// forged labels.
    pub(crate) fn description_rows(&self, subscription: &Value) -> Vec<Arc<DescriptionRow>> {
        let bases = self.base_rows(subscription);
        let namespaces = BTreeSet::from_iter(bases.iter().map(|it| &it.namespace));
        let mut rows = self
            .descriptions
            .find(&IndexKey::Uid(meta::uid(subscription).to_owned()));
        rows.retain(|it| namespaces.contains(&it.namespace));
        rows
    }

    /// Returns the keys under which [`Self::bases`] has the Bases with any of these keys, which may be [feeds](feed_key).
    pub(crate) fn base_keys(&self, keys: &[IndexKey]) -> Vec<IndexKey> {
        self.bases.catch_up();
        let (rows, mut found) = (self.rows.locked(), BTreeSet::new());
        for key in keys {
            if let IndexKey::Feed(kind, namespace, name) = key {
                found.extend(rows.lists_with(kind, namespace, name).map(IndexKey::FeedList));
            } else {
                found.insert(key.clone());
            }
        }
        found.into_iter().collect()
    }

    /// Returns the rows of the Bases that list a feed.
    pub(crate) fn bases_with(&self, feed: &IndexKey) -> Vec<Arc<BaseRow>> {
        let keys = self.base_keys(std::slice::from_ref(feed));
        keys.iter().flat_map(|it| self.bases.find(it)).collect()
    }

    /// Returns the payloads that any Description references, with their sizes.
    pub(crate) fn referenced_payloads(&self) -> BTreeMap<Digest, u64> {
        self.descriptions.catch_up();
        self.rows.locked().payloads()
    }

    pub(crate) fn overrides_of(&self, subscription: &Value) -> Vec<Arc<Value>> {
        self.overrides.find(&subscription_key(
            meta::namespace(subscription),
            meta::name(subscription),
        ))
    }

    /// Returns whether a Subscription has Rollouts or deferred overrides, which depend on the state of its clusters.
    pub(crate) fn has_rollout_state(&self, subscription: &ObjectKey) -> bool {
        let key = subscription_key(&subscription.namespace, &subscription.name);
        self.rollouts.has(&key) || self.deferred.has(&key)
    }

    /// Returns the template that a Subscription reads for each of its feeds, in order.
    pub(crate) fn templates_of(&mut self, subscription: &Value) -> Vec<(Feed, Option<Arc<Value>>)> {
        self.templates_for(subscription, Feed::all_from_spec(subscription))
    }

    pub(crate) fn templates_for(
        &mut self,
        subscription: &Value,
        feeds: Vec<Feed>,
    ) -> Vec<(Feed, Option<Arc<Value>>)> {
        let (templates, resolver) = (self.templates(), Resolver::new(subscription));
        let with_template = |feed: Feed| {
            let template = templates
                .in_slot(&feed, resolver.slot(&feed))
                .map(StoredObject::get);
            (feed, template)
        };
        let found = Vec::from_iter(feeds.into_iter().map(with_template));
        let uid = meta::uid(subscription);
        self.decoded.retain(|it| it.0 != uid);
        self.decoded.truncate(DECODED_SUBSCRIPTIONS - 1);
        self.decoded.push_front((
            uid.to_owned(),
            found.iter().filter_map(|it| it.1.clone()).collect(),
        ));
        found
    }
}

/// Returns a function that finds a feed's template in a snapshot.
pub(crate) fn lookup(templates: &[(Feed, Option<Arc<Value>>)]) -> impl Fn(&Feed) -> Option<Arc<Value>> {
    let by_feed = OnceCell::new();
    move |feed| {
        let index = || HashMap::<_, _>::from_iter(templates.iter().map(|(feed, it)| (feed, it.as_ref())));
        by_feed.get_or_init(index).get(feed).copied()?.cloned()
    }
}

/// Returns the index key of the objects that use a feed.
pub(crate) fn feed_key(feed: &Feed) -> IndexKey {
    IndexKey::Feed(feed.kind.clone(), feed.namespace.clone(), feed.name.clone())
}

/// Returns the index key of the objects that name a Subscription.
pub(crate) fn subscription_key(namespace: &str, name: &str) -> IndexKey {
    IndexKey::Subscription(namespace.to_owned(), name.to_owned())
}

fn rollout_keys(object: &Value) -> Vec<IndexKey> {
    let name = Rollout::view(object).spec().subscription();
    vec![subscription_key(meta::namespace(object), name)]
}

pub(crate) fn is_deferred_override(piece: &Value) -> bool {
    meta::label(piece, labels::REVISION) == Some(distribution::overrides::deferred::REVISION_KIND)
}

fn revision_keys(object: &Value) -> Vec<IndexKey> {
    let owner = meta::annotation(object, annotations::REVISION_OF).unwrap_or_default();
    let owner = owner
        .split_once('/')
        .map(|(namespace, name)| subscription_key(namespace, name));
    owner.into_iter().collect()
}

fn feed_keys(object: &Value) -> impl Iterator<Item = IndexKey> {
    Feed::all_from_spec(object)
        .into_iter()
        .map(|feed| feed_key(&feed))
}

fn label_keys<'a>(object: &'a Value, keys: &'a [&str]) -> impl Iterator<Item = IndexKey> + 'a {
    keys.iter()
        .filter_map(|key| meta::label(object, key))
        .map(|uid| IndexKey::Uid(uid.to_owned()))
}

fn subscription_keys(object: &Value) -> Vec<IndexKey> {
    let mut keys = vec![IndexKey::Uid(meta::uid(object).to_owned())];
    keys.extend(fleet_api::change_set::completed(object).map(|set| IndexKey::ChangeSet(set.to_owned())));
    keys.extend(
        distribution::ordering::dependencies::direct(object)
            .map(|(namespace, name)| subscription_key(namespace, name)),
    );
    keys.extend(
        Subscription::view(object)
            .status()
            .bound_namespaces()
            .map(|it| IndexKey::Namespace(it.to_owned())),
    );
    keys.extend(feed_keys(object));
    keys
}

fn base_keys(object: &Value) -> Vec<IndexKey> {
    let mut keys = vec![IndexKey::Uid(meta::uid(object).to_owned())];
    keys.extend(label_keys(object, &[labels::CONFIG_UID]));
    let heartbeat = BaseState::of(object).progress().last_heartbeat;
    keys.extend(heartbeat.map(|it| IndexKey::Heartbeat(meta::namespace(object).to_owned(), it.to_owned())));
    keys.push(IndexKey::FeedList(rows::feed_list_id(object)));
    keys
}

/// Returns whether a Description has a job of its own.
pub(crate) fn needs_reconcile(description: &Value) -> bool {
    meta::is_deleting(description)
        || Description::view(description).is_helm()
        || fleet_api::pause::in_effect(description).is_some()
}

fn description_keys(object: &Value) -> Vec<IndexKey> {
    let owners = label_keys(object, &[labels::CONFIG_UID, labels::SUBSCRIPTION_UID]);
    let terminating =
        meta::is_deleting(object).then(|| IndexKey::Terminating(meta::namespace(object).to_owned()));
    owners
        .chain(terminating)
        .chain(needs_reconcile(object).then_some(IndexKey::NeedsReconcile))
        .chain(
            Description::view(object)
                .spec()
                .raw()
                .iter()
                .any(entry::is_reference)
                .then_some(IndexKey::HasPayloads),
        )
        .collect()
}

fn change_set_keys(object: &Value) -> Vec<IndexKey> {
    let Some(set) = fleet_api::change_set::from_object(object) else {
        return Vec::new();
    };
    let mut keys = policy_keys(object);
    keys.push(IndexKey::ChangeSet(set.to_owned()));
    keys
}

fn policy_keys(object: &Value) -> Vec<IndexKey> {
    vec![feed_key(&fleet_api::apps::Globalization::view(object).target())]
}

fn release_keys(object: &Value) -> Vec<IndexKey> {
    label_keys(object, &[labels::CONFIG_UID]).collect()
}
