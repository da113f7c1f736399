//! Renders a template for a cluster: applies Globalizations, Overrides and Localizations, then strips hub-only fields.
//!
//! Within each kind, a higher priority is applied later and so wins; ties are ordered by age, then by name. Every
//! Localization is applied after every Globalization, so a Localization of priority 1 overrides a Globalization of
//! priority 900.

pub(crate) mod defaults;
pub mod deferred;
pub mod field;
pub mod policy;
pub mod scoped;
pub mod values_files;
pub mod values_from;

use std::fmt;
use std::sync::Arc;

use fleet_api::apps::Manifest;
use fleet_api::apps::{Globalization, HelmChart, HelmChartSpec, OverrideConfigView, OverrideType};
use fleet_api::releases;
use fleet_api::resolver;

use fleet_api::annotations::CHANGE_SET;
use fleet_api::overrides::is_override;
use fleet_api::{chart_version, clusters};
use machinery::meta;
use machinery::patch::{self, PatchError};
use machinery::selector::LabelSelector;
use serde::Deserialize as _;
use serde_json::Value;

use crate::dividing::division::{self, Division};
use crate::dividing::replicas;
use crate::feed::Feed;

const DEFAULT_PRIORITY: i64 = 500;
/// The maximum number of operations in one JSON patch.
const OPERATIONS_LIMIT: usize = 10_000;

/// The inputs for overriding one cluster's templates.
#[derive(Debug, Clone, Copy, Default)]
pub struct Overrides<'a> {
    /// The Globalizations, and the Subscription's [resolved](scoped::resolve) Overrides.
    pub globalizations: &'a [Arc<Value>],
    /// The Localizations in the cluster namespace.
    pub localizations: &'a [Arc<Value>],
    /// The ManagedClusters in the cluster namespace.
    pub clusters: &'a [Arc<Value>],
    /// The cluster's share of divided feeds, if any. It is applied last.
    pub division: Option<&'a Division>,
}

/// Why overrides cannot be applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{policy}: {}{problem}", name.as_ref().map(|it| format!("override \"{it}\": ")).unwrap_or_default())]
pub struct OverrideError {
    /// The Globalization or Localization.
    pub policy: String,
    /// The name of the entry in `spec.overrides`, if the problem is in one.
    pub name: Option<String>,
    pub problem: Problem,
}

/// What is wrong with one override.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// The value is neither YAML nor JSON.
    #[error("value is not valid YAML: {0}")]
    Value(String),
    #[error("unsupported type \"{0}\"")]
    Type(String),
    /// The patch cannot be applied.
    #[error("{0}")]
    Patch(String),
    #[error("too many operations: {0} (limit {OPERATIONS_LIMIT})")]
    TooMany(usize),
    /// The embedded document cannot be patched.
    #[error(transparent)]
    Field(#[from] field::FieldError),
    /// The Globalization's selector is invalid.
    #[error("spec.clusterAffinity: {0}")]
    Affinity(String),
    /// The repository has none for this cluster.
    #[error("{0}")]
    NoValuesFile(String),
}

/// A human-readable record of the applied Globalizations and Localizations, in order, with their overrides that had no
/// effect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Applied {
    policies: Vec<String>,
    dropped: Vec<String>,
}

impl Applied {
    pub(crate) fn is_empty(&self) -> bool {
        self.policies.is_empty()
    }

    fn record(&mut self, policy: &Value, ineffective: &[&str]) {
        let mut text = display_name(policy);
        if !ineffective.is_empty() {
            text.push_str(&format!(" (no effect: {})", ineffective.join(", ")));
        }
        self.policies.push(text);
    }

    /// Applies one override, and records it if it is dropped.
    fn apply(
        &mut self,
        document: &mut Value,
        policy: &Value,
        item: OverrideConfigView<'_>,
        value: &Value,
    ) -> Result<(), OverrideError> {
        let dropped =
            apply_override(document, item, value).map_err(|problem| error(policy, item, problem))?;
        let dropped = dropped.map(|message| error(policy, item, Problem::Patch(message)).to_string());
        self.dropped.extend(dropped);
        Ok(())
    }

