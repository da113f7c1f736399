//! API discovery of groups, versions and resources, in the legacy and the aggregated format.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use http::HeaderMap;
use http::header::ACCEPT;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use smol_str::SmolStr;

use crate::group::GroupHandler;
use crate::resource::{Descriptor, Subresource, version_rank};

/// The content type of the aggregated form.
pub const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

pub fn wants_aggregated(headers: &HeaderMap) -> bool {
    let accept = headers
        .get(ACCEPT)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    accept.split(',').any(|clause| {
        let clause: String = clause.chars().filter(|c| !c.is_whitespace()).collect();
        clause.contains("g=apidiscovery.k8s.io")
            && clause.contains("as=APIGroupDiscoveryList")
            && clause.split(';').any(|parameter| parameter == "v=v2")
    })
}

/// The priority of a version in discovery. Higher ones are listed first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Priority {
    /// A group has the highest priority of its versions.
    pub group: i64,
    /// The priority within the group.
    pub version: i64,
}

/// A group version that another server serves.
pub struct RemoteVersion {
    pub group: SmolStr,
    pub version: SmolStr,
    /// Returns its `APIResourceList`, or `None` while that is unavailable.
    pub resources: Box<dyn Fn() -> Option<Value> + Send + Sync>,
}

type Priorities = Box<dyn Fn(&str, &str) -> Priority + Send + Sync>;

/// A snapshot of the served APIs.
pub struct Discovery {
    descriptors: Vec<Arc<Descriptor>>,
    handlers: Vec<Arc<dyn GroupHandler>>,
    remote: Vec<RemoteVersion>,
    priority: Priorities,
}

impl Discovery {
    /// Lists the resources in the given order, and the handlers' groups.
    pub fn new(descriptors: Vec<Arc<Descriptor>>, handlers: Vec<Arc<dyn GroupHandler>>) -> Self {
        let priority = Box::new(|_: &str, _: &str| Priority {
            group: 1_000,
            version: 100,
        });
        Self {
            descriptors,
            handlers,
            remote: Vec::new(),
            priority,
        }
    }

    pub fn with_remote(self, remote: Vec<RemoteVersion>) -> Self {
        Self { remote, ..self }
    }

    /// Orders groups and versions by priority instead of by name.
    pub fn with_priority(self, priority: impl Fn(&str, &str) -> Priority + Send + Sync + 'static) -> Self {
        Self {
            priority: Box::new(priority),
            ..self
        }
    }

    fn descriptors<'a>(
        &'a self,
        group: &'a str,
        version: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Descriptor>> {
        self.descriptors
            .iter()
            .filter(move |it| it.group == group && it.version == version)
    }

    fn priority(&self, group: &str, version: &str) -> Priority {
        // List a handler's group last. It may mirror the resource names of all other groups, and clients pick the
        // first resource that has the name they look for.
        if self.handlers.iter().any(|handler| handler.group() == group) {
            return Priority { group: 1, version: 1 };
        }
        (self.priority)(group, version)
    }

