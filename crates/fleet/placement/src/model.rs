//! The scheduler's view of Subscriptions, ManagedClusters and FeedInventories.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use fleet_api::apps::{self, DividingType, FeedInventory, FeedOrderView, SchedulingStrategy};
use fleet_api::clusters::ManagedCluster;
use fleet_api::feed::Feed;
use fleet_api::teams::{Bounds, Tenancy};
use fleet_api::view::unsigned;
use fleet_api::{annotations, clusters, stateful};
use jiff::Timestamp;
use machinery::meta;
use machinery::selector::LabelSelector;
use serde_json::Value;

use crate::constraints::Constraints;
use crate::fleet::by_text;
use crate::interner::KeyInterner;
use crate::outage::Health;
use crate::predict::Predictor;
use crate::reported::Reported;
use crate::subgroups::History;
use crate::taints::{Taint, Toleration};

/// A ManagedCluster's namespace and name; its text form is what `status.bindingClusters` holds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterKey {
    /// The cluster namespace.
    pub namespace: String,
    /// The ManagedCluster's name.
    pub name: String,
}

impl ClusterKey {
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }
}

impl fmt::Display for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("\"{0}\" is not of the form namespace/name")]
pub struct InvalidClusterKey(pub String);

impl FromStr for ClusterKey {
    type Err = InvalidClusterKey;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('/') {
            Some((namespace, name)) if !namespace.is_empty() && !name.is_empty() && !name.contains('/') => {
                Ok(Self::new(namespace, name))
            }
            Some(_) | None => Err(InvalidClusterKey(text.to_owned())),
        }
    }
}

/// A ManagedCluster as placement sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    pub key: ClusterKey,
    /// The labels, with the identity labels derived from the immutable fields.
    pub labels: BTreeMap<String, String>,
    /// `spec.taints`.
    pub taints: Vec<Taint>,
    /// Whether it is being deleted.
    pub deleting: bool,
    /// `spec.clusterId`.
    pub id: String,
    /// The address of the cluster's capacity predictor.
    pub predictor: Predictor,
    /// Whether it is ready, and since when.
    pub health: Health,
    /// What rules read of it, if it was parsed by a [`crate::Config`] that has any.
    pub variable: Option<Arc<Value>>,
}

impl Cluster {
    /// Parses a ManagedCluster, or returns `None` if it has no namespace or name.
    pub fn from_value(object: &Value) -> Option<Self> {
        let metadata = &object["metadata"];
        let key = ClusterKey::new(metadata["namespace"].as_str()?, metadata["name"].as_str()?);
        // A cluster that keeps its objects stays bound until its agent can no longer act on a deleted Description.
        let has = |annotation: &str| metadata["annotations"][annotation] == "true";
        let is_detaching = has(fleet_api::annotations::KEEP) && !has(fleet_api::annotations::DETACHED);
        Some(Self {
            key,
            labels: labels(object),
            taints: ManagedCluster::view(object)
                .spec()
                .taints()
                .iter()
                .map(Taint::from_value)
                // A new hub has no bindings that a cordon could keep, and the recovery holds what would be new.
                .filter(|it| {
                    !it.is_cordon()
                        || machinery::meta::annotation(object, fleet_api::recovery::RECOVERED).is_none()
                })
                .collect(),
            deleting: !metadata["deletionTimestamp"].is_null() && !is_detaching,
            id: ManagedCluster::view(object).spec().cluster_id().to_owned(),
            predictor: Predictor::from_value(object),
            health: Health::from_value(object),
            variable: None,
        })
    }
}

/// Returns a ManagedCluster's labels. The identity labels are overridden, because the member can write them.
fn labels(cluster: &Value) -> BTreeMap<String, String> {
    let written = cluster["metadata"]["labels"].as_object().into_iter().flatten();
    let mut labels: BTreeMap<String, String> = written
        .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())))
        .collect();
    labels.extend(clusters::identity_labels(cluster).map(|(key, value)| (key.to_owned(), value.to_owned())));
    labels
}

/// Returns whether a selector matches a set of labels.
pub fn selects(selector: &LabelSelector, labels: &BTreeMap<String, String>) -> bool {
    selector.matches(|key| labels.get(key).map(String::as_str))
}

