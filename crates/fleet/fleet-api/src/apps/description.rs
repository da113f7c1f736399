//! Base, Description and Manifest: templates and what is rendered from them for each cluster.

use crd_derive::View;
use k8s_openapi::ByteString;
use machinery::meta;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::feed::Feed;

crd::kind! {
    /// A Base binds one Subscription to one member cluster. Created by the controllers; do not edit.
    Base {
        /// The desired state.
        spec: BaseSpec,
    }
}

/// The feeds to deliver to one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct BaseSpec {
    /// The objects to deliver.
    pub feeds: Vec<Feed>,
}

crd::kind! {
    /// A Description holds the objects rendered for one member cluster, with overrides applied. Created by the
    /// controllers; do not edit.
    Description {
        /// The desired state.
        spec: DescriptionSpec,
        /// The observed state.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<DescriptionStatus>,
    }
}

impl<'a> DescriptionView<'a> {
    /// Returns the reported status of a feed's object.
    pub fn status_of(self, feed: &Feed) -> Option<ManifestStatusView<'a>> {
        let mut entries = self.status().manifest_statuses().iter();
        entries.find(|entry| feed.is_same_as_json(entry.json()))
    }

    /// Returns whether the status is about the current spec. Clusternet's agent reports no generation, which counts.
    pub fn is_observed(self) -> bool {
        let observed = self.status().observed_generation();
        observed.is_none_or(|generation| generation == meta::generation(self.json()))
    }

    /// Returns whether it holds charts and not objects.
    pub fn is_helm(self) -> bool {
        self.spec().deployer() == Deployer::Helm
    }

    /// Returns whether `status.phase` is `Success`, for any generation.
    pub fn is_success(self) -> bool {
        self.status().phase() == DescriptionPhase::Success
    }
}

/// The rendered objects for one cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct DescriptionSpec {
    /// How the objects are deployed: `Generic` applies manifests, `Helm` installs charts.
    pub deployer: Deployer,
    /// The HelmCharts, for the deployer `Helm`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub charts: Vec<ChartReference>,
    /// For the deployer `Generic`, each object as JSON, encrypted or as a payload reference. For `Helm`, each chart's
    /// values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "crd::schema::bytes_list")]
    pub raw: Vec<ByteString>,
    /// Each HelmChart as JSON, for the deployer `Helm`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "crd::schema::bytes_list")]
    pub chart_raw: Vec<ByteString>,
}

/// How objects are deployed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum Deployer {
    /// Installs charts as Helm releases.
    Helm,
    /// Applies manifests.
    Generic,
}

/// A reference to a HelmChart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ChartReference {
    /// Namespace of the HelmChart.
    pub namespace: String,
    /// Name of the HelmChart.
    pub name: String,
}

impl ChartReferenceView<'_> {
    /// Returns the feed that refers to the HelmChart.
    pub fn feed(self) -> Feed {
        Feed {
            api_version: super::HELM_CHARTS.api_version(),
            kind: crate::feed::HELM_CHART.to_owned(),
            namespace: self.namespace().to_owned(),
            name: self.name().to_owned(),
        }
    }
}

/// The observed state of a Description.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct DescriptionStatus {
    /// The current phase.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<DescriptionPhase>,
    /// Human-readable reason for the phase.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The status of each object in the member cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub manifest_statuses: Vec<ManifestStatus>,
    /// The `metadata.generation` that the status is based on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Conditions such as `Applied`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    #[schemars(with = "Vec<crate::cause::Condition>")]
    pub conditions: Vec<crd::Condition>,
    /// The progress of pulling the next version's images, for a Rollout with `prePull`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pre_pull: Option<crate::pre_pull::PrePullStatus>,
}

/// The phase of a Description.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum DescriptionPhase {
    /// Deployment has not started.
    Pending,
    /// All objects are applied.
    Success,
    /// At least one object could not be applied.
    Failure,
    /// A chart is being installed.
    Installing,
    /// A chart is being upgraded.
    Upgrading,
    /// A chart is being removed.
    Uninstalling,
    /// A newer release replaced this one.
    Superseded,
    /// The state is unknown.
    Unknown,
}

/// The status of one object in the member cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ManifestStatus {
    /// The object.
    #[serde(flatten)]
    pub feed: Feed,
    /// The object's status, as read from the member cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crd::schema::any_object")]
    pub observed_status: Option<Value>,
    /// The object's `metadata.generation` in the member cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<i64>,
}

crd::kind! {
    /// A Manifest stores a template: an object on the hub that can be delivered to member clusters.
    Manifest {
        /// The templated object.
        #[schemars(schema_with = "crd::schema::any_object")]
        template: Value,
    }
}
