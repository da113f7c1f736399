//! The kind Override, which is scoped to one Subscription.
//!
//! [`resolve`] gives each one the `feed` and `clusterAffinity` of a Globalization. From there on it travels in the list
//! of Globalizations, so it is ordered, selected and stored in a Rollout's versions by the same code.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_api::apps::{ChartPatch, PatchTarget};
use fleet_api::clusters;
use fleet_api::clusters::ManagedCluster;
use fleet_api::helm_values::layers::{Layer, Layered};
use fleet_api::overrides::{OVERRIDES, Override, OverrideSpecView, belongs_to, is_override};
use fleet_api::resolver;
use gotemplate::Template;
use machinery::json::text;
use machinery::resource::split_api_version;
use machinery::selector::LabelSelector;
use machinery::{builtin, meta, patch};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::values_files;
use super::values_from::{self, Lookup, Source};
use crate::feed::Feed;
use crate::overrides::defaults;

/// Returns a Subscription's Overrides in the form that rendering takes. An invalid one becomes an error on the first
/// feed, because delivering a chart without its values is worse than keeping the last content.
pub fn resolve(
    subscription: &Value,
    all: &[Arc<Value>],
    lookup: &dyn Fn(&Source<'_>) -> Lookup,
) -> Vec<Arc<Value>> {
    let own = all
        .iter()
        .filter(|it| belongs_to(it, subscription) && !meta::is_deleting(it));
    let resolve_one = |object: &Arc<Value>| {
        let (spec, feeds) = (Override::view(object).spec(), Feed::all_from_spec(subscription));
        let contents = contents(object, &feeds, lookup).unwrap_or_else(|problem| {
            // With directories, no single feed is in every cluster.
            let count = if resolver::varies_by_cluster(&feeds) {
                feeds.len()
            } else {
                1
            };
            let failed = |feed: &Feed| json!({"feed": feed.to_value(), "problem": problem});
            feeds.iter().take(count).map(failed).collect()
        });
        let complete = |mut resolved: Value| {
            resolved["priority"] = json!(spec.priority());
            if LabelSelector::from_value(spec.cluster_selector()).is_ok() {
                resolved["clusterAffinity"] = spec.cluster_selector().clone();
            }
            let (api_version, metadata) = (OVERRIDES.api_version(), json!({"name": meta::name(object)}));
            Arc::new(
                json!({"apiVersion": api_version, "kind": OVERRIDES.kind, "metadata": metadata, "spec": resolved}),
            )
        };
        Vec::from_iter(contents.into_iter().map(complete))
    };
    own.flat_map(resolve_one).collect()
}

/// Returns the resolved spec for each of an Override's targets.
fn contents(
    object: &Value,
    feeds: &[Feed],
    lookup: &dyn Fn(&Source<'_>) -> Lookup,
) -> Result<Vec<Value>, String> {
    let (spec, targets, sources) = (
        Override::view(object).spec(),
        targets(object, feeds)?,
        values_from::all(object)?,
    );
    let mut content =
        json!({"patch": spec.patch(), "values": spec.values(), "template": spec.template() == Some(true)});
    if !sources.is_empty() {
        let resolve = |(index, it): (usize, &Source<'_>)| {
            let field = || format!("Override {}: spec.valuesFrom[{index}]", meta::name(object));
            if it.is_in_cluster {
                Ok(it.as_layer(field()))
            } else {
                it.resolve(lookup(it))
            }
        };
        content["valuesFrom"] = sources
            .iter()
            .enumerate()
            .map(resolve)
            .collect::<Result<_, _>>()?;
    }
    if !spec.values_files().is_empty() {
        content["valuesFiles"] = spec.values_files().json().clone();
        content["valuesFileContents"] = spec.values_file_contents().json().clone();
    }
    if let Some(version) = spec.version() {
        let value = json!({"spec": {"version": version}}).to_string();
        content["overrides"] =
            json!([{"name": "version", "type": "Helm", "overrideChart": true, "value": value}]);
    }
    let for_target = |feed: &Feed| {
        let mut content = content.clone();
        content["feed"] = feed.to_value();
        if feed.is_chart() && !spec.patch().is_null() {
            content["target"] = spec.target().json().clone();
        }
        content
    };
    Ok(targets.into_iter().map(for_target).collect())
}

/// Checks the parts of an Override that depend on no other object.
///
/// # Errors
/// A message that starts with the invalid field.
pub fn validate(object: &Value) -> Result<(), String> {
    let spec = Override::view(object).spec();
    LabelSelector::from_value(spec.cluster_selector())
        .map_err(|problem| format!("spec.clusterSelector: {problem}"))?;
    let chart_fields = [
        ("valuesFrom", !values_from::all(object)?.is_empty()),
        ("valuesFiles", !values_files::paths(spec)?.is_empty()),
        ("version", spec.version().is_some()),
    ];
    if let Some((field, _)) = chart_fields.iter().find(|it| it.1 && !spec.patch().is_null()) {
        return Err(format!("spec.{field}: cannot be combined with spec.patch"));
    }
    if spec.chart().is_some() && (spec.patch().is_null() || !spec.target().is_present()) {
        return Err(
            "spec.chart: needs spec.patch, and spec.target with one of the chart's objects".to_owned(),
        );
    }
    match (spec.patch(), spec.values()) {
        (Value::Null, Value::Null) if chart_fields.iter().any(|it| it.1) => {}
        (Value::Null, Value::Object(_)) => {}
        (patch @ Value::Object(_), Value::Null) => validate_patch(patch, spec.target().kind())?,
        (Value::Array(operations), Value::Null) => {
            for (index, operation) in operations.iter().enumerate() {
                validate_operation(operation).map_err(|problem| format!("spec.patch[{index}]: {problem}"))?;
            }
        }
        (Value::String(_), _) => {
            return Err(
                "spec.patch: must be an object or a list, not a string; remove the `|` after it".to_owned(),
            );
        }
        _ => return Err("spec: needs either patch (an object or a list) or values (an object)".to_owned()),
    }
    expand(spec, &|_| Ok(Value::Null)).map(drop)
}

fn validate_patch(patch: &Value, kind: &str) -> Result<(), String> {
    if patch["$patch"] == "delete" {
        return Err("spec.patch: `$patch: delete` cannot remove the whole object; to leave it out of some clusters, give \
                    them a directory or a Subscription of their own"
            .to_owned());
    }
    let maps = ["data", "stringData", "binaryData"].into_iter();
    for map in maps.filter(|_| ["Secret", "ConfigMap"].contains(&kind)) {
        if let Some((key, _)) =
            machinery::json::entries(&patch[map]).find(|it| !it.1.is_string() && !it.1.is_null())
        {
            return Err(format!("spec.patch.{map}.{key}: must be a string; quote it"));
        }
    }
    Ok(())
}

fn validate_operation(operation: &Value) -> Result<(), String> {
    let pointers: &[&str] = match text(&operation["op"]) {
        "add" | "replace" if operation.get("value").is_none() => return Err("value is missing".to_owned()),
        "add" | "replace" | "test" | "remove" => &["path"],
        "move" | "copy" => &["path", "from"],
        other => return Err(format!("unsupported op {other:?}")),
    };
    pointers
        .iter()
        .try_for_each(|field| match operation[field].as_str() {
            Some(it) if it.is_empty() || it.starts_with('/') || it.starts_with("{{") => Ok(()),
            Some(it) => Err(format!("{field} {it:?} must start with /")),
            None => Err(format!("{field} is missing")),
        })
}

/// Validates an Override, and returns which of its Subscription's feeds it changes.
///
/// # Errors
/// A message that starts with the invalid field.
pub fn check<'a>(object: &Value, feeds: &'a [Feed]) -> Result<&'a Feed, String> {
    Ok(targets(object, feeds)?[0])
}