/// One of `spec.subscribers`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscriber {
    /// `clusterAffinity`; absent matches nothing.
    pub affinity: LabelSelector,
    /// `weight`, only read by static dividing; never negative.
    pub weight: u32,
    /// `subGroupStrategy.minClusters`.
    pub min_clusters: Option<usize>,
}

/// How replicas are scheduled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    /// Each cluster gets a full copy of each feed.
    Replication,
    /// Replicas split by the subscribers' weights.
    StaticDividing,
    /// Replicas split by free capacity.
    DynamicDividing,
}

/// A FeedInventory: the desired replicas of each divisible feed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Inventory {
    /// In the order of the Subscription's feeds.
    pub feeds: Vec<InventoryFeed>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InventoryFeed {
    pub feed: Feed,
    /// The desired replicas, or `None` if the feed is not divided.
    pub desired: Option<u32>,
    /// The requirements of one replica, in the predictors' format.
    pub requirements: Value,
    /// The labels and the priority class of its pods; see [`annotations::PODS`].
    pub pods: Value,
    /// Whether the feed's replicas must not run in two clusters at once.
    pub stateful: bool,
}

impl Inventory {
    pub fn from_value(object: &Value) -> Self {
        let feeds = FeedInventory::view(object).spec().feeds().iter();
        let pods = meta::annotation(object, annotations::PODS).and_then(|it| serde_json::from_str(it).ok());
        let pods: Value = pods.unwrap_or_default();
        let entry = |entry: FeedOrderView<'_>| InventoryFeed {
            pods: pods[entry.feed().key()].clone(),
            stateful: stateful::is_stateful_feed(object, &entry.feed()),
            feed: entry.feed(),
            desired: unsigned(entry.desired_replicas()),
            requirements: entry.replica_requirements().json().clone(),
        };
        Self {
            feeds: feeds.map(entry).collect(),
        }
    }

    /// Returns whether any feed has replicas to divide.
    pub fn is_divisible(&self) -> bool {
        self.feeds.iter().any(|entry| entry.desired.is_some())
    }
}

/// The current binding in a Subscription's status.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Bound {
    /// `bindingClusters`, in the stored order; malformed entries are left out.
    pub clusters: Vec<Arc<ClusterKey>>,
    /// `replicas`, by feed key, in the order of the clusters.
    pub replicas: BTreeMap<String, Vec<i64>>,
    /// `specHash`.
    pub spec_hash: Option<u64>,
    /// `weightsHash`: the weights that the shares belong to, if the shares do not show that.
    pub weights_hash: Option<u64>,
    pub history: History,
    /// `reservedUntil`.
    pub reserved_until: Option<Timestamp>,
    /// `schedulerRules`.
    pub rules: Value,
    /// `desiredReleases`.
    pub desired_releases: Option<u64>,
    /// Whether the status is complete and well-formed, so that this value represents it exactly.
    pub exact: bool,
    /// Whether it is a predecessor's, and not in the status yet; see [`Subscription::inheriting`].
    pub is_inherited: bool,
    /// Whether the clusters are sorted by the text of their keys, as Tombolo writes them.
    pub(crate) is_sorted: bool,
}

impl Bound {
    /// Parses a Subscription's status.
    pub fn from_value(status: &Value, interner: &mut KeyInterner) -> Self {
        let status = apps::SubscriptionStatus::view(status);
        let mut exact = status.is_scheduled();
        let mut keys = Vec::with_capacity(status.binding_clusters().len());
        for key in status.binding_clusters() {
            match interner.intern(key) {
                Some(key) => keys.push(key),
                None => exact = false,
            }
        }
        let replicas = status.replicas().iter().map(|(feed, list)| {
            exact &= list.is_present() && list.as_slice().iter().all(Value::is_i64);
            (feed.to_owned(), list.iter().collect())
        });
        let replicas = replicas.collect();
        Self {
            is_sorted: keys.is_sorted_by(|left, right| by_text(left, right).is_lt()),
            clusters: keys,
            replicas,
            spec_hash: unsigned(status.spec_hash()),
            weights_hash: unsigned(status.weights_hash()),
            history: History {
                order: status.binding_order().iter().map(str::to_owned).collect(),
                standbys: status.standby_clusters().iter().map(str::to_owned).collect(),
            },
            reserved_until: status.reserved_until().and_then(|it| it.parse().ok()),
            rules: status.scheduler_rules().json().clone(),
            desired_releases: unsigned(status.desired_releases()),
            exact,
            is_inherited: false,
        }
    }