    pub(crate) fn extend(&mut self, other: &Self) {
        self.policies.extend_from_slice(&other.policies);
        self.dropped.extend_from_slice(&other.dropped);
    }

    /// Returns the dropped JSON patches and chart override fields, each with its policy, its name and the cause.
    pub fn dropped(&self) -> &[String] {
        &self.dropped
    }
}

impl fmt::Display for Applied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.policies.join("; "))
    }
}

/// Renders a Manifest's object.
///
/// # Errors
/// The first override that cannot be applied.
pub fn manifest(
    overrides: &Overrides<'_>,
    feed: &Feed,
    manifest: &Value,
    applied: &mut Applied,
) -> Result<Value, OverrideError> {
    let mut document = Manifest::view(manifest).template().clone();
    for policy in policies(overrides, feed)? {
        apply_scoped(&mut document, policy, overrides)?;
        let mut ineffective = Vec::new();
        for item in items(policy) {
            if let Some(value) = parse_value(policy, item)? {
                let before = document.clone();
                applied.apply(&mut document, policy, item, &value)?;
                if document == before {
                    ineffective.push(item.name().unwrap_or_default());
                }
            }
        }
        applied.record(policy, &ineffective);
    }
    if let Some(share) = overrides.division.and_then(|division| division.share(feed)) {
        replicas::set(&mut document, &share.path, share.replicas);
    }
    strip(&mut document);
    Ok(document)
}

/// Returns all that a policy's effect on a template depends on in one cluster.
pub(crate) fn effect<'a>(policy: &'a Value, overrides: &Overrides<'_>) -> impl std::hash::Hash + use<'a> {
    let scoped = is_override(policy).then(|| {
        (
            scoped::problem(policy),
            scoped::expanded(policy, overrides.clusters),
        )
    });
    (display_name(policy), &policy["spec"], scoped)
}

/// Renders a HelmChart and returns its values (empty if there are none) and the overridden HelmChart.
///
/// # Errors
/// The first override that cannot be applied.
pub fn chart(
    overrides: &Overrides<'_>,
    feed: &Feed,
    chart: &Value,
    applied: &mut Applied,
) -> Result<(String, Value), OverrideError> {
    let (mut values, mut changes, mut last) = (chart[releases::VALUES].clone(), Value::Null, None);
    let mut patches = Vec::new();
    for policy in policies(overrides, feed)? {
        apply_scoped(&mut values, policy, overrides)?;
        patches.extend(scoped::chart_patch(policy, overrides.clusters).map(|it| serde_json::json!(it)));
        for item in items(policy) {
            let Some(value) = parse_value(policy, item)? else {
                continue;
            };
            if item.r#type() == OverrideType::Helm && !value.is_object() && !value.is_null() {
                let problem = "value must be a YAML or JSON object, such as \"replicas: 2\"";
                return Err(error(policy, item, Problem::Patch(problem.to_owned())));
            }
            if item.changes_chart() {
                last = Some((policy, item));
                let ignored = ignored_fields(&value, chart).into_iter();
                let ignored = ignored.map(|message| error(policy, item, Problem::Patch(message)).to_string());
                applied.dropped.extend(ignored);
                if changes.is_null() {
                    changes = value;
                } else {
                    patch::merge_patch(&mut changes, &value);
                }
            } else {
                applied.apply(&mut values, policy, item, &value)?;
            }
        }
        applied.record(policy, &[]);
    }
    // The chart name and target namespace cannot be overridden.
    if let Some(spec) = changes.get_mut("spec").and_then(Value::as_object_mut) {
        spec.remove("chart");
        spec.remove("targetNamespace");
    }
    let frozen = crate::render::chart::frozen(chart);
    let original = chart;
    let mut chart = frozen.clone();
    if let Some((policy, item)) = last.filter(|_| changes.is_object()) {
        patch::merge_patch(&mut chart, &changes);
        if fleet_api::chart_archive::archive_of(&chart).is_some() && changes["spec"].get("version").is_some()
        {
            let problem = format!("{feed} has no chart repository, so it has only one version");
            return Err(error(policy, item, Problem::Patch(problem)));
        }
        let read = |it: &Value| HelmChartSpec::deserialize(&it["spec"]);
        if let (Ok(_), Err(problem)) = (read(&frozen), read(&chart)) {
            return Err(error(
                policy,
                item,
                Problem::Patch(format!("spec of {feed}: {problem}")),
            ));
        }
        // Ranges are resolved in the chart's own repository only.
        let range = chart_version::from_spec(&chart).to_owned();
        if changes["spec"].get("version").is_some()
            && !chart_version::is_exact(&range)
            && crate::render::chart::repository(&chart) == crate::render::chart::repository(&frozen)
        {
            if crate::render::chart::is_override_pending(original, &range) {
                return Err(error(
                    policy,
                    item,
                    Problem::Patch(crate::render::chart::resolving_message(feed, &range)),
                ));
            }
            if let Some(version) = crate::render::chart::override_version(&frozen, &range) {
                chart["spec"]["version"] = version.into();
            }
        }
    }
    if !patches.is_empty() {
        let own = HelmChart::view(&chart).spec().options().patches().as_slice();
        chart["spec"]["patches"] = [own, &patches].concat().into();
    }
    strip(&mut chart);
    releases::strip_values(&mut chart);
    strip_chart(&mut chart);
    let values = if values.is_null() {
        String::new()
    } else {
        values.to_string()
    };
    Ok((values, chart))
}