/// Returns the name of a ConfigMap or Secret without the hash that kustomize has appended.
fn generator_name(feed: &Feed) -> Option<&str> {
    let (name, hash) = feed.name.rsplit_once('-')?;
    let is_hash = hash.len() == 10 && hash.chars().all(|it| "2456789bcdfghkmt".contains(it));
    (is_hash && ["ConfigMap", "Secret"].contains(&&*feed.kind)).then_some(name)
}

/// Like [`check`]. There are several if each directory generates the object with its own hash.
fn targets<'a>(object: &Value, feeds: &'a [Feed]) -> Result<Vec<&'a Feed>, String> {
    validate(object)?;
    let spec = Override::view(object).spec();
    if let Some(name) = spec.chart() {
        let chart = feeds.iter().find(|it| it.is_chart() && it.name == name);
        let missing = || {
            format!(
                "spec.chart: Subscription {:?} has no HelmChart {name:?}",
                spec.subscription()
            )
        };
        // With `chartMode: objects`, the chart's objects are feeds.
        if chart.is_some() || feeds.iter().any(Feed::is_chart) {
            return Ok(vec![chart.ok_or_else(missing)?]);
        }
    }
    let (target, has_values) = (spec.target().json(), spec.patch().is_null());
    let matches = |feed: &Feed, name: &str| {
        let fields = [
            ("group", split_api_version(&feed.api_version).0),
            ("kind", &feed.kind),
            ("namespace", &feed.namespace),
            ("name", name),
        ];
        if target.is_null() {
            return has_values && feed.is_chart();
        }
        fields
            .iter()
            .all(|(field, value)| target[field].is_null() || target[field] == *value)
    };
    let mut found = Vec::from_iter(feeds.iter().filter(|it| matches(it, &it.name)));
    if found.is_empty() {
        found.extend(
            feeds
                .iter()
                .filter(|it| generator_name(it).is_some_and(|name| matches(it, name))),
        );
        if !has_values && !found.is_empty() && found.iter().all(|it| it.namespace == found[0].namespace) {
            return Ok(found);
        }
    }
    let named = Feed::from_value(target);
    match found
        .first()
        .filter(|first| found.iter().all(|it| it.is_same(first)))
    {
        Some(feed) if feed.is_chart() == has_values => Ok(vec![feed]),
        Some(feed) if has_values => Err(format!("spec.values: {feed} is not a HelmChart; use spec.patch")),
        Some(feed) => Err(format!(
            "spec.patch: {feed} takes only spec.values; to patch one of its objects, name that as the target and set spec.chart"
        )),
        None if has_values && found.is_empty() && !feeds.iter().any(Feed::is_chart) => Err(format!(
            "spec.values: Subscription {:?} has no HelmChart; with chartMode: objects, the Override must be in the Source's directory",
            spec.subscription()
        )),
        None if target.is_null() => Err(
            "spec.target: is required, except for the values of a Subscription's only HelmChart".to_owned(),
        ),
        None if found.is_empty() => Err(format!(
            "spec.target: {named} is not a feed of Subscription {:?}",
            spec.subscription()
        )),
        None => Err(format!(
            "spec.target: {named} matches {} feeds; add its namespace or group",
            found.len()
        )),
    }
}