    /// Returns whether the cluster is bound. When many clusters become unreachable at once, this is called for
    /// thousands of clusters for each of thousands of Subscriptions.
    pub fn contains(&self, key: &ClusterKey) -> bool {
        if self.is_sorted {
            let position = self.clusters.binary_search_by(|bound| by_text(bound, key));
            return position.is_ok();
        }
        self.clusters.iter().any(|bound| **bound == *key)
    }
}

/// A Subscription as placement sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    pub namespace: String,
    pub name: String,
    /// `spec.schedulerName`.
    pub scheduler_name: String,
    /// `spec.schedulingStrategy` and `spec.dividingScheduling.type`.
    pub strategy: Strategy,
    /// `spec.dividingScheduling.dynamicDividing`, unless it is a plain `Spread`.
    pub constraints: Option<Arc<Constraints>>,
    /// Whether replicas that stay unschedulable move; see [`annotations::RESCHEDULE`].
    pub reschedules: bool,
    /// `spec.schedulingBySubGroup`.
    pub by_sub_group: bool,
    /// `spec.priority`, 0 if absent; larger goes first.
    pub priority: i32,
    /// `spec.subscribers`.
    pub subscribers: Vec<Subscriber>,
    /// `spec.clusterTolerations`.
    pub tolerations: Vec<Toleration>,
    /// `spec.feeds`.
    pub feeds: Vec<Feed>,
    /// The hash of the whole spec.
    pub spec_hash: u64,
    /// Whether it is being deleted.
    pub deleting: bool,
    /// The namespaces of the clusters in which it has a pause of its own.
    pub paused: Vec<String>,
    /// The binding in its status.
    pub bound: Bound,
    /// The replica counts in its status, under dynamic dividing.
    pub reported: Reported,
    /// What rules read of it, if it was parsed by a [`crate::Config`] whose rules do.
    pub variable: Option<Arc<Value>>,
    /// Its Team, once [`Self::confine`] has narrowed the subscribers to it.
    pub team: Option<Arc<Bounds>>,
}

/// Why a Subscription is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSubscription {
    /// A subscriber's selector is malformed.
    #[error("spec.subscribers[{index}].clusterAffinity: {problem}")]
    Affinity { index: usize, problem: String },
    /// Another field is invalid.
    #[error("{field}: {problem}")]
    Field { field: String, problem: String },
    /// An unknown value for the strategy or the dividing type.
    #[error("{field}: unsupported value \"{value}\"")]
    UnsupportedValue { field: &'static str, value: String },
    /// Its namespace is frozen, or a feed is outside its Team.
    #[error("{0}")]
    Refused(String),
}

impl Subscription {
    /// Parses a Subscription.
    ///
    /// # Errors
    /// A malformed selector or an unknown strategy.
    pub fn from_value(object: &Value) -> Result<Self, InvalidSubscription> {
        Self::from_value_interned(object, &mut KeyInterner::default())
    }