    /// `/api`.
    pub fn core_versions(&self, address: &str) -> Value {
        json!({
            "kind": "APIVersions", "versions": ["v1"],
            "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": address}],
        })
    }

    /// Returns the named groups with their versions, preferred first.
    fn groups(&self) -> Vec<(SmolStr, Vec<SmolStr>)> {
        let mut groups: BTreeMap<SmolStr, Vec<SmolStr>> = BTreeMap::new();
        let descriptors = self
            .descriptors
            .iter()
            .map(|it| (it.group.as_str(), it.version.as_str()));
        let from_handlers = self
            .handlers
            .iter()
            .map(|handler| (handler.group(), handler.version()));
        let remote = self
            .remote
            .iter()
            .map(|it| (it.group.as_str(), it.version.as_str()));
        for (group, version) in descriptors.chain(from_handlers).chain(remote) {
            groups.entry(group.into()).or_default().push(version.into());
        }
        groups.remove("");
        for (group, versions) in &mut groups {
            versions.sort_by_key(|version| {
                Reverse((self.priority(group, version).version, version_rank(version)))
            });
            versions.dedup();
        }
        let mut groups: Vec<_> = groups.into_iter().collect();
        groups.sort_by_cached_key(|(group, versions)| {
            Reverse(
                versions
                    .iter()
                    .map(|version| self.priority(group, version).group)
                    .max(),
            )
        });
        groups
    }

    /// `/apis`.
    pub fn group_list(&self) -> Value {
        let groups: Vec<Value> = self
            .groups()
            .iter()
            .map(|(name, versions)| group(name, versions))
            .collect();
        json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
    }

    /// `/apis/GROUP`.
    pub fn group(&self, name: &str) -> Option<Value> {
        let groups = self.groups();
        let (name, versions) = groups.iter().find(|(candidate, _)| candidate == name)?;
        let mut value = group(name, versions);
        value["kind"] = json!("APIGroup");
        value["apiVersion"] = json!("v1");
        Some(value)
    }

    /// `/api/v1` or `/apis/GROUP/VERSION`.
    pub fn resources(&self, group: &str, version: &str) -> Option<Value> {
        let mut resources = Vec::new();
        let mut api_version = None;
        for descriptor in self.descriptors(group, version) {
            api_version = Some(descriptor.api_version.to_string());
            resources.push(legacy_resource(descriptor));
            resources.extend(
                descriptor
                    .subresources
                    .iter()
                    .map(|subresource| legacy_subresource(descriptor, subresource)),
            );
        }
        for handler in self
            .handlers
            .iter()
            .filter(|handler| handler.group() == group && handler.version() == version)
        {
            api_version = Some(format!("{group}/{version}"));
            let list = handler.discovery();
            resources.extend(list["resources"].as_array().into_iter().flatten().cloned());
        }
        Some(json!({
            "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": api_version?, "resources": resources,
        }))
    }

    /// The aggregated form of `/api` (core) or `/apis`.
    pub fn aggregated(&self, core: bool) -> Value {
        let groups = if core {
            vec![(SmolStr::default(), vec![SmolStr::new_static("v1")])]
        } else {
            self.groups()
        };
        let items: Vec<Value> = groups
            .iter()
            .map(|(name, versions)| {
                let versions: Vec<Value> = versions
                    .iter()
                    .map(|version| self.aggregated_version(name, version))
                    .collect();
                let metadata = if name.is_empty() {
                    json!({})
                } else {
                    json!({"name": name.as_str()})
                };
                json!({"metadata": metadata, "versions": versions})
            })
            .collect();
        json!({
            "kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "metadata": {}, "items": items,
        })
    }

    fn aggregated_version(&self, group: &str, version: &str) -> Value {
        if let Some(remote) = self
            .remote
            .iter()
            .find(|it| it.group == group && it.version == version)
        {
            let Some(list) = (remote.resources)() else {
                return json!({"version": version, "freshness": "Stale"});
            };
            let resources = to_aggregated(group, version, &list);
            return json!({"version": version, "freshness": "Current", "resources": resources});
        }
        let mut resources: Vec<Value> = self
            .descriptors(group, version)
            .map(|descriptor| aggregated_resource(descriptor))
            .collect();
        for handler in self
            .handlers
            .iter()
            .filter(|handler| handler.group() == group && handler.version() == version)
        {
            resources.extend(to_aggregated(group, version, &handler.discovery()));
        }
        json!({"version": version, "freshness": "Current", "resources": resources})
    }
}

fn group(name: &str, versions: &[SmolStr]) -> Value {
    let versions: Vec<Value> = versions
        .iter()
        .map(|version| json!({"groupVersion": format!("{name}/{version}"), "version": version.as_str()}))
        .collect();
    json!({"name": name, "versions": versions, "preferredVersion": versions.first()})
}

fn set_list(object: &mut Value, field: &str, items: &[SmolStr]) {
    if !items.is_empty() {
        object[field] = items.iter().map(SmolStr::as_str).collect::<Vec<_>>().into();
    }
}

fn legacy_resource(descriptor: &Descriptor) -> Value {
    let mut value = json!({
        "name": descriptor.plural.as_str(), "singularName": descriptor.singular.as_str(), "namespaced": descriptor.namespaced,
        "kind": descriptor.kind.as_str(), "verbs": descriptor.verbs,
    });
    set_list(&mut value, "shortNames", &descriptor.short_names);
    set_list(&mut value, "categories", &descriptor.categories);
    if descriptor.allows("list") {
        let empty_group_prefix = if descriptor.storage_version.contains('/') {
            ""
        } else {
            "/"
        };
        let hash = Sha256::digest(format!(
            "{empty_group_prefix}{}/{}",
            descriptor.storage_version, descriptor.kind
        ));
        value["storageVersionHash"] = json!(base64::prelude::BASE64_STANDARD.encode(&hash[..8]));
    }
    value
}

fn legacy_subresource(descriptor: &Descriptor, subresource: &Subresource) -> Value {
    let mut value = json!({
        "name": format!("{}/{}", descriptor.plural, subresource.name), "singularName": "",
        "namespaced": descriptor.namespaced, "kind": subresource.kind.as_str(), "verbs": subresource.verbs,
    });
    if let Some((group, version)) = &subresource.group_version {
        value["group"] = json!(group.as_str());
        value["version"] = json!(version.as_str());
    }
    value
}

fn kind(group: &str, version: &str, kind: &str) -> Value {
    json!({"group": group, "version": version, "kind": kind})
}

fn aggregated_resource(descriptor: &Descriptor) -> Value {
    let mut value = json!({
        "resource": descriptor.plural.as_str(), "responseKind": kind(&descriptor.group, &descriptor.version, &descriptor.kind),
        "scope": if descriptor.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": descriptor.singular.as_str(), "verbs": descriptor.verbs,
    });
    set_list(&mut value, "shortNames", &descriptor.short_names);
    set_list(&mut value, "categories", &descriptor.categories);
    let subresources: Vec<Value> = descriptor
        .subresources
        .iter()
        .map(|subresource| {
            let (group, version) = match &subresource.group_version {
                Some((group, version)) => (group.as_str(), version.as_str()),
                None => (descriptor.group.as_str(), descriptor.version.as_str()),
            };
            json!({
                "subresource": subresource.name.as_str(), "responseKind": kind(group, version, &subresource.kind),
                "verbs": subresource.verbs,
            })
        })
        .collect();
    if !subresources.is_empty() {
        value["subresources"] = json!(subresources);
    }
    value
}