/// Returns why an Override could not be resolved. [`resolve`] adds this field, which is not in the CRD.
pub(crate) fn problem(resolved: &Value) -> Option<&str> {
    resolved["spec"]["problem"].as_str()
}

/// Applies a resolved Override to an object, or to a chart's values.
pub(super) fn apply(document: &mut Value, resolved: &Value, clusters: &[Arc<Value>]) -> Result<(), String> {
    let spec = Override::view(resolved).spec();
    if let Some(problem) = problem(resolved) {
        return Err(problem.to_owned());
    }
    let data = clusters.first().map_or(json!({}), |it| template_data(it));
    let content = expand(spec, &|template| template.evaluate_strictly(&data))?;
    if spec.patch().is_null() {
        for source in spec
            .values_from()
            .as_slice()
            .iter()
            .chain([&json!({"values": content})])
        {
            if let Ok(layer) = Layer::deserialize(&source["layer"]) {
                let mut all = Layered::split(document)?;
                all.push(layer);
                *document = all.join();
            } else if source["values"].is_object() {
                merge_values(document, source["values"].clone());
            }
        }
        return Ok(());
    }
    if spec.target().is_present() {
        return Ok(());
    }
    let patched = if content.is_array() {
        builtin_kinds::json_patch_with_defaults(document, &content, || defaults::defaulted(document))
    } else if let Some(schema) = builtin::schema(&meta::gvk(document)) {
        patch::strategic_merge(document, &content, schema)
    } else {
        let mut merged = document.clone();
        patch::merge_patch(&mut merged, &content);
        Ok(merged)
    };
    let patched = patched.map_err(|problem| format!("spec.patch: {problem}"))?;
    let [before, after] = [&*document, &patched].map(Feed::from_object);
    if !before.is_same(&after) {
        return Err(format!("spec.patch: may not turn {before} into {after}"));
    }
    *document = patched;
    Ok(())
}

