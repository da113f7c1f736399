//! HelmChart and HelmRelease.

use std::collections::BTreeMap;

use crd_derive::View;
use k8s_openapi::ByteString;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const REPOSITORY_PATTERN: &str =
    "^(http|https|oci)?://(?:[a-zA-Z]|[0-9]|[$-_@.&+]|[!*\\(\\),]|(?:%[0-9a-fA-F][0-9a-fA-F]))+$";

crd::kind! {
    /// A HelmChart names a chart that Subscriptions can install in member clusters.
    HelmChart {
        /// The chart's location and install options.
        spec: HelmChartSpec,
        /// Whether the chart was found, and in which version.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<HelmChartStatus>,
    }
}

crd::kind! {
    /// A HelmRelease is a chart's release in one member cluster. Created by the controllers; do not edit.
    HelmRelease {
        /// The chart's location, install options and values.
        spec: HelmReleaseSpec,
        /// The observed state.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<HelmReleaseStatus>,
    }
}

/// How a chart is found and installed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct HelmOptions {
    /// URL of the repository: `http://`, `https://` or `oci://`.
    #[schemars(extend("pattern" = REPOSITORY_PATTERN))]
    pub repo: String,
    /// Secret with `username` and `password` for the repository, its CA as `ca.crt`, or both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chart_pull_secret: Option<PullSecret>,
    /// Use plain HTTP for an OCI registry.
    #[serde(default, rename = "plainHTTP", skip_serializing_if = "Option::is_none")]
    pub plain_http: Option<bool>,
    /// Name of the chart.
    pub chart: String,
    /// Version or version range of the chart. Defaults to the latest version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Create the target namespace if it does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = true))]
    pub create_namespace: Option<bool>,
    /// Timeout of a Helm operation, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = 300))]
    pub timeout_seconds: Option<i32>,
    /// Wait until the release's workloads are ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<bool>,
    /// With `wait`, also wait until Jobs are complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_for_job: Option<bool>,
    /// Reuse the name of an uninstalled release that is still in the history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replace: Option<bool>,
    /// Uninstall the release if its installation fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub atomic: Option<bool>,
    /// Roll back the release if an upgrade fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade_atomic: Option<bool>,
    /// Do not install the chart's CRDs.
    #[serde(default, rename = "skipCRDs", skip_serializing_if = "Option::is_none")]
    pub skip_crds: Option<bool>,
    /// Replace CRDs before each installation and upgrade.
    #[serde(default, rename = "replaceCRDs", skip_serializing_if = "Option::is_none")]
    pub replace_crds: Option<bool>,
    /// Do not run the chart's hooks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disable_hooks: Option<bool>,
    /// Replace objects on upgrade instead of patching them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub force: Option<bool>,
    /// Resolve a range among all tags of an OCI repository. Helm ignores those that start with `v`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefixed_tags: Option<bool>,
    /// Paths of values, as for `helm --set`, that reach the chart as integers. Helm makes every other number a float.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub integer_values: Vec<String>,
    /// Changes to the objects that the chart renders, in order. Hooks are not changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub patches: Vec<ChartPatch>,
    /// Whether and how the chart's tests run after an installation or upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test: Option<ChartTest>,
    /// What follows a failed installation, in place of `atomic`. By default, it is retried without a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub install_remediation: Option<Remediation>,
    /// What follows a failed upgrade, in place of `upgradeAtomic`. By default, it is retried without a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade_remediation: Option<Remediation>,
}

/// A change to a chart's objects, as in a kustomization. It has either `patch` or `image`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ChartPatch {
    /// Names it in messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The objects to patch. Defaults to the one that a strategic merge patch names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<PatchTarget>,
    /// A strategic merge patch or a JSON patch, as YAML or JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub patch: Option<String>,
    /// Replaces an image in all containers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<ImageChange>,
    /// Only warn if no object matches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub optional: Option<bool>,
}

/// Selects objects. All fields but the selectors are regular expressions for the whole value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct PatchTarget {
    /// API group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// API version, without the group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// Namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// A selector over labels, such as `app=web`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label_selector: Option<String>,
    /// The same over annotations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotation_selector: Option<String>,
}

