//! Subscription: which objects go to which clusters.

use std::collections::BTreeMap;

use crd_derive::View;
use k8s_openapi::api::core::v1::{PreferredSchedulingTerm, Toleration, TopologySpreadConstraint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use machinery::ApiResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::feed::Feed;
use crate::patterns::{CLUSTER_NAME, UUID};

crd::kind! {
    /// A Subscription delivers a set of objects (feeds) to the member clusters that it selects.
    Subscription {
        /// The desired state.
        spec: SubscriptionSpec,
        /// The observed state.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schemars(extend("default" = {"observedGeneration": -1}))]
        status: Option<SubscriptionStatus>,
    }
}

impl SubscriptionView<'_> {
    /// Returns whether a feed of the Subscription names the same object.
    pub fn has_feed(self, feed: &Feed) -> bool {
        self.spec()
            .feeds()
            .as_slice()
            .iter()
            .any(|it| feed.is_same_as_json(it))
    }

    /// Returns whether the replicas are divided among the clusters.
    pub fn is_dividing(self) -> bool {
        self.spec().scheduling_strategy() == SchedulingStrategy::Dividing
    }
}

/// The desired state of a Subscription.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct SubscriptionSpec {
    /// Name of the scheduler that schedules this Subscription.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = "default"))]
    pub scheduler_name: Option<String>,
    /// `Replication` gives each cluster a full copy; `Dividing` splits the replicas among the clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = "Replication"))]
    pub scheduling_strategy: Option<SchedulingStrategy>,
    /// How replicas are divided when `schedulingStrategy` is `Dividing`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dividing_scheduling: Option<DividingScheduling>,
    /// Whether each subscriber selects its own number of clusters, set by its `subGroupStrategy`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduling_by_sub_group: Option<bool>,
    /// Scheduling priority: higher values are scheduled first. Defaults to 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<i32>,
    /// Whether Subscriptions of lower priority may be preempted. Accepted, but has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = "PreemptLowerPriority"))]
    pub preemption_policy: Option<PreemptionPolicy>,
    /// The member clusters to deliver to. A cluster must match at least one subscriber.
    pub subscribers: Vec<Subscriber>,
    /// Tolerations for the taints of ManagedClusters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cluster_tolerations: Vec<Toleration>,
    /// The objects to deliver: templates and HelmCharts.
    pub feeds: Vec<Feed>,
}

/// Whether each cluster gets a full copy or a share of the replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum SchedulingStrategy {
    /// Each cluster gets each object as it is.
    Replication,
    /// The replicas of each workload are divided among the clusters.
    Dividing,
}

/// Whether Subscriptions of lower priority may be preempted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum PreemptionPolicy {
    /// They may be preempted.
    PreemptLowerPriority,
    /// They are never preempted.
    PreemptNever,
}

/// How replicas are divided.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct DividingScheduling {
    /// `Static` divides by the subscribers' weights; `Dynamic` by the clusters' free capacity.
    #[schemars(extend("default" = "Static"))]
    pub r#type: DividingType,
    /// Settings for type `Dynamic`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dynamic_dividing: Option<DynamicDividing>,
}

/// What replicas are divided by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum DividingType {
    /// The subscribers' weights.
    Static,
    /// The clusters' free capacity.
    Dynamic,
}

/// Division by free capacity.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct DynamicDividing {
    /// `Spread` divides replicas in proportion to free capacity. `Binpack` uses as few clusters as possible.
    #[schemars(extend("default" = "Spread"))]
    pub strategy: DynamicStrategy,
    /// How each feed's new replicas are spread over the values of a cluster label. Only with `Spread`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topology_spread_constraints: Vec<TopologySpreadConstraint>,
    /// Weighted terms over cluster labels. The clusters with the greatest sum of weights are filled first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub preferred_clusters: Vec<PreferredSchedulingTerm>,
    /// Minimum number of clusters with replicas of each feed, if it has that many.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_clusters: Option<i32>,
    /// Maximum number of clusters with replicas of any feed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_clusters: Option<i32>,
}

/// How replicas are spread over the clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum DynamicStrategy {
    /// Evenly.
    Spread,
    /// Fills one cluster after another.
    Binpack,
}

/// A group of member clusters, selected by labels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Subscriber {
    /// Label selector for ManagedClusters. An empty selector matches all clusters.
    pub cluster_affinity: LabelSelector,
    /// Weight of each matching cluster in `Static` dividing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("minimum" = 0))]
    pub weight: Option<i32>,
    /// How many of the matching clusters to select when `schedulingBySubGroup` is true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sub_group_strategy: Option<SubGroupStrategy>,
}

/// How many of a subscriber's clusters to select.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct SubGroupStrategy {
    /// Number of clusters to select, if that many are feasible.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("minimum" = 0))]
    pub min_clusters: Option<i32>,
}