/// Returns the element of a HelmChart's `patches` for a resolved Override that patches one of its objects.
pub(super) fn chart_patch(resolved: &Value, clusters: &[Arc<Value>]) -> Option<ChartPatch> {
    let spec = Override::view(resolved).spec();
    let target = Some(spec.target()).filter(|it| is_override(resolved) && it.is_present())?;
    let data = clusters.first().map_or(json!({}), |it| template_data(it));
    let [group, kind, namespace, name] = [
        target.group(),
        Some(target.kind()),
        target.namespace(),
        Some(target.name()),
    ]
    .map(|it| it.map(regex::escape));
    Some(ChartPatch {
        name: Some(format!("Override {}: spec.patch", meta::name(resolved))),
        target: Some(PatchTarget {
            group,
            kind,
            namespace,
            name,
            ..PatchTarget::default()
        }),
        patch: Some(
            expand(spec, &|template| template.evaluate_strictly(&data))
                .ok()?
                .to_string(),
        ),
        ..ChartPatch::default()
    })
}

/// Returns an Override's patch for a cluster if it has templates, and so differs among clusters.
pub(super) fn expanded(resolved: &Value, clusters: &[Arc<Value>]) -> Option<Result<Value, String>> {
    let spec = Override::view(resolved).spec();
    (spec.template() == Some(true)).then(|| {
        let data = clusters.first().map_or(json!({}), |it| template_data(it));
        expand(spec, &|template| template.evaluate_strictly(&data))
    })
}

/// Merges as Helm merges several values files. A null stays, so that it also removes the chart's default.
pub fn merge_values(merged: &mut Value, values: Value) {
    match (merged, values) {
        (Value::Object(merged), Value::Object(values)) => {
            for (key, value) in values {
                merge_values(merged.entry(key).or_insert(Value::Null), value);
            }
        }
        (merged, values) => *merged = values,
    }
}

pub(crate) fn template_data(cluster: &Value) -> Value {
    let written = meta::labels(cluster)
        .into_iter()
        .flatten()
        .map(|(key, value)| (key.as_str(), text(value)));
    let mut labels = BTreeMap::from_iter(written);
    for (key, value) in clusters::identity_labels(cluster) {
        labels.insert(key, value);
    }
    let mut data = json!({"name": meta::name(cluster), "id": ManagedCluster::view(cluster).spec().cluster_id(), "labels": labels});
    if let Some(version) = ManagedCluster::view(cluster)
        .status()
        .k8s_version()
        .filter(|it| !it.is_empty())
    {
        data["kubernetesVersion"] = json!(version);
    }
    json!({"cluster": data})
}

type Evaluate<'a> = &'a dyn Fn(&Template) -> Result<Value, gotemplate::Error>;

/// Returns the patch or the values, with each template replaced by its result.
fn expand(spec: OverrideSpecView<'_>, evaluate: Evaluate<'_>) -> Result<Value, String> {
    let (field, mut content) = if spec.patch().is_null() {
        ("values", spec.values().clone())
    } else {
        ("patch", spec.patch().clone())
    };
    if spec.template() == Some(true) {
        expand_strings(&mut content, evaluate).map_err(|problem| format!("spec.{field}{problem}"))?;
    }
    Ok(content)
}