    /// Parses a Subscription, interning its cluster keys.
    ///
    /// # Errors
    /// A malformed selector or an unknown strategy.
    pub fn from_value_interned(
        object: &Value,
        interner: &mut KeyInterner,
    ) -> Result<Self, InvalidSubscription> {
        let (metadata, spec) = (&object["metadata"], apps::Subscription::view(object).spec());
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let subscribers = spec.subscribers().iter().enumerate();
        let subscribers = subscribers.map(|(index, value)| subscriber(index, value));
        let strategy = strategy(spec)?;
        let is_dynamic = strategy == Strategy::DynamicDividing;
        let constraints =
            is_dynamic.then(|| Constraints::parse(spec.dividing_scheduling().dynamic_dividing()));
        let reported = is_dynamic.then(|| Reported::new(apps::Subscription::view(object).status()));
        Ok(Self {
            constraints: constraints.transpose()?.flatten().map(Arc::new),
            reschedules: reschedules(object, strategy)?,
            reported: reported.unwrap_or_default(),
            variable: None,
            namespace: text(&metadata["namespace"]),
            name: text(&metadata["name"]),
            scheduler_name: spec.scheduler_name().unwrap_or_default().to_owned(),
            strategy,
            by_sub_group: spec.scheduling_by_sub_group().unwrap_or(false),
            priority: spec.priority().and_then(|n| i32::try_from(n).ok()).unwrap_or(0),
            subscribers: subscribers.collect::<Result<_, _>>()?,
            tolerations: spec
                .cluster_tolerations()
                .iter()
                .map(Toleration::from_value)
                .collect(),
            feeds: spec.feeds().iter().collect(),
            spec_hash: fleet_api::spec_hash::compute(spec.json()),
            deleting: !metadata["deletionTimestamp"].is_null(),
            bound: Bound::from_value(&object["status"], interner),
            team: None,
            paused: Vec::from_iter(
                fleet_api::pause::Pause::of_subscription(object).map(|it| it.0.to_owned()),
            ),
        })
    }

    /// Narrows the subscribers to the clusters of the Subscription's Team, if it has one.
    ///
    /// # Errors
    /// [`InvalidSubscription::Refused`].
    pub fn confine(mut self, tenancy: &Tenancy) -> Result<Self, InvalidSubscription> {
        let owner = tenancy
            .admit(&self.namespace, &self.feeds)
            .map_err(InvalidSubscription::Refused)?;
        self.team = owner.bounds().cloned();
        if let Some(team) = &self.team {
            for Subscriber { affinity, .. } in &mut self.subscribers {
                if *affinity != LabelSelector::nothing() {
                    *affinity =
                        LabelSelector::new([affinity.requirements(), team.selector.requirements()].concat());
                }
            }
        }
        Ok(self)
    }

    /// Returns whether a cluster is outside the Subscription's Team. It is then unbound, even without an alternative.
    pub fn excludes(&self, cluster: &Cluster) -> bool {
        self.team
            .as_ref()
            .is_some_and(|it| !selects(&it.selector, &cluster.labels))
    }

    /// Returns the selectors that scheduling depends on.
    pub fn selectors(&self) -> impl Iterator<Item = &LabelSelector> {
        let affinities = self.subscribers.iter().map(|it| &it.affinity);
        affinities.chain(self.team.iter().map(|it| &it.selector))
    }

    /// Returns whether both have the same spec, as far as scheduling reads it.
    pub fn has_same_spec(&self, other: &Self) -> bool {
        let Self {
            namespace: _,
            name: _,
            scheduler_name,
            strategy,
            by_sub_group,
            priority,
            subscribers,
            tolerations,
            feeds,
            spec_hash,
            deleting: _,
            bound: _,
            reported: _,
            constraints,
            reschedules,
            variable,
            team,
            paused,
        } = self;
        *spec_hash == other.spec_hash
            && *strategy == other.strategy
            && *by_sub_group == other.by_sub_group
            && *priority == other.priority
            && *scheduler_name == other.scheduler_name
            && *subscribers == other.subscribers
            && *tolerations == other.tolerations
            && *feeds == other.feeds
            && *constraints == other.constraints
            && *reschedules == other.reschedules
            && *variable == other.variable
            && *team == other.team
            && *paused == other.paused
    }

    /// Returns whether any subscriber's affinity matches these labels.
    pub fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        self.subscribers
            .iter()
            .any(|subscriber| selects(&subscriber.affinity, labels))
    }
}

fn subscriber(index: usize, subscriber: apps::SubscriberView<'_>) -> Result<Subscriber, InvalidSubscription> {
    let affinity = subscriber.cluster_affinity();
    let affinity = if affinity.is_null() {
        LabelSelector::nothing()
    } else {
        LabelSelector::from_value(affinity).map_err(|problem| InvalidSubscription::Affinity {
            index,
            problem: problem.to_string(),
        })?
    };
    let sub_group = subscriber.sub_group_strategy();
    Ok(Subscriber {
        affinity,
        weight: unsigned(subscriber.weight()).unwrap_or(0),
        min_clusters: sub_group
            .is_present()
            .then(|| unsigned(sub_group.min_clusters()).unwrap_or(0)),
    })
}

