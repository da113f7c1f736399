//! The informer indexes that relate the deployer's objects to each other.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use distribution::dividing::moves::ReplicaCounts;
use distribution::{Feed, FeedIndex};
use fleet_api::apps::{Description, Subscription};
use fleet_api::overrides::{OVERRIDES, Override};
use fleet_api::rollouts::Rollout;
use fleet_api::{annotations, apps, entry, kubernetes, labels, payloads, rollouts};
use k8s_client::{Changes, ObjectKey};
use machinery::{ApiResource, meta};
use serde_json::Value;

use crate::index::{Index, IndexKey};
use crate::shared::Shared;

/// The indexes that planning needs.
pub(crate) struct Indexes {
    /// By UID, bound namespace, feed, dependency and completed change set.
    pub(crate) subscriptions: Index,
    /// By their own UID, their Subscription's UID, feed and last heartbeat.
    pub(crate) bases: Index,
    /// By referenced payload, by namespace if terminating, by whether they need a reconcile, and by the Base and
    /// Subscription UID labels, which the member can modify.
    pub(crate) descriptions: Index,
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
    /// By the digest of the payload that they are chunks of.
    pub(crate) payloads: Index,
    templates: FeedIndex,
    manifests: Changes,
    charts: Changes,
    recent: VecDeque<Recent>,
}

/// Keeps the objects of a Subscription parsed, because each of its Bases reads all of them while replicas move.
struct Recent {
    uid: IndexKey,
    _bases: Vec<Arc<Value>>,
    counts: Vec<Arc<ReplicaCounts>>,
}

const RECENT_SUBSCRIPTIONS: usize = 4;

impl Indexes {
    /// Fills the indexes that have an entry for each application in each cluster, in parallel.
    pub(crate) async fn new(shared: &Shared) -> Self {
        let fill = |resource: &ApiResource, keys| {
            let index = Index::new(shared.cache(resource), keys);
            let task = tokio::spawn(async move {
                index.fill().await;
                index
            });
            async { task.await.expect("filling an index does not panic") }
        };
        let bases = fill(&apps::BASES, base_keys);
        let descriptions = fill(&apps::DESCRIPTIONS, description_keys);
        let releases = fill(&apps::HELM_RELEASES, release_keys);
        Self {
            subscriptions: Index::new(shared.cache(&apps::SUBSCRIPTIONS), subscription_keys),
            bases: bases.await,
            descriptions: descriptions.await,
            recent: VecDeque::new(),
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
            payloads: Index::new(shared.cache(&payloads::PAYLOADS), payload_keys),
            templates: FeedIndex::default(),
            manifests: shared.cache(&apps::MANIFESTS).subscribe(),
            charts: shared.cache(&apps::HELM_CHARTS).subscribe(),
        }
    }

    /// Returns the up-to-date index of Manifests and HelmCharts.
    pub(crate) fn templates(&mut self) -> &FeedIndex {
        for changes in [&mut self.manifests, &mut self.charts] {
            while let Some(change) = changes.try_next() {
                if let Some(old) = &change.old {
                    self.templates.remove(old);
                }
                if let Some(new) = &change.new {
                    self.templates.insert(new);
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

    /// The Localizations and Globalizations of a feed that are part of a change set.
    pub(crate) fn policies_in_sets(&self, feed: &Feed) -> Vec<Arc<Value>> {
        let key = feed_key(feed);
        let [_, _, _, localizations, globalizations, _] = &self.change_sets;
        [localizations.find(&key), globalizations.find(&key)].concat()
    }

    /// Returns the replica counts of a Subscription's Descriptions in the namespaces of its Bases. Descriptions
    /// elsewhere have forged labels.
    pub(crate) fn replica_counts(&mut self, subscription: &Value) -> Vec<Arc<ReplicaCounts>> {
        let uid = IndexKey::Uid(meta::uid(subscription).to_owned());
        let bases = self.bases.find(&uid);
        let namespaces: BTreeSet<&str> = bases.iter().map(|base| meta::namespace(base)).collect();
        let earlier = self
            .recent
            .iter()
            .filter(|it| it.uid == uid)
            .flat_map(|it| &it.counts);
        let earlier = BTreeMap::from_iter(earlier.map(|it| (Arc::as_ptr(it.description()), it)));
        let count = |it: Arc<Value>| {
            earlier
                .get(&Arc::as_ptr(&it))
                .map_or_else(|| Arc::new(ReplicaCounts::new(&it)), |it| Arc::clone(it))
        };
        let own = self
            .descriptions
            .find(&uid)
            .into_iter()
            .filter(|it| namespaces.contains(meta::namespace(it)));
        let counts = Vec::from_iter(own.map(count));
        self.recent.retain(|it| it.uid != uid);
        self.recent.push_front(Recent {
            uid,
            _bases: bases,
            counts: counts.clone(),
        });
        self.recent.truncate(RECENT_SUBSCRIPTIONS);
        counts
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
        let templates = self.templates();
        let with_template = |feed: Feed| {
            let template = templates.get(subscription, &feed).cloned();
            (feed, template)
        };
        feeds.into_iter().map(with_template).collect()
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
    let heartbeat = meta::annotation(object, annotations::LAST_HEARTBEAT);
    keys.extend(heartbeat.map(|it| IndexKey::Heartbeat(meta::namespace(object).to_owned(), it.to_owned())));
    keys.extend(feed_keys(object));
    keys
}

/// Returns whether a Description has a job of its own.
pub(crate) fn needs_reconcile(description: &Value) -> bool {
    meta::is_deleting(description) || Description::view(description).is_helm()
}

fn description_keys(object: &Value) -> Vec<IndexKey> {
    let owners = label_keys(object, &[labels::CONFIG_UID, labels::SUBSCRIPTION_UID]);
    let terminating =
        meta::is_deleting(object).then(|| IndexKey::Terminating(meta::namespace(object).to_owned()));
    owners
        .chain(terminating)
        .chain(needs_reconcile(object).then_some(IndexKey::NeedsReconcile))
        .chain(entry::digests(object).map(IndexKey::Payload))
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

fn payload_keys(object: &Value) -> Vec<IndexKey> {
    let digest = payloads::digest_from_name(meta::name(object));
    digest.map(IndexKey::Payload).into_iter().collect()
}

fn policy_keys(object: &Value) -> Vec<IndexKey> {
    vec![feed_key(&fleet_api::apps::Globalization::view(object).target())]
}

fn release_keys(object: &Value) -> Vec<IndexKey> {
    label_keys(object, &[labels::CONFIG_UID]).collect()
}
