//! Computes what the hub's Subscriptions need in one member, even before it is scheduled and rendered. Pure, except for
//! [`Reader`].
//!
//! Descriptions lag behind Subscriptions by varying delays: scheduling, a settle window, a wave, an outage. A deployer
//! therefore requests the demand before it deletes anything. The demand is computed from reads that start after the
//! request, so it does not depend on the order in which controllers observe changes.

mod reader;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use deletion::GoneBack;
use distribution::directories::Loaded;
use distribution::render::base::base_name;
use fleet_api::annotations::KEEP;
use fleet_api::base_state::BaseState;
use fleet_api::feed::Feed;
use fleet_api::resolver::Resolver;
use fleet_api::rollouts::{Rollout, RolloutPhase};
use fleet_api::teams::{Owner, Tenancy};
use fleet_api::{change_set, drops, labels, retention, revisions, sources};
use futures::future::BoxFuture;
use k8s_client::ObjectKey;
use machinery::meta;
use placement::{Cluster, Strategy, Subscriber, Subscription, model, taints};
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::reader::Reader;
use crate::plan::ObjectId;
use crate::release;

/// A source of [`Demand`] for a deployer.
pub trait Source: Send + Sync + std::fmt::Debug {
    /// Returns the demand in the member with this cluster namespace, or `None` if the hub does not serve it.
    fn demand<'a>(&'a self, namespace: &'a str) -> BoxFuture<'a, Result<Option<Demand>, String>>;
}

/// The response of `sockets/{id}/demand`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Demand {
    /// The Subscriptions that select the member, are bound to it or have a Base in it.
    pub(crate) subscriptions: Vec<Entry>,
    /// The namespaces of the Teams that select the member.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) team_namespaces: Vec<String>,
    /// The Sources that cannot be synced, among those whose data the member retains.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) unsynced: Vec<String>,
}

/// One Subscription in one member.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Entry {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) placement: Placement,
    /// Whether a selector matches the member. The scheduler keeps a binding that has no alternative, even if none does.
    pub(crate) selects: bool,
    /// Whether the scheduler picks among the selected clusters.
    pub(crate) selective: bool,
    /// Whether it is annotated `keep`.
    pub(crate) keep: bool,
    /// Its Team, if the member is not one of that Team's clusters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) excluded_by: Option<String>,
    /// Set if a Source applies it: that Source's Team, or empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) source_team: Option<String>,
    /// Who applies its manifests in the member, unless the deployer does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) service_account: Option<String>,
    pub(crate) base: Option<Base>,
    /// Whether its Rollout may yet take the member back to another version, or has done so. Earlier agents know only this.
    pub(crate) may_roll_back: bool,
    /// Set after a rollback or undo, until there is a newer revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) gone_back: Option<GoneBack>,
    /// Whether its Descriptions may lag behind its newest revision.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_changing: bool,
    /// Its retention period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) period: Option<String>,
    /// The Subscription's objects and releases as feeds. Empty if the placement is `No`.
    pub(crate) objects: Vec<Value>,
    /// Likewise, the data that an undo must not delete. It may still be on its way from another Subscription.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) undone: Vec<Value>,
    /// Whether its Source records drops.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) records_drops: bool,
    /// Its drops that wait, by their keys.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) drops: BTreeMap<String, drops::Drop>,
}

impl Entry {
    pub(crate) fn namespaced_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// Returns whether its newest revision has an object or release.
    fn has(&self, id: &ObjectId) -> bool {
        let mut objects = self.objects.iter().filter_map(ObjectId::from_json);
        objects.any(|it| it.is_same_object(id))
    }

    /// Returns whether its Descriptions lack its newest revision, or may lose it again.
    pub(crate) fn is_behind(&self) -> bool {
        self.is_changing
            || self.may_roll_back
            || self.gone_back.is_some()
            || self.base.as_ref().is_some_and(|it| it.blocked)
    }
}

/// Whether a Subscription belongs in a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Placement {
    /// It is bound, or will be as soon as the scheduler can.
    Certain,
    /// The scheduler may choose the member once it is ready, or uncordoned.
    Blocked,
    /// The scheduler has not chosen the member, but may be about to.
    Possible,
    #[default]
    No,
}

/// A Subscription's Base in a member.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Base {
    pub(crate) name: String,
    pub(crate) terminating: bool,
    /// Whether its Descriptions cannot be updated now.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) blocked: bool,
    /// The version that a Rollout has assigned to it.
    pub(crate) version: Option<String>,
}

impl Demand {
    /// Returns the Subscription that a Description belongs to.
    pub(crate) fn owner(&self, description: &str) -> Option<&Entry> {
        let base = base_name(description)?;
        let mut all = self.subscriptions.iter();
        all.find(|it| it.base.as_ref().is_some_and(|it| it.name == base))
    }