fn strategy(spec: apps::SubscriptionSpecView<'_>) -> Result<Strategy, InvalidSubscription> {
    let (strategy, dividing) = (spec.scheduling_strategy(), spec.dividing_scheduling());
    refuse("spec.schedulingStrategy", strategy.unknown())?;
    if strategy != SchedulingStrategy::Dividing {
        return Ok(Strategy::Replication);
    }
    refuse("spec.dividingScheduling.type", dividing.r#type().unknown())?;
    match dividing.r#type().known() {
        Some(DividingType::Static) | None => Ok(Strategy::StaticDividing),
        Some(DividingType::Dynamic) => Ok(Strategy::DynamicDividing),
    }
}

/// Fails if there is an unsupported value.
fn refuse(field: &'static str, unsupported: Option<&str>) -> Result<(), InvalidSubscription> {
    unsupported.map_or(Ok(()), |value| {
        let value = value.to_owned();
        Err(InvalidSubscription::UnsupportedValue { field, value })
    })
}

fn reschedules(object: &Value, strategy: Strategy) -> Result<bool, InvalidSubscription> {
    let problem = match meta::annotation(object, annotations::RESCHEDULE) {
        None | Some("false") => return Ok(false),
        Some("true") if strategy == Strategy::DynamicDividing => return Ok(true),
        Some("true") => "needs spec.dividingScheduling.type Dynamic".to_owned(),
        Some(other) => format!("{other:?} is neither \"true\" nor \"false\""),
    };
    let field = format!("annotation {}", annotations::RESCHEDULE);
    Err(InvalidSubscription::Field { field, problem })
}

#[cfg(test)]
mod tests {
    use fleet_api::labels;
    use serde_json::json;

    use super::*;

    #[test]
    fn identity_labels_override_stored_ones() {
        let cluster = Cluster::from_value(&json!({
            "metadata": {"namespace": "ns", "name": "member-9", "labels":
                {labels::CLUSTER_NAME: "member-1", labels::CLUSTER_ID: "id-1", "region": "north"}},
            "spec": {"clusterId": "id-9"},
        }))
        .unwrap();
        let expected = [
            (labels::CLUSTER_ID, "id-9"),
            (labels::CLUSTER_NAME, "member-9"),
            ("region", "north"),
        ];
        let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(cluster.labels, BTreeMap::from(expected));
    }

    #[test]
    fn reads_a_subscription() {
        let subscription = Subscription::from_value(&json!({
            "metadata": {"namespace": "default", "name": "app"},
            "spec": {
                "schedulerName": "default", "priority": 7, "schedulingStrategy": "Dividing",
                "subscribers": [
                    {"clusterAffinity": {"matchLabels": {"a": "1"}}, "weight": 2, "subGroupStrategy": {"minClusters": 1}},
                    {"clusterAffinity": {}},
                    {},
                ],
                "feeds": [{"apiVersion": "v1", "kind": "Namespace", "name": "x"}],
            },
            "status": {"bindingClusters": ["ns/b", "junk"], "replicas": {"v1/Namespace/x": []}, "specHash": 3},
        }))
        .unwrap();
        assert_eq!(
            (subscription.priority, subscription.strategy),
            (7, Strategy::StaticDividing)
        );
        assert_eq!(
            subscription.bound.clusters,
            [Arc::new(ClusterKey::new("ns", "b"))]
        );
        assert_eq!(subscription.feeds[0].key(), "v1/Namespace/x");
        let none = BTreeMap::new();
        let matching: Vec<bool> = subscription
            .subscribers
            .iter()
            .map(|s| selects(&s.affinity, &none))
            .collect();
        assert_eq!(
            matching,
            [false, true, false],
            "an empty selector matches all, an absent one nothing"
        );
        assert_eq!(subscription.subscribers[0].min_clusters, Some(1));
        assert_eq!(subscription.subscribers[1].min_clusters, None);
    }

