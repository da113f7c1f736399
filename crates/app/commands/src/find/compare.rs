//! `--compare`: how one object differs between clusters.

use std::collections::BTreeSet;
use std::io::Write;

use kubeio::query_string;
use machinery::json::list;
use machinery::meta;
use serde_json::{Value, json};

use super::print::Printer;
use super::{
    API, CLUSTER_ANNOTATION, FindOptions, Output, PAGE_SIZE, Search, cluster_of, continue_token, take_items,
    unsupported,
};
use fleet_client::sanitize;
use crate::plan::fields::{Change, Field, diff};
use crate::{Error, Format};

/// Annotations that search and apply tools add to an object.
const IGNORED_ANNOTATIONS: [&str; 4] = [
    CLUSTER_ANNOTATION,
    "search.tombolo.io/resource-version",
    api::annotations::KUBECTL_LAST_APPLIED,
    api::annotations::ADDED_METADATA,
];
/// Defaults that newer API servers write and older ones do not: the kind, the parent's JSON pointer, the field and its value.
const NEWER_DEFAULTS: [(&str, &str, &str, &str); 11] = [
    ("Service", "/spec", "ipFamilies", r#"["IPv4"]"#),
    ("Service", "/spec", "ipFamilyPolicy", r#""SingleStack""#),
    ("Service", "/spec", "internalTrafficPolicy", r#""Cluster""#),
    ("Service", "/spec", "allocateLoadBalancerNodePorts", "true"),
    ("Job", "/spec", "completionMode", r#""NonIndexed""#),
    ("Job", "/spec", "suspend", "false"),
    ("Job", "/spec", "manualSelector", "false"),
    ("Job", "/spec", "podReplacementPolicy", r#""TerminatingOrFailed""#),
    ("DaemonSet", "/spec/updateStrategy/rollingUpdate", "maxSurge", "0"),
    (
        "StatefulSet",
        "/spec",
        "persistentVolumeClaimRetentionPolicy",
        r#"{"whenDeleted":"Retain","whenScaled":"Retain"}"#,
    ),
    ("Pod", "/spec", "preemptionPolicy", r#""PreemptLowerPriority""#),
];
/// The number of matching objects that the error for an ambiguous query names.
const EXAMPLES: usize = 5;

/// The object in all clusters.
struct Comparison {
    /// The most common first.
    variants: Vec<Variant>,
    /// The clusters that were searched and lack it.
    missing: Vec<String>,
    /// The clusters whose copy may be out of date, pruned or not stored.
    incomplete: Vec<String>,
}

struct Variant {
    clusters: Vec<String>,
    object: Value,
}

pub(super) async fn compare(
    search: &mut Search<'_>,
    options: &FindOptions,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    if matches!(
        options.output,
        Output::Csv | Output::Format(Format::Name | Format::Columns(_))
    ) {
        return Err(Error::Usage(
            "--compare takes -o table, wide, json, yaml or jsonpath=TEMPLATE".into(),
        ));
    }
    let (found, page) = identify(search).await?;
    // The other terms only pick the object. A copy that does not match them differs, and is not missing.
    let scope = [clusters(&page, "complete"), clusters(&page, "incomplete")]
        .concat()
        .join(",");
    let (resource, token) = (resource(&found), &mut String::new());
    let mut parameters = vec![
        ("resources", &*resource),
        ("names", meta::name(&found)),
        ("namespaces", meta::namespace(&found)),
        ("compare", "true"),
        ("limit", PAGE_SIZE),
    ];
    parameters.extend(search.query.contains("cluster:").then_some(("clusters", &*scope)));
    search.coverage = None;
    let (mut objects, mut incomplete) = (Vec::new(), BTreeSet::new());
    let complete = loop {
        let parameters = query_string(&[&parameters[..], &[("continue", token)]].concat());
        let mut page = search
            .get_path(&format!("{API}/collectionresources/any{parameters}"))
            .await?;
        objects.extend(take_items(&mut page));
        incomplete.extend(clusters(&page, "incomplete"));
        *token = continue_token(&page);
        if token.is_empty() {
            break clusters(&page, "complete");
        }
    };
    if objects.iter().any(lacks_secret_values) {
        search.hub.warn("the values of this Secret are not synchronized from every cluster, so only its keys are compared");
        for data in objects
            .iter_mut()
            .filter_map(|it| it.get_mut("data")?.as_object_mut())
        {
            data.values_mut().for_each(|value| *value = json!(""));
        }
    }
    let comparison = Comparison::new(objects, complete, incomplete);
    let mut printer = Printer::new(options);
    if !printer.is_table() {
        return printer.value(out, comparison.to_value(&found));
    }
    for line in comparison.lines(&title(&found), printer.is_wide()) {
        writeln!(out, "{}", sanitize(&line))?;
    }
    Ok(())
}

/// Returns the metadata of the only object that the query matches, in its newest version and with its `resource`, and
/// the last page of results.
async fn identify(search: &mut Search<'_>) -> Result<(Value, Value), Error> {
    let (mut found, mut titles, mut token) = (Vec::new(), BTreeSet::new(), String::new());
    let page = loop {
        let parameters = [
            ("compare", "true"),
            ("onlyMetadata", "true"),
            ("limit", PAGE_SIZE),
            ("continue", &token),
        ];
        let mut page = search.get(&parameters).await?;
        if !page["clusters"].is_object() {
            return Err(unsupported("--compare"));
        }
        for mut object in take_items(&mut page) {
            let gvk = meta::gvk(&object);
            let mut types = list(&page["resourceTypes"]).iter();
            let resource_type = types.find(|it| it["group"] == *gvk.group && it["kind"] == *gvk.kind);
            object["resource"] = resource_type.map(|it| it["resource"].clone()).unwrap_or_default();
            titles.insert(title(&object));
            found.push(object);
        }
        token = continue_token(&page);
        if token.is_empty() || titles.len() > 1 {
            break page;
        }
    };
    if titles.len() > 1 {
        let more = if titles.len() > EXAMPLES || !token.is_empty() {
            " and more"
        } else {
            ""
        };
        let examples = Vec::from_iter(titles.into_iter().take(EXAMPLES)).join(", ");
        return Err(Error::Usage(format!(
            "--compare needs one object, and the query matches {}{more}: narrow it with kind:, ns: and name:",
            sanitize(&examples)
        )));
    }
    let newest = found
        .into_iter()
        .max_by_key(|it| rest::resource::version_rank(&meta::gvk(it).version));
    let none = || Error::Missing("--compare: no object matches the query".into());
    Ok((newest.ok_or_else(none)?, page))
}

fn clusters(page: &Value, key: &str) -> Vec<String> {
    let names = list(&page["clusters"][key]).iter();
    names.filter_map(Value::as_str).map(str::to_owned).collect()
}

fn resource(found: &Value) -> String {
    let gvk = meta::gvk(found);
    format!(
        "{}/{}/{}",
        gvk.group,
        gvk.version,
        found["resource"].as_str().unwrap_or_default()
    )
}

/// Formats an object as `Deployment.apps shop/web`.
fn title(object: &Value) -> String {
    let (gvk, namespace) = (meta::gvk(object), meta::namespace(object));
    let dot = if gvk.group.is_empty() { "" } else { "." };
    let slash = if namespace.is_empty() { "" } else { "/" };
    format!(
        "{}{dot}{} {namespace}{slash}{}",
        gvk.kind,
        gvk.group,
        meta::name(object)
    )
}

fn lacks_secret_values(object: &Value) -> bool {
    let is_secret = meta::kind(object) == "Secret" && meta::api_version(object) == "v1";
    is_secret
        && object["data"]
            .as_object()
            .is_some_and(|data| data.values().all(|it| it == ""))
}

/// Returns the object without the fields that each cluster assigns for itself.
fn comparable(mut object: Value) -> Value {
    meta::ensure_annotations(&mut object).retain(|key, _| !IGNORED_ANNOTATIONS.contains(&key.as_str()));
    api::exported::strip(&mut object);
    // `strip` keeps these fields if a user may have chosen them, which cannot be determined here.
    if meta::kind(&object) == "Service" && meta::api_version(&object) == "v1" {
        let is_headless = object["spec"]["clusterIP"] == "None";
        let addresses = ["spec.clusterIP", "spec.clusterIPs"]
            .into_iter()
            .filter(|_| !is_headless);
        for path in addresses.chain(["spec.ports.nodePort", "spec.healthCheckNodePort"]) {
            query::FieldPath::parse(path)
                .expect("the paths are valid")
                .remove(&mut object);
        }
    }
    remove_newer_defaults(&mut object);
    remove_empty_metadata(&mut object);
    object
}

/// Only for built-in kinds: a custom kind of the same name may have other defaults.
fn remove_newer_defaults(object: &mut Value) {
    let gvk = meta::gvk(object);
    if gvk.group.contains('.') {
        return;
    }
    for (_, parent, field, default) in NEWER_DEFAULTS.iter().filter(|it| it.0 == gvk.kind) {
        if let Some(Value::Object(fields)) = object.pointer_mut(parent)
            && fields.get(*field) == default.parse::<Value>().ok().as_ref()
        {
            fields.remove(*field);
        }
    }
    if gvk.kind == "Namespace" {
        meta::ensure_labels(object).remove("kubernetes.io/metadata.name");
    }
}

/// Older API servers write `creationTimestamp: null` into templates, and newer ones do not.
fn remove_empty_metadata(value: &mut Value) {
    let Some(fields) = value.as_object_mut() else {
        return value
            .as_array_mut()
            .into_iter()
            .flatten()
            .for_each(remove_empty_metadata);
    };
    if let Some(metadata) = fields.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|_, value| !value.is_null() && *value != json!({}));
    }
    fields.values_mut().for_each(remove_empty_metadata);
}

impl Comparison {
    fn new(objects: Vec<Value>, mut missing: Vec<String>, incomplete: BTreeSet<String>) -> Self {
        let (mut variants, mut present) = (Vec::<Variant>::new(), BTreeSet::new());
        for object in objects {
            let cluster = cluster_of(&object).to_owned();
            present.insert(cluster.clone());
            let object = comparable(object);
            match variants.iter_mut().find(|variant| variant.object == object) {
                Some(variant) => variant.clusters.push(cluster),
                None => variants.push(Variant {
                    clusters: vec![cluster],
                    object,
                }),
            }
        }
        variants.sort_by_key(|variant| std::cmp::Reverse(variant.clusters.len()));
        missing.retain(|name| !present.contains(name) && !incomplete.contains(name));
        Self {
            variants,
            missing,
            incomplete: incomplete.into_iter().collect(),
        }
    }

    fn differences(&self, variant: &Variant) -> Vec<Field> {
        diff(&self.variants[0].object, &variant.object)
    }

    fn lines(&self, title: &str, is_wide: bool) -> Vec<String> {
        let mut lines = vec![title.to_owned()];
        for (index, variant) in self.variants.iter().enumerate() {
            let label = match (index, self.variants.len()) {
                (0, 1) if variant.clusters.len() == 1 => "Only in",
                (0, 1) => "Identical in",
                (0, _) => "Baseline",
                _ => "Differs in",
            };
            lines.push(format!("{label}: {}", variant.clusters.join(", ")));
            lines.extend(self.differences(variant).iter().map(|field| match &field.change {
                Change::Shown(old, new) if is_wide => {
                    format!("  {}: {} -> {}", field.path, json!(old), json!(new))
                }
                Change::Shown(..) | Change::Hidden(_) => format!("  {}", field.to_line()),
            }));
        }
        for (label, names) in [
            ("Missing in", &self.missing),
            ("Not searched completely", &self.incomplete),
        ] {
            lines.extend((!names.is_empty()).then(|| format!("{label}: {}", names.join(", "))));
        }
        lines
    }

    fn to_value(&self, found: &Value) -> Value {
        let variant = |variant: &Variant| {
            let differences: Value = self.differences(variant).iter().map(Field::to_value).collect();
            json!({"clusters": variant.clusters, "differences": differences})
        };
        json!({
            "object": {
                "apiVersion": found["apiVersion"], "kind": found["kind"],
                "namespace": meta::namespace(found), "name": meta::name(found),
            },
            "variants": self.variants.iter().map(variant).collect::<Value>(),
            "missing": self.missing, "incomplete": self.incomplete,
        })
    }
}
