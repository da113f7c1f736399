//! Override (`apps.tombolo.io/v1alpha1`), a kind that Clusternet does not have. It patches one feed of one Subscription.
//! Clusternet's Localization and Globalization are in [`crate::apps`].

use std::collections::BTreeMap;

use crd::Column;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crd_derive::View;
use machinery::{ApiResource, meta};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::crd_spec::CrdSpec;
use crate::rollouts::{GROUP, VERSION};

pub const OVERRIDES: ApiResource = ApiResource::namespaced(GROUP, VERSION, "overrides", "Override");

/// Returns whether an object is an Override.
pub fn is_override(object: &Value) -> bool {
    meta::kind(object) == OVERRIDES.kind && meta::api_version(object).starts_with(GROUP)
}

/// Returns the resource of a Globalization, Localization or Override.
pub fn resource_of(feed: &crate::feed::Feed) -> Option<ApiResource> {
    let all = [crate::apps::GLOBALIZATIONS, OVERRIDES, crate::apps::LOCALIZATIONS];
    all.into_iter()
        .find(|it| feed.kind == it.kind && feed.api_version == it.api_version())
}

/// Returns whether an object is an Override of a Subscription.
pub fn belongs_to(object: &Value, owner: &Value) -> bool {
    is_override(object)
        && meta::namespace(object) == meta::namespace(owner)
        && Override::view(object).spec().subscription() == meta::name(owner)
}

pub(crate) const CRD_SPECS: &[CrdSpec] = &[CrdSpec {
    resource: OVERRIDES,
    short_names: &[],
    categories: &["clusternet"],
    status: false,
    columns: &[
        Column::text("SUBSCRIPTION", ".spec.subscription"),
        Column::text("KIND", ".spec.target.kind"),
        Column::text("TARGET", ".spec.target.name"),
        Column::age("AGE"),
    ],
    schema: Override::json_schema,
}];

crd::kind! {
    /// An Override patches an object of a Subscription, or gives values to its chart, in some or all of its clusters.
    Override {
        /// What is changed, and where.
        spec: OverrideSpec,
    }
}

/// What an Override changes, and where. It has either `patch`, or the fields for a HelmChart.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct OverrideSpec {
    /// Name of the Subscription, in the same namespace. Immutable.
    #[schemars(extend("minLength" = 1, "maxLength" = 253, "x-kubernetes-validations" = [{
        "rule": "self == oldSelf",
        "message": "cannot be changed, because the old Subscription would run without this Override; rename the Override too",
    }]))]
    pub subscription: String,
    /// Selects the ManagedClusters. Defaults to all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_selector: Option<LabelSelector>,
    /// The feed to change. Optional for `values` if the Subscription has one HelmChart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<Target>,
    /// With `patch`, the name of a HelmChart. `target` is then one of the objects that it renders.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chart: Option<String>,
    /// Overrides apply from the lowest priority to the highest, and then by name. Defaults to 500.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<i32>,
    /// Whether the string values in `patch` and `values` are Go templates over `.cluster.name`, `.cluster.id`,
    /// `.cluster.labels` and `.cluster.kubernetesVersion`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<bool>,
    /// An object is a strategic merge patch, or a JSON merge patch for a custom kind. A list is a JSON patch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "any_value")]
    pub patch: Option<Value>,
    /// Values for a HelmChart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crd::schema::any_object")]
    pub values: Option<Value>,
    /// Values files for a HelmChart, from the Override's namespace on the hub or from the cluster. A later one wins, and `values` over all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("maxItems" = 32))]
    pub values_from: Vec<ValuesSource>,
    /// Values files in a Source's repository, which `valuesFrom` and `values` win over. A path is relative to the chart if
    /// that is in the repository too, and otherwise to the Override's file. It may be a Go template over `.cluster.name`,
    /// `.cluster.id` and `.cluster.labels`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("maxItems" = 32))]
    pub values_files: Vec<String>,
    /// The text of each file that `valuesFiles` can name, by path. Written by the Source.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub values_file_contents: BTreeMap<String, String>,
    /// The version or version range of a chart from a chart repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
}

/// A values file. It has either `secretKeyRef` or `configMapKeyRef`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ValuesSource {
    /// A key of a Secret. The values are encrypted for each cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_key_ref: Option<KeyReference>,
    /// A key of a ConfigMap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_map_key_ref: Option<KeyReference>,
    /// Read the object in each cluster, in the release's namespace, instead of on the hub.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_cluster: Option<bool>,
}

/// A key of a Secret or ConfigMap.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
pub struct KeyReference {
    /// Name of the object.
    pub name: String,
    /// The key whose value is a YAML document.
    pub key: String,
}

/// Identifies one of a Subscription's feeds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
pub struct Target {
    /// API group of the object, needed only if several feeds have this kind and name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Kind of the object.
    pub kind: String,
    /// Namespace of the object, needed only if several feeds have this kind and name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Name of the object.
    pub name: String,
}

fn any_value(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({"x-kubernetes-preserve-unknown-fields": true})
}
