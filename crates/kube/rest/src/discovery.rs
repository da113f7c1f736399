//! What a client can find out about the server: groups, versions and resources, in the old and the aggregated form.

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

/// Whether a request asks for the aggregated form.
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

/// The place of a version in discovery: the higher, the earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Priority {
    /// A group has the highest of its versions'.
    pub group: i64,
    /// Among the versions of its group.
    pub version: i64,
}

/// A group version whose resources another server lists.
pub struct Listed {
    /// Its group.
    pub group: SmolStr,
    /// Its version.
    pub version: SmolStr,
    /// Its `APIResourceList`; `None` while that is not available.
    pub resources: Box<dyn Fn() -> Option<Value> + Send + Sync>,
}

type Priorities = Box<dyn Fn(&str, &str) -> Priority + Send + Sync>;

/// Everything that can be discovered at one moment.
pub struct Discovery {
    described: Vec<Arc<Descriptor>>,
    handlers: Vec<Arc<dyn GroupHandler>>,
    listed: Vec<Listed>,
    priority: Priorities,
}

impl Discovery {
    /// Of resources, in the order in which they are to be listed, and of computed groups.
    pub fn new(described: Vec<Arc<Descriptor>>, handlers: Vec<Arc<dyn GroupHandler>>) -> Self {
        let priority = Box::new(|_: &str, _: &str| Priority {
            group: 1_000,
            version: 100,
        });
        Self {
            described,
            handlers,
            listed: Vec::new(),
            priority,
        }
    }

    /// With the group versions of other servers.
    pub fn with_listed(self, listed: Vec<Listed>) -> Self {
        Self { listed, ..self }
    }

    /// With an order of groups and versions other than by name.
    pub fn with_priority(self, priority: impl Fn(&str, &str) -> Priority + Send + Sync + 'static) -> Self {
        Self {
            priority: Box::new(priority),
            ..self
        }
    }

    fn described<'a>(
        &'a self,
        group: &'a str,
        version: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Descriptor>> {
        self.described
            .iter()
            .filter(move |it| it.group == group && it.version == version)
    }

