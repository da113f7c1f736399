//! How one object differs between clusters.

use std::collections::BTreeSet;

use application::plan::fields::{Field, diff};
use k8s_client::query_string;
use machinery::json::list;
use machinery::meta;
use serde_json::{Value, json};

use crate::{API, CLUSTER_ANNOTATION, Error, PAGE_SIZE, Search, cluster_of, continue_token, take_items};

/// Annotations that search and apply tools add to an object.
const IGNORED_ANNOTATIONS: [&str; 4] = [
    CLUSTER_ANNOTATION,
    "search.tombolo.io/resource-version",
    fleet_api::annotations::KUBECTL_LAST_APPLIED,
    fleet_api::annotations::ADDED_METADATA,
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

/// One object in all clusters.
#[derive(Debug, Clone)]
pub struct Comparison {
    /// The object's type and metadata, from one of the clusters.
    pub object: Value,
    /// The most common first, which is the baseline.
    pub variants: Vec<Variant>,
    /// The clusters that were searched and lack it.
    pub missing: Vec<String>,
    /// The clusters whose copy may be out of date, pruned or not stored.
    pub incomplete: Vec<String>,
}

/// The clusters whose copies are equal.
#[derive(Debug, Clone)]
pub struct Variant {
    pub clusters: Vec<String>,
    /// How the copies differ from the baseline.
    pub differences: Vec<Field>,
}

impl Search<'_> {
    /// Compares the copies of the one object that the query matches.
    ///
    /// # Errors
    /// Returns an [`Error`] if the search fails, or matches no object or several.
    pub async fn compare(&mut self) -> Result<Comparison, Error> {
        let (found, page) = identify(self).await?;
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
        parameters.extend(self.query.contains("cluster:").then_some(("clusters", &*scope)));
        self.coverage = None;
        let (mut objects, mut incomplete) = (Vec::new(), BTreeSet::new());
        let complete = loop {
            let parameters = query_string(&[&parameters[..], &[("continue", token)]].concat());
            let mut page = self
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
            self.hub.warn("the values of this Secret are not synchronized from every cluster, so only its keys are compared");
            for data in objects
                .iter_mut()
                .filter_map(|it| it.get_mut("data")?.as_object_mut())
            {
                data.values_mut().for_each(|value| *value = json!(""));
            }
        }
        Ok(Comparison::new(found, objects, complete, incomplete))
    }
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
            return Err(Error::ComparisonUnsupported);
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
        let has_more = titles.len() > EXAMPLES || !token.is_empty();
        let examples = titles.into_iter().take(EXAMPLES).collect();
        return Err(Error::SeveralToCompare { examples, has_more });
    }
    let newest = found
        .into_iter()
        .max_by_key(|it| kube_http::resource::version_rank(&meta::gvk(it).version));
    Ok((newest.ok_or(Error::NothingToCompare)?, page))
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
    fleet_api::exported::strip(&mut object);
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
    fn new(
        found: Value,
        objects: Vec<Value>,
        mut missing: Vec<String>,
        incomplete: BTreeSet<String>,
    ) -> Self {
        let (mut copies, mut present) = (Vec::<(Value, Vec<String>)>::new(), BTreeSet::new());
        for object in objects {
            let cluster = cluster_of(&object).to_owned();
            present.insert(cluster.clone());
            let object = comparable(object);
            match copies.iter_mut().find(|(copy, _)| *copy == object) {
                Some((_, clusters)) => clusters.push(cluster),
                None => copies.push((object, vec![cluster])),
            }
        }
        copies.sort_by_key(|(_, clusters)| std::cmp::Reverse(clusters.len()));
        missing.retain(|name| !present.contains(name) && !incomplete.contains(name));
        let variants = copies.iter().map(|(copy, clusters)| Variant {
            clusters: clusters.clone(),
            differences: diff(&copies[0].0, copy),
        });
        Self {
            object: found,
            variants: variants.collect(),
            missing,
            incomplete: incomplete.into_iter().collect(),
        }
    }

    /// Names the object, as in `Deployment.apps shop/web`.
    pub fn title(&self) -> String {
        title(&self.object)
    }
}
