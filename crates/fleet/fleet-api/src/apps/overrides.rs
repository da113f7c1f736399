//! Localization and Globalization: per-cluster overrides of feeds.

use crd_derive::View;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::feed::Feed;

crd::kind! {
    /// A Localization overrides a feed for one member cluster: the one whose namespace it is in.
    Localization {
        /// The feed and its overrides.
        spec: LocalizationSpec,
    }
}

crd::kind! {
    /// A Globalization overrides a feed for all member clusters that it selects.
    Globalization {
        /// The feed, the clusters and the overrides.
        spec: GlobalizationSpec,
    }
}

/// Overrides for one cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct LocalizationSpec {
    /// `ApplyNow` updates delivered objects immediately; `ApplyLater` waits for their next change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = "ApplyLater"))]
    pub override_policy: Option<OverridePolicy>,
    /// Overrides of higher priority are applied later, and so take precedence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = 500, "minimum" = 0, "maximum" = 1000))]
    pub priority: Option<i32>,
    /// The object to override.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feed: Option<Feed>,
    /// The overrides, applied in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overrides: Vec<OverrideConfig>,
}

/// Overrides for the selected clusters.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct GlobalizationSpec {
    /// Label selector for ManagedClusters. Unset matches all clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_affinity: Option<LabelSelector>,
    /// `ApplyNow` updates delivered objects immediately; `ApplyLater` waits for their next change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = "ApplyLater"))]
    pub override_policy: Option<OverridePolicy>,
    /// Overrides of higher priority are applied later, and so take precedence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = 500, "minimum" = 0, "maximum" = 1000))]
    pub priority: Option<i32>,
    /// The object to override.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feed: Option<Feed>,
    /// The overrides, applied in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overrides: Vec<OverrideConfig>,
}

/// When an override takes effect on objects that are already delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum OverridePolicy {
    /// Immediately.
    ApplyNow,
    /// With the next change of the Subscription or the feed.
    ApplyLater,
}

/// One patch, or one set of Helm values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct OverrideConfig {
    /// Name of the override, shown in messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The patch or the Helm values, as JSON or YAML.
    pub value: String,
    /// How the value is applied.
    pub r#type: OverrideType,
    /// Patch the HelmChart object instead of the chart's values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub override_chart: Option<bool>,
    /// Path of the string field whose content is patched, such as `/data/app.yaml`. For the types `FieldJSONPatch` and
    /// `FieldMergePatch`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field_path: Option<String>,
    /// Format of the content at `fieldPath`. Defaults to YAML.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field_format: Option<FieldFormat>,
}

/// How an override is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum OverrideType {
    /// Merged into a chart's values.
    Helm,
    /// RFC 6902.
    #[serde(rename = "JSONPatch")]
    JsonPatch,
    /// RFC 7386.
    MergePatch,
    /// RFC 6902 within a field's text.
    #[serde(rename = "FieldJSONPatch")]
    FieldJsonPatch,
    /// RFC 7386 within a field's text.
    FieldMergePatch,
}

/// The format of the text in a string field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum FieldFormat {
    /// YAML.
    #[serde(rename = "YAML")]
    Yaml,
    /// JSON.
    #[serde(rename = "JSON")]
    Json,
}

/// A Localization has the same fields except `clusterAffinity`, so code that handles both kinds reads them as this one.
impl GlobalizationView<'_> {
    /// Returns the feed that it overrides, which is empty and matches nothing if it is absent.
    pub fn target(self) -> Feed {
        self.spec().feed().unwrap_or_default()
    }
}

impl OverrideConfigView<'_> {
    /// Returns whether it overrides the fields of a HelmChart, and not the chart's values.
    pub fn changes_chart(self) -> bool {
        self.override_chart() == Some(true) && self.r#type() == OverrideType::Helm
    }
}