/// An error starts with the path below `value`.
fn expand_strings(value: &mut Value, evaluate: Evaluate<'_>) -> Result<(), String> {
    match value {
        Value::String(source) if source.contains("{{") => {
            *value = Template::parse(source)
                .and_then(|it| evaluate(&it))
                .map_err(|error| format!(": {error}"))?;
        }
        Value::Array(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                expand_strings(item, evaluate).map_err(|problem| format!("[{index}]{problem}"))?;
            }
        }
        Value::Object(fields) => {
            for (key, field) in fields {
                if key.contains("{{") {
                    return Err(format!(": the key {key:?} cannot be a template"));
                }
                expand_strings(field, evaluate).map_err(|problem| format!(".{key}{problem}"))?;
            }
        }
        Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overrides::{self, Applied, Overrides};
    use crate::revision::version::Version;

    fn yaml(text: &str) -> Value {
        codec::yaml::parse_one(text).unwrap()
    }

    fn subscription() -> Value {
        yaml(
            "{metadata: {namespace: shop, name: web}, spec: {feeds: [{apiVersion: v1, kind: Pod, namespace: shop, name: p}, \
             {apiVersion: apps.clusternet.io/v1alpha1, kind: HelmChart, namespace: shop, name: c}]}}",
        )
    }

    fn resolved(specs: &[&str]) -> Vec<Arc<Value>> {
        let object = |(index, spec)| {
            let head = "apiVersion: apps.tombolo.io/v1alpha1\nkind: Override";
            Arc::new(yaml(&format!(
                "{head}\nmetadata: {{namespace: shop, name: o{index}}}\nspec: {{subscription: web, {spec}}}"
            )))
        };
        resolve(
            &subscription(),
            &Vec::from_iter(specs.iter().enumerate().map(object)),
            &|_| Lookup::Missing,
        )
    }

    /// Returns the Pod's spec and the chart's values, or the error.
    fn render(globalizations: &[Arc<Value>], localizations: &[Arc<Value>]) -> String {
        let cluster =
            yaml("{metadata: {name: one, labels: {size: '3', a.io/zone: z}}, status: {k8sVersion: v1.34.0}}");
        let all = Overrides {
            globalizations,
            localizations,
            clusters: &[Arc::new(cluster)],
            division: None,
        };
        let pod = yaml(
            "template: {apiVersion: v1, kind: Pod, metadata: {namespace: shop, name: p}, spec: {containers: [{name: a}, {name: b}]}}",
        );
        let (feeds, applied) = (Feed::all_from_spec(&subscription()), &mut Applied::default());
        let rendered = overrides::manifest(&all, &feeds[0], &pod, applied).and_then(|pod| {
            Ok(format!(
                "{} {}",
                pod["spec"],
                overrides::chart(&all, &feeds[1], &json!({"spec": {}}), applied)?.0
            ))
        });
        rendered.unwrap_or_else(|error| error.to_string())
    }

    #[test]
    fn a_patch_applies_or_is_an_error() {
        for (patch, expected) in [
            (
                "{spec: {containers: [{name: b, image: i}]}}",
                r#"[{"name":"a"},{"image":"i","name":"b"}]"#,
            ),
            (
                "{spec: {containers: [{name: b, $patch: delete}]}}",
                r#"[{"name":"a"}]"#,
            ),
            ("[{op: remove, path: /spec/containers/0}]", r#"[{"name":"b"}]"#),
            ("{spec: {hostname: '{{ literal }}'}}", "{{ literal }}"),
            (
                "[{op: replace, path: /spec/typo/x, value: 1}]",
                "Override o0: spec.patch: ",
            ),
            ("[{op: delete, path: /spec}]", "unsupported op \"delete\""),
            ("{metadata: {name: q}}", "may not turn Pod shop/p into Pod shop/q"),
            ("{metadata: {namespace: kube-system}}", "may not turn"),
            ("[{op: replace, path: /kind, value: Secret}]", "may not turn"),
            ("'spec: {}'", "not a string"),
        ] {
            let rendered = render(
                &resolved(&[&format!("target: {{kind: Pod, name: p}}, patch: {patch}")]),
                &[],
            );
            assert!(rendered.contains(expected), "{patch}: {rendered}");
        }
    }

    #[test]
    fn templates_are_strict_and_stable_and_add_no_structure() {
        for (template, expected) in [
            (
                r#"{{ .cluster.name }}.{{ index .cluster.labels "a.io/zone" }}"#,
                r#""v":"one.z""#,
            ),
            ("{{ .cluster.labels.size }}", r#""v":"3""#),
            ("{{ .cluster.labels.size | int }}", r#""v":3"#),
            ("x{{ .cluster.labels.size | int }}", r#""v":"x3""#),
            (
                r#"{{ semverCompare ">=1.30" .cluster.kubernetesVersion }}"#,
                r#""v":true"#,
            ),
            (r#"{{ dict "a" 1 | toJson }}"#, r#""v":"{\"a\":1}""#),
            (
                r#"{{ get .cluster.labels "region" | default "eu" }}"#,
                r#""v":"eu""#,
            ),
            (
                "{{ .cluster.labels.region }}",
                r#"spec.values.v: line 1, column 4: the key "region" is missing"#,
            ),
            (
                r#"{{ index .cluster "labels" "a.io/region" }}"#,
                r#"the key "a.io/region" is missing"#,
            ),
            ("{{ .cluster.name | int }}", "is not an integer"),
            ("{{ now }}", "time or randomness"),
            (r#"{{ date "2006" "" }}"#, "time or randomness"),
            ("{{ randAlpha 5 }}", "time or randomness"),
            ("{{ uuidv4 }}", "time or randomness"),
            ("{{ .cluster.name", "spec.values.v: line 1, column"),
        ] {
            let rendered = render(
                &resolved(&[&format!("template: true, values: {{v: '{template}'}}")]),
                &[],
            );
            assert!(rendered.contains(expected), "{template}: {rendered}");
        }
    }

    #[test]
    fn an_override_without_its_feed_is_an_error_in_the_clusters_that_it_selects() {
        for (spec, expected) in [
            (
                "target: {kind: HelmChart, name: typo}, values: {}",
                "HelmChart typo is not a feed",
            ),
            ("target: {kind: Pod, name: p}, values: {}", "is not a HelmChart"),
            ("patch: {}", "spec.target: is required"),
            ("patch: {}, values: {}", "needs either"),
            (
                "values: {}, clusterSelector: {matchExpressions: [{key: a, operator: in}]}",
                "spec.clusterSelector",
            ),
            (
                "patch: {}, clusterSelector: {matchLabels: {size: '4'}}",
                "containers",
            ),
        ] {
            let rendered = render(&resolved(&[spec]), &[]);
            assert!(rendered.contains(expected), "{spec}: {rendered}");
        }
    }

    #[test]
    fn overrides_apply_between_globalizations_and_localizations_also_from_a_stored_version() {
        let subscription = subscription();
        let policy = |kind: &str, priority: u32, values: &str| {
            let overrides = json!([{"type": "Helm", "value": values}]);
            let spec = json!({"feed": subscription["spec"]["feeds"][1], "priority": priority, "overrides": overrides});
            Arc::new(json!({"kind": kind, "spec": spec}))
        };
        let mut global = resolved(&[
            "priority: 600, values: {d: 4, e: 4}",
            "values: {b: 2, c: 2}",
            "values: {c: 3, d: 3, f: null}",
        ]);
        global.push(policy("Globalization", 999, "{a: 1, b: 1, f: 1}"));
        let template = |_: &Feed| Some(Arc::new(json!({"spec": {"version": "1.0.0"}})));
        let version = Version::current(&subscription, &template, &global).unwrap();
        let secrets = version.secrets("reserved", &subscription, &|_| false).unwrap();
        let secret = |name: &str| {
            secrets
                .iter()
                .find(|it| meta::name(it) == name)
                .cloned()
                .map(Arc::new)
        };
        let stored = Version::load(version.name(), &subscription, &secret).unwrap();
        for global in [&global, stored.globalizations()] {
            let rendered = render(global, &[policy("Localization", 1, "e: 5")]);
            assert!(
                rendered.ends_with(r#"{"a":1,"b":2,"c":3,"d":4,"e":5,"f":null}"#),
                "{rendered}"
            );
        }
    }
}