/// Applies a policy if it is an Override, which has no `spec.overrides`.
pub(crate) fn apply_scoped(
    document: &mut Value,
    policy: &Value,
    overrides: &Overrides<'_>,
) -> Result<(), OverrideError> {
    if !is_override(policy) {
        return Ok(());
    }
    let failed = |problem| {
        error(
            policy,
            fleet_api::apps::OverrideConfig::view(&Value::Null),
            problem,
        )
    };
    values_files::apply(document, policy, overrides.clusters).map_err(failed)?;
    scoped::apply(document, policy, overrides.clusters).map_err(|it| failed(Problem::Patch(it)))
}

/// Returns a message for each field of a HelmChart override that has no effect.
fn ignored_fields(changes: &Value, chart: &Value) -> Vec<String> {
    const OVERRIDABLE: &str = "repo chartPullSecret plainHTTP version createNamespace timeoutSeconds wait waitForJob replace atomic \
                        upgradeAtomic skipCRDs replaceCRDs disableHooks force prefixedTags integerValues patches test \
                        installRemediation upgradeRemediation";
    let mut ignored = Vec::new();
    for field in changes.as_object().into_iter().flat_map(|it| it.keys()) {
        if !["apiVersion", "kind", "metadata", "spec"].contains(&field.as_str()) {
            ignored.push(format!(
                "a HelmChart has no field {field:?}; did you mean to put it under spec?"
            ));
        }
    }
    for (field, value) in changes["spec"].as_object().into_iter().flatten() {
        if field == "chart" || field == "targetNamespace" {
            let differs = *value != chart["spec"][field];
            ignored.extend(differs.then(|| format!("spec.{field} cannot be overridden")));
        } else if !OVERRIDABLE.split(' ').any(|it| it == field) {
            ignored.push(format!("a HelmChart has no field \"spec.{field}\""));
        }
    }
    ignored
}

/// Removes the fields that are meaningful only on the hub.
pub(crate) fn strip(document: &mut Value) {
    if let Some(metadata) = document.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
        metadata.remove("uid");
        // The change set is irrelevant to members, so changing it must not update them.
        if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut)
            && annotations.remove(CHANGE_SET).is_some()
            && annotations.is_empty()
        {
            metadata.remove("annotations");
        }
    }
    if let Some(object) = document.as_object_mut() {
        object.remove("status");
    }
}

