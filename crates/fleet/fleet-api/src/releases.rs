//! The HelmChart that a [root](crate::roots) makes of one of Flux's HelmReleases.
//!
//! Its variants are in the application's directories, each with its values. The stored HelmChart has no values, and serves to
//! resolve the version ranges of all variants.

use std::collections::BTreeMap;

use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::apps::HelmChart;
use crate::entry::Digest;
use crate::{chart_archive, chart_version};

/// On a HelmChart and its HelmReleases: a [`Release`] as JSON.
pub const ANNOTATION: &str = "apps.tombolo.io/release";
/// On the stored HelmChart: the specs of the variants that have a range, as JSON by [`range_key`].
pub const RANGES: &str = "apps.tombolo.io/version-ranges";
/// The top-level field of a variant with its values, except those from Secrets.
pub const VALUES: &str = "values";
/// The one with `{sources, values}` if any come from Secrets. It is sealed for each cluster, and must never be shown.
pub const SEALED_VALUES: &str = "sealedValues";
/// The labels with a definition's namespace and name, which Flux gives to the objects of its release.
pub const FLUX_LABELS: [&str; 2] = ["helm.toolkit.fluxcd.io/namespace", "helm.toolkit.fluxcd.io/name"];

/// In the `observedStatus` of a test that has failed: the name of its HelmChart.
pub const TEST_OF: &str = "apps.tombolo.io/test-of";

/// What a definition says beyond a HelmChart's spec.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Release {
    pub name: String,
    /// The namespace and name of Flux's HelmRelease.
    pub definition: [String; 2],
    /// Where Flux stores the revisions.
    pub storage_namespace: String,
    /// The ServiceAccount in the definition's namespace that Helm acts as.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_account: Option<String>,
    /// The definitions whose releases must be deployed first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub depends_on: Vec<[String; 2]>,
    /// For `install`, `upgrade` and `uninstall`, the options that the spec lacks or has differently.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, Value>,
    /// Whether the chart is from a registry that a tenant has named.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_tenant_registry: bool,
    /// The objects in the definition's namespace that it may read values from, as `KIND/NAME`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub values_from: Vec<String>,
    /// For a chart that is upgraded only when its version changes: a digest of where it comes from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versioned_source: Option<String>,
    /// Whether the definition cannot be translated. Its Source says why.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_held: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_suspended: bool,
}

impl Release {
    /// Returns whether the clusters keep what they run. The HelmChart then only names the release.
    pub fn is_stopped(&self) -> bool {
        self.is_held || self.is_suspended
    }

    /// Reads it from a HelmChart or HelmRelease of ours.
    pub fn of(object: &Value) -> Option<Self> {
        serde_json::from_str(meta::annotation(object, ANNOTATION)?).ok()
    }

    /// Returns the names that Flux derives from one of its HelmReleases, and the release's namespace.
    pub fn named_by(definition: &Value) -> (Self, &str) {
        let [name, target, storage] = ["releaseName", "targetNamespace", "storageNamespace"]
            .map(|field| definition["spec"][field].as_str().filter(|it| !it.is_empty()));
        let (namespace, own) = (meta::namespace(definition), meta::name(definition));
        let mut name = match (name, target) {
            (None, Some(target)) => format!("{target}-{own}"),
            _ => name.unwrap_or(own).to_owned(),
        };
        if name.len() > 53 {
            name = format!("{name:.40}-{:.12}", Digest::from_bytes(name.as_bytes()).hex());
        }
        let release = Self {
            name,
            definition: [namespace, own].map(str::to_owned),
            storage_namespace: storage.unwrap_or(namespace).to_owned(),
            ..Self::default()
        };
        (release, target.unwrap_or(namespace))
    }

    /// Returns [`FLUX_LABELS`] with their values.
    pub fn labels(&self) -> [(&'static str, String); 2] {
        [0, 1].map(|it| (FLUX_LABELS[it], self.definition[it].clone()))
    }
}

/// Returns the name of the HelmChart for a release.
pub fn chart_name(namespace: &str, name: &str) -> String {
    format!("{namespace}.{name}")
}

/// Returns the name of the release of any HelmChart, whose feed has the name `feed`.
pub fn name_of(chart: &Value, feed: &str) -> String {
    Release::of(chart).map_or_else(|| feed.to_owned(), |it| it.name)
}

/// Among the options of an install or upgrade: `true` if a failed test fails the release, and is not remediated.
pub const SKIPS_TEST_REMEDIATION: &str = "skipTestRemediation";

/// Returns the spec of any HelmRelease for `install`, `upgrade` or `uninstall`.
pub fn spec_for(release: &Value, operation: &str) -> Value {
    let mut spec = release["spec"].clone();
    if let Some(options) = Release::of(release)
        .and_then(|mut it| it.options.remove(operation))
        .filter(Value::is_object)
    {
        machinery::patch::merge_patch(&mut spec, &options);
    }
    spec
}

/// Returns whether any HelmChart or HelmRelease [is stopped](Release::is_stopped).
pub fn is_stopped(object: &Value) -> bool {
    Release::of(object).is_some_and(|it| it.is_stopped())
}

/// Returns what a HelmChart with these values needs that Clusternet's agent would ignore.
pub fn needed_feature(chart: &Value, values: &str) -> Option<&'static str> {
    let options = HelmChart::view(chart).spec().options();
    [
        (is_stopped(chart), "a held or suspended release"),
        (!options.patches().is_empty(), "patches"),
        (options.test().enable() == Some(true), "tests"),
        (
            values.contains(crate::helm_values::layers::KEY),
            "values from the cluster",
        ),
    ]
    .into_iter()
    .find_map(|(is_needed, what)| is_needed.then_some(what))
}

/// Returns whether an object is such a HelmChart.
pub fn is_translated(object: &Value) -> bool {
    meta::annotation(object, ANNOTATION).is_some() && crate::feed::Feed::from_object(object).is_chart()
}

/// Returns whether any HelmChart or HelmRelease may get its login from the controllers' credential helpers.
pub fn may_use_helper(object: &Value) -> bool {
    !Release::of(object).is_some_and(|it| it.has_tenant_registry)
}

/// Removes the values from such a HelmChart.
pub fn strip_values(object: &mut Value) {
    if is_translated(object)
        && let Some(fields) = object.as_object_mut()
    {
        fields.retain(|key, _| key != VALUES && key != SEALED_VALUES);
    }
}

/// If a variant has a range, returns its key in [`RANGES`] and in the stored HelmChart's `status.overrideVersions`.
pub fn range_key(chart: &Value) -> Option<String> {
    let (options, version) = (
        HelmChart::view(chart).spec().options(),
        chart_version::from_spec(chart),
    );
    (is_translated(chart) && !chart_version::is_exact(version) && chart_archive::archive_of(chart).is_none())
        .then(|| format!("{}/{} {version}", options.repo(), options.chart()))
}

/// Reads [`RANGES`].
pub fn ranges(stored: &Value) -> BTreeMap<String, Value> {
    let mut all: BTreeMap<_, Value> = meta::annotation(stored, RANGES)
        .and_then(|it| serde_json::from_str(it).ok())
        .unwrap_or_default();
    all.retain(|_, spec| spec.is_object());
    all
}

/// Writes [`RANGES`], if there are any.
pub fn set_ranges(stored: &mut Value, ranges: BTreeMap<String, Value>) {
    if !ranges.is_empty() {
        meta::set_annotation(stored, RANGES, &Value::from_iter(ranges).to_string());
    }
}