/// Converts an `APIResourceList` to the aggregated format.
fn to_aggregated(group: &str, version: &str, list: &Value) -> Vec<Value> {
    let mut resources: Vec<Map<String, Value>> = Vec::new();
    let mut indexes: BTreeMap<String, usize> = BTreeMap::new();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let field_or = |value: &Value, field: &str, default: &str| match value[field].as_str() {
        Some(non_empty) if !non_empty.is_empty() => non_empty.to_owned(),
        _ => default.to_owned(),
    };
    let scope = |resource: &Value| match resource["namespaced"].as_bool() {
        Some(true) => "Namespaced",
        Some(false) | None => "Cluster",
    };
    let mut entries: Vec<&Value> = list["resources"].as_array().into_iter().flatten().collect();
    entries.sort_by_key(|resource| resource["name"].as_str().is_some_and(|name| name.contains('/')));
    for resource in entries {
        let name = text(&resource["name"]);
        let response_kind = kind(
            &field_or(resource, "group", group),
            &field_or(resource, "version", version),
            &text(&resource["kind"]),
        );
        if let Some((parent, subresource)) = name.split_once('/') {
            let entry = json!({"subresource": subresource, "responseKind": response_kind, "verbs": resource["verbs"]});
            // As in kube-apiserver, a resource that has only subresources is listed without verbs.
            let index = *indexes.entry(parent.to_owned()).or_insert(resources.len());
            if index == resources.len() {
                let placeholder = json!({
                    "resource": parent, "responseKind": kind("", "", ""), "scope": scope(resource),
                    "singularResource": "", "verbs": [],
                });
                let map = placeholder.as_object().cloned().unwrap_or_default();
                resources.push(map);
            }
            if let Some(map) = resources.get_mut(index) {
                match map.get_mut("subresources").and_then(Value::as_array_mut) {
                    Some(list) => list.push(entry),
                    None => {
                        map.insert("subresources".to_owned(), json!([entry]));
                    }
                }
            }
            continue;
        }
        let mut map = Map::new();
        map.insert("resource".to_owned(), json!(name));
        map.insert("responseKind".to_owned(), response_kind);
        map.insert("scope".to_owned(), json!(scope(resource)));
        map.insert(
            "singularResource".to_owned(),
            json!(text(&resource["singularName"])),
        );
        for field in ["verbs", "shortNames", "categories"] {
            if !resource[field].is_null() {
                map.insert(field.to_owned(), resource[field].clone());
            }
        }
        indexes.entry(name).or_insert(resources.len());
        resources.push(map);
    }
    resources.into_iter().map(Value::Object).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_may_have_only_subresources() {
        let resource =
            |name: &str| json!({"name": name, "kind": "Machine", "namespaced": true, "verbs": ["update"]});
        let list = json!({"resources": [resource("machines/start"), resource("machines/stop")]});
        let converted = to_aggregated("subresources.example.io", "v1", &list);
        assert_eq!(converted.len(), 1);
        assert_eq!(
            (
                &converted[0]["resource"],
                &converted[0]["verbs"],
                &converted[0]["scope"]
            ),
            (&json!("machines"), &json!([]), &json!("Namespaced"))
        );
        assert_eq!(converted[0]["subresources"][1]["subresource"], "stop");
    }

    #[test]
    fn a_subresource_may_be_listed_before_its_resource() {
        let list = json!({"resources": [{"name": "machines/start"}, {"name": "machines"}]});
        let converted = to_aggregated("example.io", "v1", &list);
        assert_eq!(converted.len(), 1);
        assert_eq!(converted[0]["subresources"][0]["subresource"], "start");
    }

    #[test]
    fn legacy_and_aggregated_discovery_agree() {
        let discovery = Discovery::new(crate::resource::builtin::all().to_vec(), Vec::new());
        let legacy = discovery.resources("apps", "v1").unwrap();
        let names: Vec<&str> = legacy["resources"]
            .as_array()
            .unwrap()
            .iter()
            .map(|resource| resource["name"].as_str().unwrap())
            .collect();
        assert!(names.contains(&"deployments") && names.contains(&"deployments/scale"));
        let aggregated = discovery.aggregated(false);
        let apps = aggregated["items"]
            .as_array()
            .unwrap()
            .iter()
            .find(|item| item["metadata"]["name"] == "apps")
            .unwrap();
        let converted = to_aggregated("apps", "v1", &legacy);
        assert_eq!(
            converted.len(),
            apps["versions"][0]["resources"].as_array().unwrap().len()
        );
        assert!(discovery.group("none").is_none());
        assert_eq!(
            discovery.group("batch").unwrap()["preferredVersion"]["version"],
            "v1"
        );
        assert_eq!(
            discovery.aggregated(true)["items"][0]["versions"][0]["version"],
            "v1"
        );
    }
}