    /// Returns the *peers* of a Description's Subscription, to which a commit can move its objects: those of the other
    /// Sources of its Team. One that is gone may have belonged to any.
    pub(crate) fn peers(&self, description: &str) -> impl Iterator<Item = &Entry> {
        let (own, has_base) = (self.owner(description), base_name(description).is_some());
        self.subscriptions.iter().filter(move |it| {
            it.source_team.is_some()
                && own.map_or(has_base, |own| own.source_team == it.source_team && own != *it)
        })
    }

    /// Returns whether a Source's releases can have an object.
    pub(crate) fn may_reach(&self, peer: &Entry, id: &ObjectId) -> bool {
        peer.source_team.as_deref() == Some("") || self.team_namespaces.contains(&id.key.namespace)
    }

    /// Returns whether a Description's Subscription is deleted, or is leaving the member.
    pub fn has_left(&self, description: &str) -> bool {
        self.owner(description)
            .is_none_or(|it| it.placement == Placement::No)
    }

    /// Returns whether a commit can move objects from one Description's application to another's.
    pub fn are_peers(&self, from: &str, to: &str) -> bool {
        self.owner(to)
            .is_some_and(|to| self.peers(from).any(|it| it == to))
    }

    /// Returns the Team that keeps a Description's Subscription out of the member. Without a Base, only the name tells
    /// which Subscription that is.
    pub(crate) fn excluding_team(&self, description: &str) -> Option<String> {
        if let Some(owner) = self.owner(description) {
            return owner.excluded_by.clone();
        }
        let (name, _) = base_name(description)?.rsplit_once('-')?;
        self.subscriptions
            .iter()
            .filter(|it| it.name == name)
            .find_map(|it| it.excluded_by.clone())
    }

    /// Whether a Description's Subscription no longer selects the member, so that another may take its objects over.
    pub fn yields(&self, description: &str) -> bool {
        self.owner(description).is_some_and(|it| !it.selects)
    }

    /// Whether a Description's Subscription has dropped an object or release, so that another may take it over. The Description
    /// lags while it waits for a wave or a dependency, which in turn may be waiting for that object.
    pub fn has_dropped(&self, description: &str, id: &ObjectId) -> bool {
        self.owner(description)
            .is_some_and(|it| it.placement != Placement::No && it.gone_back.is_none() && !it.has(id))
    }

    /// Whether a rollback or undo of a Description's Subscription is in effect.
    pub fn has_gone_back(&self, description: &str) -> bool {
        self.owner(description).is_some_and(|it| it.gone_back.is_some())
    }

    /// Whether a commit has moved an object or release to a peer, and a Description lists it only because it waits for that commit
    /// or was rolled back. The peer's content is then no conflict.
    pub fn has_given(&self, from: &str, to: &str, id: &ObjectId) -> bool {
        self.are_peers(from, to)
            && self.owner(from).is_some_and(|it| it.is_behind() && !it.has(id))
            && self.owner(to).is_some_and(|it| it.has(id))
    }

    /// Whether the Subscription of a Helm Description has dropped one of its releases.
    pub(crate) fn has_dropped_charts(&self, description: &Value) -> bool {
        release::for_description(description)
            .iter()
            .any(|it| self.has_dropped(meta::name(description), it))
    }
}

/// The hub's Subscriptions, reduced to what a demand needs.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    subscriptions: Vec<SubscriptionInfo>,
    /// The active Rollouts, by their Subscriptions.
    rollouts: BTreeMap<ObjectKey, Arc<Value>>,
    tenancy: Tenancy,
}

#[derive(Debug)]
struct SubscriptionInfo {
    uid: String,
    /// The fields that are the same for all members.
    entry: Entry,
    deleting: bool,
    /// The namespaces of its bound clusters.
    bound: BTreeSet<String>,
    /// `None` if the scheduler cannot parse the Subscription.
    parsed: Option<Subscription>,
    /// Its subscribers before its Team narrowed them.
    subscribers: Vec<Subscriber>,
    /// Set if it has a directory for each cluster. Its feeds are then those of all directories.
    directories: Option<Arc<Loaded>>,
    /// The release of each of its charts, unless a directory has its own HelmChart.
    releases: BTreeMap<Feed, ObjectId>,
}

/// A Source removes its annotation before it deletes its Subscription.
fn is_from_source(subscription: &Value) -> bool {
    meta::annotation(subscription, sources::MANAGED).is_some()
        || meta::controller(subscription).is_some_and(|it| it.kind == sources::SOURCES.kind)
}