/// Removes the HelmChart metadata that changes when the chart is used, which would otherwise trigger updates.
pub(crate) fn strip_chart(chart: &mut Value) {
    resolver::strip(chart);
    let Some(metadata) = chart.get_mut("metadata").and_then(Value::as_object_mut) else {
        return;
    };
    for field in [
        "resourceVersion",
        "generation",
        "creationTimestamp",
        "deletionTimestamp",
        "finalizers",
    ] {
        metadata.remove(field);
    }
    if let Some(labels) = metadata.get_mut("labels").and_then(Value::as_object_mut) {
        labels.retain(|key, value| !crate::labels::is_reference_label(key, value));
        if labels.is_empty() {
            metadata.remove("labels");
        }
    }
}

/// Returns the policies for a feed, in the order in which they are applied.
///
/// # Errors
/// A Globalization's `clusterAffinity` is invalid.
pub fn policies<'a>(overrides: &Overrides<'a>, feed: &Feed) -> Result<Vec<&'a Arc<Value>>, OverrideError> {
    let mut chosen = Vec::new();
    for policy in sorted(overrides.globalizations, feed) {
        if matches_cluster(policy, overrides.clusters)? {
            chosen.push(policy);
        }
    }
    chosen.extend(sorted(overrides.localizations, feed));
    Ok(chosen)
}

pub(crate) fn sorted<'a>(policies: &'a [Arc<Value>], feed: &Feed) -> Vec<&'a Arc<Value>> {
    let targets_feed = |policy: &&Arc<Value>| {
        !meta::is_deleting(policy)
            && !division::is_generated(policy)
            && Globalization::view(policy).target().is_same(feed)
    };
    let mut policies: Vec<_> = policies.iter().filter(targets_feed).collect();
    policies.sort_by_key(|policy| {
        let priority = Globalization::view(policy)
            .spec()
            .priority()
            .unwrap_or(DEFAULT_PRIORITY);
        (
            is_override(policy),
            priority,
            meta::creation_timestamp(policy),
            meta::namespace(policy),
            meta::name(policy),
        )
    });
    policies
}

/// Returns whether a Globalization selects the cluster. One without `clusterAffinity` selects all.
pub(crate) fn matches_cluster(policy: &Value, clusters: &[Arc<Value>]) -> Result<bool, OverrideError> {
    let affinity = Globalization::view(policy).spec().cluster_affinity();
    if affinity.is_null() {
        return Ok(true);
    }
    let selector = LabelSelector::from_value(affinity).map_err(|problem| {
        error(
            policy,
            fleet_api::apps::OverrideConfig::view(&Value::Null),
            Problem::Affinity(problem.to_string()),
        )
    })?;
    Ok(clusters
        .iter()
        .any(|cluster| selector.matches(|key| clusters::label(cluster, key))))
}

fn items(policy: &Value) -> impl Iterator<Item = OverrideConfigView<'_>> {
    Globalization::view(policy).spec().overrides().iter()
}

/// Returns a policy's kind and name for messages.
pub(crate) fn display_name(policy: &Value) -> String {
    let (kind, namespace, name) = (meta::kind(policy), meta::namespace(policy), meta::name(policy));
    let slash = if namespace.is_empty() { "" } else { "/" };
    format!("{kind} {namespace}{slash}{name}")
}

fn error(policy: &Value, item: OverrideConfigView<'_>, problem: Problem) -> OverrideError {
    OverrideError {
        policy: display_name(policy),
        name: item
            .is_present()
            .then(|| item.name().unwrap_or_default().to_owned()),
        problem,
    }
}

/// Parses an override's value, or returns `None` if it is blank.
fn parse_value(policy: &Value, item: OverrideConfigView<'_>) -> Result<Option<Value>, OverrideError> {
    let text = item.value();
    if text.trim().is_empty() {
        return Ok(None);
    }
    // As in a values file, later documents are merged over earlier ones.
    if item.r#type() == OverrideType::Helm
        && let Ok([first, rest @ ..]) = codec::yaml::parse(text).as_deref()
    {
        let mut merged = first.clone();
        for document in rest {
            merge_tables(&mut merged, document);
        }
        return Ok(Some(merged));
    }
    match codec::yaml::parse_one(text) {
        Ok(value) => Ok(Some(value)),
        Err(problem) => Err(error(policy, item, Problem::Value(problem.to_string()))),
    }
}