/// Replaces parts of an image reference.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ImageChange {
    /// The image, without tag or digest.
    pub name: String,
    /// Replaces the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_name: Option<String>,
    /// Replaces the tag and the digest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_tag: Option<String>,
    /// Replaces the digest, and the tag unless `newTag` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
}

/// How a chart's tests run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ChartTest {
    /// Run them. A failure makes the release unavailable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enable: Option<bool>,
    /// Report a failure only as a warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignore_failures: Option<bool>,
    /// Timeout of each test, in seconds. Defaults to the chart's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_seconds: Option<i32>,
    /// Which tests run. Defaults to all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filters: Vec<TestFilter>,
}

/// Includes or excludes a test.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct TestFilter {
    /// Name of the test's object.
    pub name: String,
    /// Leave it out. Otherwise, only the included tests run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exclude: Option<bool>,
}

/// What follows a failed operation or test.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Remediation {
    /// How often it is undone and tried again, until something changes. Negative for no limit. Defaults to 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retries: Option<i32>,
    /// Undo the last failure too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remediate_last_failure: Option<bool>,
    /// How an upgrade is undone. Defaults to `Rollback`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strategy: Option<RemediationStrategy>,
}

/// How a failure is undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum RemediationStrategy {
    /// Roll back to the last revision that worked.
    Rollback,
    /// Uninstall the release. Its data stays.
    Uninstall,
}

/// Names a Secret with a repository's credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct PullSecret {
    /// Name of the Secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Namespace of the Secret. Defaults to the HelmChart's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
}

/// The desired state of a HelmChart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct HelmChartSpec {
    /// The chart's location and install options.
    #[serde(flatten)]
    pub options: HelmOptions,
    /// Namespace of the release in the member cluster.
    pub target_namespace: String,
}

/// Whether a chart was found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct HelmChartStatus {
    /// Whether the chart was found in its repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<HelmChartPhase>,
    /// Why the chart was not found, or could not be verified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The version that `spec.version` resolved to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// What the version ranges in overrides of this chart resolved to; empty for one that could not be resolved.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub override_versions: BTreeMap<String, String>,
    /// The `metadata.generation` that the status is based on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
}

/// Whether a chart was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum HelmChartPhase {
    /// The chart was found.
    Found,
    /// The chart was not found.
    NotFound,
}

/// The desired state of a HelmRelease.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct HelmReleaseSpec {
    /// The chart's location and install options.
    #[serde(flatten)]
    pub options: HelmOptions,
    /// Name of the release. Defaults to a name derived from those of the Description and the chart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release_name: Option<String>,
    /// Namespace of the release.
    pub target_namespace: String,
    /// The chart's values, as JSON or YAML.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crd::schema::bytes")]
    pub overrides: Option<ByteString>,
}

/// The observed state of a HelmRelease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct HelmReleaseStatus {
    /// When the release was first installed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_deployed: Option<String>,
    /// When the release was last deployed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_deployed: Option<String>,
    /// Helm's description of the last operation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// The release's status, as Helm reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// The chart's notes, or the error of a failed operation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notes: Option<String>,
    /// The release's revision number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crate::apps::plain_integer")]
    pub version: Option<i64>,
    /// The chart version of that revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chart_version: Option<String>,
    /// The objects and hooks of that revision, as `KIND/NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub objects: Vec<String>,
    /// The namespace that the release was installed in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The failed attempts that count for remediation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failures: Option<ReleaseFailures>,
    /// The `metadata.generation` that the status is based on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
}

/// The failed attempts at one desired state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ReleaseFailures {
    /// A digest of that state.
    pub state: String,
    /// Their number.
    pub count: i32,
    /// Whether no retry is left.
    pub exhausted: bool,
}

impl HelmChartStatusView<'_> {
    /// Returns whether a controller has looked for the chart, in any generation.
    pub fn is_checked(self) -> bool {
        !self.phase().as_str().is_empty() || self.reason().is_some()
    }
}