    fn priority(&self, group: &str, version: &str) -> Priority {
        // Clients take the first resource of a name, and a computed group may mirror the names of all others.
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

    /// Named groups with their versions, preferred first.
    fn groups(&self) -> Vec<(SmolStr, Vec<SmolStr>)> {
        let mut groups: BTreeMap<SmolStr, Vec<SmolStr>> = BTreeMap::new();
        let described = self
            .described
            .iter()
            .map(|it| (it.group.as_str(), it.version.as_str()));
        let computed = self
            .handlers
            .iter()
            .map(|handler| (handler.group(), handler.version()));
        let listed = self
            .listed
            .iter()
            .map(|it| (it.group.as_str(), it.version.as_str()));
        for (group, version) in described.chain(computed).chain(listed) {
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
        for served in self.described(group, version) {
            api_version = Some(served.api_version.to_string());
            resources.push(old_resource(served));
            resources.extend(
                served
                    .subresources
                    .iter()
                    .map(|subresource| old_subresource(served, subresource)),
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
                    .map(|version| self.version(name, version))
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

    fn version(&self, group: &str, version: &str) -> Value {
        if let Some(listed) = self
            .listed
            .iter()
            .find(|it| it.group == group && it.version == version)
        {
            let Some(list) = (listed.resources)() else {
                return json!({"version": version, "freshness": "Stale"});
            };
            let resources = converted(group, version, &list);
            return json!({"version": version, "freshness": "Current", "resources": resources});
        }
        let mut resources: Vec<Value> = self
            .described(group, version)
            .map(|served| new_resource(served))
            .collect();
        for handler in self
            .handlers
            .iter()
            .filter(|handler| handler.group() == group && handler.version() == version)
        {
            resources.extend(converted(group, version, &handler.discovery()));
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

fn put_words(object: &mut Value, field: &str, words: &[SmolStr]) {
    if !words.is_empty() {
        object[field] = words.iter().map(SmolStr::as_str).collect::<Vec<_>>().into();
    }
}

fn old_resource(served: &Descriptor) -> Value {
    let mut value = json!({
        "name": served.plural.as_str(), "singularName": served.singular.as_str(), "namespaced": served.namespaced,
        "kind": served.kind.as_str(), "verbs": served.verbs,
    });
    put_words(&mut value, "shortNames", &served.short_names);
    put_words(&mut value, "categories", &served.categories);
    if served.allows("list") {
        let core = if served.storage_version.contains('/') {
            ""
        } else {
            "/"
        };
        let hash = Sha256::digest(format!("{core}{}/{}", served.storage_version, served.kind));
        value["storageVersionHash"] = json!(base64::prelude::BASE64_STANDARD.encode(&hash[..8]));
    }
    value
}

fn old_subresource(served: &Descriptor, subresource: &Subresource) -> Value {
    let mut value = json!({
        "name": format!("{}/{}", served.plural, subresource.name), "singularName": "",
        "namespaced": served.namespaced, "kind": subresource.kind.as_str(), "verbs": subresource.verbs,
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

fn new_resource(served: &Descriptor) -> Value {
    let mut value = json!({
        "resource": served.plural.as_str(), "responseKind": kind(&served.group, &served.version, &served.kind),
        "scope": if served.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": served.singular.as_str(), "verbs": served.verbs,
    });
    put_words(&mut value, "shortNames", &served.short_names);
    put_words(&mut value, "categories", &served.categories);
    let subresources: Vec<Value> = served
        .subresources
        .iter()
        .map(|subresource| {
            let (group, version) = match &subresource.group_version {
                Some((group, version)) => (group.as_str(), version.as_str()),
                None => (served.group.as_str(), served.version.as_str()),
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

/// An `APIResourceList` in the aggregated form.
fn converted(group: &str, version: &str, list: &Value) -> Vec<Value> {
    let mut resources: Vec<Map<String, Value>> = Vec::new();
    let mut places: BTreeMap<String, usize> = BTreeMap::new();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let own = |value: &Value, field: &str, default: &str| match value[field].as_str() {
        Some(word) if !word.is_empty() => word.to_owned(),
        _ => default.to_owned(),
    };
    let scope = |resource: &Value| match resource["namespaced"].as_bool() {
        Some(true) => "Namespaced",
        Some(false) | None => "Cluster",
    };
    let mut listed: Vec<&Value> = list["resources"].as_array().into_iter().flatten().collect();
    listed.sort_by_key(|resource| resource["name"].as_str().is_some_and(|name| name.contains('/')));
    for resource in listed {
        let name = text(&resource["name"]);
        let response = kind(
            &own(resource, "group", group),
            &own(resource, "version", version),
            &text(&resource["kind"]),
        );
        if let Some((parent, subresource)) = name.split_once('/') {
            let entry =
                json!({"subresource": subresource, "responseKind": response, "verbs": resource["verbs"]});
            // As with Kubernetes, one that has only subresources is there, and can do nothing itself.
            let place = *places.entry(parent.to_owned()).or_insert(resources.len());
            if place == resources.len() {
                let lone = json!({
                    "resource": parent, "responseKind": kind("", "", ""), "scope": scope(resource),
                    "singularResource": "", "verbs": [],
                });
                let map = lone.as_object().cloned().unwrap_or_default();
                resources.push(map);
            }
            if let Some(map) = resources.get_mut(place) {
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
        map.insert("responseKind".to_owned(), response);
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
        places.entry(name).or_insert(resources.len());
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
        let converted = converted("subresources.example.io", "v1", &list);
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
        let converted = converted("example.io", "v1", &list);
        assert_eq!(converted.len(), 1);
        assert_eq!(converted[0]["subresources"][0]["subresource"], "start");
    }

    #[test]
    fn both_forms_say_the_same() {
        let discovery = Discovery::new(crate::resource::builtin::all().to_vec(), Vec::new());
        let old = discovery.resources("apps", "v1").unwrap();
        let names: Vec<&str> = old["resources"]
            .as_array()
            .unwrap()
            .iter()
            .map(|resource| resource["name"].as_str().unwrap())
            .collect();
        assert!(names.contains(&"deployments") && names.contains(&"deployments/scale"));
        let new = discovery.aggregated(false);
        let apps = new["items"]
            .as_array()
            .unwrap()
            .iter()
            .find(|item| item["metadata"]["name"] == "apps")
            .unwrap();
        let converted = converted("apps", "v1", &old);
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