/// Applies one override to a document, which is null while there is none yet. Returns why it was dropped, if it was.
pub(crate) fn apply_override(
    document: &mut Value,
    item: OverrideConfigView<'_>,
    value: &Value,
) -> Result<Option<String>, Problem> {
    let mut dropped = None;
    let kind = item.r#type();
    match kind
        .known()
        .ok_or_else(|| Problem::Type(kind.as_str().to_owned()))?
    {
        OverrideType::Helm => merge_tables(document, value),
        OverrideType::MergePatch if document.is_null() => *document = value.clone(),
        OverrideType::MergePatch => patch::merge_patch(document, value),
        OverrideType::JsonPatch | OverrideType::FieldJsonPatch | OverrideType::FieldMergePatch
            if document.is_null() => {}
        OverrideType::JsonPatch => dropped = json_patch(document, value)?,
        OverrideType::FieldJsonPatch => field::patch_embedded(document, item, |inner| {
            dropped = json_patch(inner, value)?;
            Ok(())
        })?,
        OverrideType::FieldMergePatch => field::patch_embedded(document, item, |inner| {
            patch::merge_patch(inner, value);
            Ok(())
        })?,
    }
    Ok(dropped)
}

/// Applies a JSON patch atomically. If any operation's path is missing, the patch is dropped without an error. Returns
/// why it was dropped, unless it would have had no effect. A path that defaulting would create is not missing.
fn json_patch(document: &mut Value, operations: &Value) -> Result<Option<String>, Problem> {
    let count = operations.as_array().map_or(0, Vec::len);
    if count > OPERATIONS_LIMIT {
        return Err(Problem::TooMany(count));
    }
    check_operations(operations)?;
    match builtin_kinds::json_patch_with_defaults(document, operations, || defaults::defaulted(document)) {
        Ok(changed) => {
            *document = changed;
            Ok(None)
        }
        Err(problem) if is_missing(&problem) => {
            Ok((!removes_only_absent(document, operations)).then(|| problem.to_string()))
        }
        Err(problem) => Err(Problem::Patch(problem.to_string())),
    }
}

/// Returns whether a JSON patch only removes paths that are already absent.
fn removes_only_absent(document: &Value, operations: &Value) -> bool {
    operations.as_array().into_iter().flatten().all(|operation| {
        let path = operation["path"].as_str().unwrap_or_default();
        operation["op"] == "remove" && document.pointer(path).is_none()
    })
}

/// Checks for errors that do not depend on the document, so that they are not mistaken for a missing path.
fn check_operations(operations: &Value) -> Result<(), Problem> {
    const KNOWN: [&str; 6] = ["add", "remove", "replace", "move", "copy", "test"];
    let Some(operations) = operations.as_array() else {
        return Err(Problem::Patch(
            "a JSON patch must be a list of operations".to_owned(),
        ));
    };
    for (index, operation) in operations.iter().enumerate() {
        let kind = operation["op"].as_str().unwrap_or_default();
        if !KNOWN.contains(&kind) {
            return Err(Problem::Patch(format!(
                "operation {index}: unsupported op \"{kind}\""
            )));
        }
        if !operation["path"].is_string() {
            return Err(Problem::Patch(format!("operation {index}: path is missing")));
        }
    }
    Ok(())
}

fn is_missing(problem: &PatchError) -> bool {
    matches!(problem, PatchError::DoesNotApply(_))
}

/// Merges values as Helm does: maps are merged, null deletes a key, and anything else replaces.
fn merge_tables(document: &mut Value, value: &Value) {
    if document.is_null() {
        *document = value.clone();
        return;
    }
    let (Value::Object(old), Value::Object(new)) = (&mut *document, value) else {
        *document = value.clone();
        return;
    };
    for (key, value) in new {
        match (old.get_mut(key), value) {
            (_, Value::Null) => {
                old.remove(key);
            }
            (Some(inner @ Value::Object(_)), Value::Object(_)) => merge_tables(inner, value),
            (_, value) => {
                old.insert(key.clone(), value.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests;