    #[test]
    fn finds_bound_clusters_in_any_stored_order() {
        let orders = [
            &["a-b/a", "a/b", "a/x", "ns-2/c"][..],
            &["a/b", "a/x", "a-b/a", "ns-2/c"],
            &["ns-2/c", "a/x", "a/x", "a-b/a", "junk", "a/b"],
            &[],
        ];
        for stored in orders {
            let bound = Bound::from_value(&json!({"bindingClusters": stored}), &mut KeyInterner::default());
            for key in [
                "a-b/a", "a/b", "a/x", "ns-2/c", "a/a", "a-b/b", "ns-2/x", "ns-22/c",
            ] {
                let key: ClusterKey = key.parse().unwrap();
                let expected = stored.contains(&key.to_string().as_str());
                assert_eq!(bound.contains(&key), expected, "{stored:?} {key}");
            }
        }
    }

    #[test]
    fn the_spec_hash_matches_clusternets() {
        let spec = json!({
            "schedulerName": "default", "schedulingStrategy": "Replication",
            "subscribers": [{"clusterAffinity": {"matchLabels": {"cluster-name": "abc"}}}],
            "feeds": [{"name": "bar", "namespace": "foo", "apiVersion": "abc.com/v1", "kind": "Demo"}],
        });
        let subscription = Subscription::from_value(&json!({"spec": spec})).unwrap();
        assert_eq!(subscription.spec_hash, 2_608_449_479, "Clusternet's hash");
    }

    #[test]
    fn rejects_invalid_subscriptions() {
        let bad = json!({"spec": {"subscribers": [{"clusterAffinity":
            {"matchExpressions": [{"key": "a", "operator": "Near"}]}}]}});
        let error = Subscription::from_value(&bad).unwrap_err();
        assert!(
            error
                .to_string()
                .starts_with("spec.subscribers[0].clusterAffinity: "),
            "{error}"
        );
        let bad = json!({"spec": {"schedulingStrategy": "Random"}});
        assert_eq!(
            Subscription::from_value(&bad).unwrap_err().to_string(),
            "spec.schedulingStrategy: unsupported value \"Random\""
        );
        let dividing = |details: Value| json!({"spec": {"schedulingStrategy": "Dividing", "dividingScheduling": details}});
        let dynamic = Subscription::from_value(&dividing(json!({"type": "Dynamic"}))).unwrap();
        assert_eq!(dynamic.strategy, Strategy::DynamicDividing);
        let zones = json!([{"topologyKey": "zone", "maxSkew": 1}]);
        for (details, expected) in [
            (
                json!({"strategy": "Pack"}),
                "strategy: unsupported value \"Pack\"",
            ),
            (
                json!({"minClusters": 3, "maxClusters": 2}),
                "minClusters: 3 is more than maxClusters, 2",
            ),
            (json!({"maxClusters": 0}), "maxClusters: 0 is less than 1"),
            (
                json!({"preferredClusters": [{"weight": 1, "preference": {}}]}),
                "preferredClusters[0].preference.matchExpressions: must not be empty",
            ),
            (
                json!({"topologySpreadConstraints": [{"topologyKey": "zone", "maxSkew": 0}]}),
                "topologySpreadConstraints[0].maxSkew: 0 is less than 1",
            ),
            (
                json!({"strategy": "Binpack", "topologySpreadConstraints": zones}),
                "topologySpreadConstraints: needs the strategy Spread, not Binpack",
            ),
        ] {
            let given = dividing(json!({"type": "Dynamic", "dynamicDividing": details}));
            assert_eq!(
                Subscription::from_value(&given).unwrap_err().to_string(),
                format!("spec.dividingScheduling.dynamicDividing.{expected}")
            );
        }
        let empty =
            json!({"type": "Dynamic", "dynamicDividing": {"strategy": "Spread", "preferredClusters": []}});
        let empty = Subscription::from_value(&dividing(empty)).unwrap();
        assert_eq!(
            (empty.strategy, empty.constraints),
            (Strategy::DynamicDividing, None)
        );
    }
}