impl Snapshot {
    pub(crate) fn new(subscriptions: &[Value], charts: &[Value], tenancy: Tenancy) -> Self {
        let charts: BTreeMap<ObjectKey, &Value> =
            charts.iter().map(|it| (ObjectKey::from_object(it), it)).collect();
        let id = |subscription: &Value, feed: &Feed| {
            if !feed.is_chart() {
                return Some(ObjectId::from_feed(feed));
            }
            let name = Resolver::new(subscription).slot(feed).name(feed);
            let chart = charts.get(&ObjectKey::new(&*feed.namespace, &*name))?;
            Some(release::for_chart(&feed.name, chart))
        };
        let mut interner = placement::KeyInterner::default();
        let info = |object: &Value| {
            let parsed = Subscription::from_value_interned(object, &mut interner);
            let subscribers = parsed.iter().flat_map(|it| it.subscribers.clone()).collect();
            let parsed = parsed.and_then(|it| it.confine(&tenancy)).ok();
            let bound = fleet_api::apps::Subscription::view(object)
                .status()
                .bound_namespaces()
                .map(str::to_owned);
            let permitted = |feeds: Vec<Feed>| {
                let ids = feeds
                    .iter()
                    .filter_map(|it| id(object, it))
                    .map(|it| it.to_json());
                ids.filter(|it| tenancy.may_hold(meta::namespace(object), &Feed::from_value(it)))
                    .collect()
            };
            SubscriptionInfo {
                uid: meta::uid(object).to_owned(),
                entry: Entry {
                    namespace: meta::namespace(object).to_owned(),
                    name: meta::name(object).to_owned(),
                    selective: parsed.as_ref().is_some_and(|it| {
                        it.strategy != Strategy::Replication
                            || it.by_sub_group
                            || !it.bound.rules.is_null()
                            || !matches!(it.scheduler_name.as_str(), "" | "default")
                    }),
                    keep: meta::annotation(object, KEEP) == Some("true"),
                    source_team: is_from_source(object).then(|| {
                        let owner = tenancy.owner(meta::namespace(object));
                        owner.team().map(|it| it.team.clone()).unwrap_or_default()
                    }),
                    gone_back: retention::undone(object).map(|confirmed| GoneBack { confirmed }),
                    is_changing: !revisions::is_observed(object) || change_set::held_by(object).is_some(),
                    period: retention::period(object).map(str::to_owned),
                    objects: permitted(Feed::all_from_spec(object)),
                    undone: permitted(retention::undone_data(object)),
                    records_drops: drops::Changes::of(object).is_some(),
                    drops: drops::of(object).into_iter().map(|it| (it.key(), it)).collect(),
                    ..Entry::default()
                },
                deleting: meta::is_deleting(object),
                bound: bound.collect(),
                directories: None,
                releases: Feed::all_from_spec(object)
                    .into_iter()
                    .filter(Feed::is_chart)
                    .filter_map(|it| id(object, &it).map(|id| (it, id)))
                    .collect(),
                subscribers,
                parsed,
            }
        };
        Self {
            subscriptions: subscriptions.iter().map(info).collect(),
            rollouts: BTreeMap::new(),
            tenancy,
        }
    }

    pub(crate) fn with_rollouts(mut self, all: Vec<Value>) -> Self {
        for rollout in all {
            let key = ObjectKey::new(
                meta::namespace(&rollout),
                Rollout::view(&rollout).spec().subscription(),
            );
            let candidates =
                Vec::from_iter(self.rollouts.remove(&key).into_iter().chain([Arc::new(rollout)]));
            self.rollouts
                .extend(distribution::rollout::active(&candidates).map(|it| (key, Arc::clone(it))));
        }
        self
    }

    /// `all` has the directories by the UIDs of their Subscriptions.
    pub(crate) fn with_directories(mut self, all: impl Fn(&str) -> Option<Arc<Loaded>>) -> Self {
        for info in &mut self.subscriptions {
            info.directories = all(&info.uid);
        }
        self
    }

    /// Returns the objects of a ManagedCluster's directory. One that is held has none, and needs all the feeds.
    fn directory_objects(&self, info: &SubscriptionInfo, cluster: &Value) -> Option<Vec<Value>> {
        let id = |(feed, own): &(Feed, Option<Value>)| match own {
            _ if !feed.is_chart() => Some(ObjectId::from_feed(feed)),
            Some(chart) => Some(release::for_chart(&feed.name, chart)),
            None => info.releases.get(feed).cloned(),
        };
        let ids = info.directories.as_ref()?.feeds(cluster)?.filter_map(id);
        let may_hold = |it: &Value| {
            self.tenancy
                .may_hold(&info.entry.namespace, &Feed::from_value(it))
        };
        Some(ids.map(|it| it.to_json()).filter(may_hold).collect())
    }