/// The observed state of a Subscription.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct SubscriptionStatus {
    /// The `metadata.generation` that the condition `Ready` is based on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The last revision that was rendered for all clusters. While it is the newest, the conditions are about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<i64>")]
    pub observed_revision: Option<u64>,
    /// The last ten revisions that have been available in all clusters that were ready and not paused, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<i64>")]
    pub available_revisions: Vec<u64>,
    /// The clusters that the Subscription is bound to, as sorted `NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub binding_clusters: Vec<String>,
    /// Replicas of each feed (`APIVERSION/KIND/NAMESPACE/NAME`), in the order of `bindingClusters`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replicas: BTreeMap<String, Vec<i32>>,
    /// Hash of the spec that was scheduled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spec_hash: Option<i64>,
    /// Hash of the weights that `replicas` belongs to. Set only while the shares continue from Clusternet's rounding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weights_hash: Option<i64>,
    /// With subgroups: the bound clusters, longest bound first. Unset if that is the order of `bindingClusters`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub binding_order: Vec<String>,
    /// With subgroups: the clusters that were bound beyond a group's size, in place of one that was not ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standby_clusters: Vec<String>,
    /// Until when capacity is reserved for replicas that their clusters have not reported, in RFC 3339 format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserved_until: Option<String>,
    /// The CEL rules of the scheduler's profile, from which clients predict its decisions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scheduler_rules: Vec<SchedulerRule>,
    /// Number of clusters that should have the objects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crate::apps::plain_integer")]
    pub desired_releases: Option<i64>,
    /// Number of clusters that have the objects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crate::apps::plain_integer")]
    pub completed_releases: Option<i64>,
    /// The status of each feed across all clusters. Large statuses are truncated to totals and examples.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aggregated_statuses: Vec<AggregatedStatus>,
    /// Conditions such as `Scheduled`, `Applied` and `Available`; `Shortened` while details are truncated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    #[schemars(with = "Vec<crate::cause::Condition>")]
    pub conditions: Vec<crd::Condition>,
}

/// A filter or a score from the scheduler's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct SchedulerRule {
    /// The rule's name.
    pub name: String,
    /// A CEL expression that must be true for a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
    /// A CEL expression whose greatest value marks the best cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub score: Option<String>,
    /// The weight of the score.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<i32>,
}

impl<'a> SubscriptionStatusView<'a> {
    /// Returns whether the scheduler has written `bindingClusters`, even an empty list.
    pub fn is_scheduled(self) -> bool {
        self.binding_clusters().is_present()
    }

    /// Returns the namespace and name of each bound cluster. Malformed keys are skipped.
    pub fn bound_clusters(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.binding_clusters()
            .iter()
            .filter_map(|key| key.split_once('/'))
    }

    /// Returns the namespaces of the bound clusters, in binding order.
    pub fn bound_namespaces(self) -> impl Iterator<Item = &'a str> {
        self.bound_clusters().map(|(namespace, _)| namespace)
    }
}

/// The entries of available clusters in a Subscription's status, as a path for lists to omit. They are most of its size.
pub const AVAILABLE_DETAILS: &[&str] = &["status", "aggregatedStatuses", "feedStatusDetails", "available"];

/// Returns the path for lists of any resource to omit: [`AVAILABLE_DETAILS`] for Subscriptions, and else none.
pub fn available_details(resource: &ApiResource) -> &'static [&'static str] {
    if *resource == super::SUBSCRIPTIONS {
        AVAILABLE_DETAILS
    } else {
        &[]
    }
}

/// The status of one feed across all clusters.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct AggregatedStatus {
    /// The feed.
    #[serde(flatten)]
    pub feed: Feed,
    /// Summary of all clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feed_status_summary: Option<FeedStatusSummary>,
    /// The status in each cluster, or the first examples of each cause if truncated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub feed_status_details: Vec<FeedStatusDetail>,
}

/// The state of a feed over all clusters.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct FeedStatusSummary {
    /// Whether the feed is available in all clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub available: Option<bool>,
    /// Replica counts, summed over all clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_status: Option<ReplicaStatus>,
}

/// The status of a feed in one cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct FeedStatusDetail {
    /// The cluster's id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("pattern" = UUID))]
    pub cluster_id: Option<String>,
    /// The cluster's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("pattern" = CLUSTER_NAME, "maxLength" = 60))]
    pub cluster_name: Option<String>,
    /// Whether the feed is available in this cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub available: Option<bool>,
    /// Replica counts in this cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_status: Option<ReplicaStatus>,
}

/// The replica counts of a workload.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaStatus {
    /// The generation that the workload's controller has observed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Total number of replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<i32>,
    /// Number of replicas that have the latest pod template.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub updated_replicas: Option<i32>,
    /// Number of replicas of the current revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_replicas: Option<i32>,
    /// Number of ready replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_replicas: Option<i32>,
    /// Number of replicas that have been ready for `minReadySeconds`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub available_replicas: Option<i32>,
    /// Number of unavailable replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unavailable_replicas: Option<i32>,
    /// Number of a Job's active pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active: Option<i32>,
    /// Number of a Job's pods that succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub succeeded: Option<i32>,
    /// Number of a Job's pods that failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<i32>,
}