    /// Adds what a Subscription's Rollout means for the data in a member.
    fn add_rollout(&self, entry: &mut Entry) {
        let base = entry.base.as_ref().filter(|it| !it.terminating);
        let Some(version) = base.and_then(|it| it.version.as_deref()) else {
            return;
        };
        let Some(rollout) = self
            .rollouts
            .get(&ObjectKey::new(&*entry.namespace, &*entry.name))
        else {
            // The member is about to get the newest revision.
            entry.is_changing = true;
            return;
        };
        let status = Rollout::view(rollout).status();
        let phase = status.phase().known();
        entry.may_roll_back = status
            .stable_version()
            .is_some_and(|stable| stable != version || phase != Some(RolloutPhase::Complete));
        if matches!(phase, Some(RolloutPhase::RollingBack | RolloutPhase::RolledBack)) {
            entry.gone_back = Some(GoneBack::default());
        }
    }

    /// Returns the demand in a ManagedCluster, given the Bases in its namespace.
    pub(crate) fn demand(&self, member: &Value, bases: &[Value]) -> Option<Demand> {
        let cluster = &Cluster::from_value(member)?;
        let is_outside = |owner: &Owner| {
            owner
                .team()
                .map(|it| !model::selects(&it.selector, &cluster.labels))
        };
        let mut by_subscription: BTreeMap<Option<&str>, Vec<&Value>> = BTreeMap::new();
        for base in bases {
            let uid = meta::label(base, labels::SUBSCRIPTION_UID);
            by_subscription.entry(uid).or_default().push(base);
        }
        let entry = |info: &SubscriptionInfo| {
            let own = by_subscription
                .get(&Some(info.uid.as_str()))
                .into_iter()
                .flatten();
            let base = own.copied().min_by_key(|it| meta::is_deleting(it));
            let selects = info.parsed.as_ref().is_none_or(|it| {
                let mut subscribers = it.subscribers.iter();
                subscribers.any(|it| model::selects(&it.affinity, &cluster.labels))
            });
            let owner = self.tenancy.owner(&info.entry.namespace);
            let excluded_by = owner.team().filter(|_| is_outside(&owner) == Some(true));
            let placement = excluded_by.map_or_else(|| info.placement(cluster, selects), |_| Placement::No);
            // A member that was offline has lost its Base, and may still run the Subscription.
            let may_run = excluded_by.is_some()
                && info
                    .subscribers
                    .iter()
                    .any(|it| model::selects(&it.affinity, &cluster.labels));
            (placement != Placement::No || base.is_some() || may_run).then(|| {
                let mut entry = info.entry.clone();
                entry.excluded_by = excluded_by.map(|it| it.team.clone());
                (entry.placement, entry.selects) = (placement, selects);
                entry.base = base.map(|it| Base {
                    name: meta::name(it).to_owned(),
                    terminating: meta::is_deleting(it),
                    blocked: BaseState::of(it)
                        .blocked()
                        .or(BaseState::of(it).waiting_for())
                        .is_some(),
                    version: BaseState::of(it).version().map(str::to_owned),
                });
                self.add_rollout(&mut entry);
                entry.drops.retain(|_, it| it.applies_to(&cluster.key.namespace));
                entry.drops.values_mut().for_each(|it| it.clusters.clear());
                entry.service_account = info
                    .directories
                    .as_ref()
                    .and_then(|it| it.service_account(member));
                if placement == Placement::No {
                    entry.objects.clear();
                    entry.undone.clear();
                } else if let Some(objects) = self.directory_objects(info, member) {
                    entry.objects = objects;
                }
                entry
            })
        };
        let granted = self
            .tenancy
            .owners()
            .filter(|(_, owner)| is_outside(owner) == Some(false));
        Some(Demand {
            unsynced: Vec::new(),
            team_namespaces: granted.map(|(namespace, _)| namespace.to_owned()).collect(),
            subscriptions: self.subscriptions.iter().filter_map(entry).collect(),
        })
    }
}

impl SubscriptionInfo {
    fn placement(&self, cluster: &Cluster, selects: bool) -> Placement {
        if self.deleting || cluster.deleting {
            return Placement::No;
        }
        if self.bound.contains(&cluster.key.namespace) {
            return Placement::Certain;
        }
        let Some(subscription) = self.parsed.as_ref().filter(|_| selects) else {
            return Placement::No;
        };
        let untolerated = || {
            let all = cluster.taints.iter();
            all.filter(|it| taints::repels(it, &subscription.tolerations))
        };
        // Any other taint unbinds the cluster.
        if untolerated().any(|it| !it.is_not_ready() && !it.is_cordon()) {
            Placement::No
        } else if !self.entry.selective || subscription.bound.spec_hash.is_none() {
            Placement::Certain
        } else if untolerated().next().is_some() {
            Placement::Blocked
        } else {
            Placement::Possible
        }
    }
}
