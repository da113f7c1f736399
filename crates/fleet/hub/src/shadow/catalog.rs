//! Which kinds the shadow API serves, and under which resource names. Pure: [`Catalog::build`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::labels::{CONFIG_GROUP, CONFIG_KIND, CONFIG_NAMESPACE, CONFIG_VERSION};
use kubeio::Discovered;
use machinery::json::list;
use machinery::resource::ALL_VERBS;
use machinery::{ApiResource, builtin, meta};
use serde_json::{Value, json};

use super::template;

/// One kind that is served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mirror {
    /// In its preferred version.
    pub(crate) resource: ApiResource,
    /// All served versions.
    pub(crate) versions: Vec<String>,
    pub(crate) short_names: Vec<String>,
    pub(crate) categories: Vec<String>,
    pub(crate) has_scale: bool,
    pub(crate) source: Source,
    /// Whether the bare plural addresses it. `<plural>.<group>` always does.
    pub(crate) holds_plural: bool,
}

/// What defines a kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    /// The parent serves it.
    Parent,
    /// The CRD template in the Manifest of this name.
    Template(String),
    /// Nothing any more, but templates of it remain.
    Orphaned,
    /// It has no templates: the templates endpoint passes its requests on to the API server.
    Hub,
}

impl Mirror {
    fn discovered(found: &Discovered, source: Source) -> Self {
        Self {
            resource: found.resource.clone(),
            versions: vec![found.resource.version.to_string()],
            short_names: found.short_names.clone(),
            categories: found.categories.clone(),
            has_scale: found.subresources.iter().any(|it| it == "scale"),
            source,
            holds_plural: false,
        }
    }

    /// Its resource name in the group `shadow`, which is what RBAC rules name.
    pub(crate) fn shadow_name(&self) -> String {
        if self.holds_plural {
            self.resource.plural.to_string()
        } else {
            self.qualified_name()
        }
    }

    /// `<plural>.<group>`, which is also the name of its CRD.
    pub(crate) fn qualified_name(&self) -> String {
        format!("{}.{}", self.resource.plural, self.resource.group)
    }

    fn is_built_in(&self) -> bool {
        let ApiResource {
            group,
            version,
            plural,
            ..
        } = &self.resource;
        builtin::resource(group, version, plural).is_some()
    }
}

/// The kinds that are served.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    /// By plural, the holder of the bare plural first.
    kinds: BTreeMap<String, Vec<Mirror>>,
    /// The kinds of [`Source::Hub`].
    pub(crate) direct: Vec<Mirror>,
    /// The UID and generation of each CRD template's Manifest, by its name.
    pub(crate) definitions: BTreeMap<String, (String, i64)>,
}

impl Catalog {
    /// From the parent's kinds and [`summary`]s of the Manifests. `created` gives the creation time of a CRD on the parent.
    ///
    /// A shared plural goes to a built-in kind, else to a kind with templates stored under it, else to the oldest CRD,
    /// Tombolo's own last. All of that is read from the parent, so all hubs agree, and storing a template never moves it.
    pub(crate) fn build(
        parent: &[Mirror],
        manifests: &[Arc<Value>],
        created: impl Fn(&str) -> Option<String>,
    ) -> Self {
        let mut catalog = Self::default();
        let mut ages = BTreeMap::new();
        for mirror in parent {
            catalog.add(mirror.clone());
            let name = mirror.qualified_name();
            ages.extend(created(&name).map(|time| (name, time)));
        }
        for manifest in manifests.iter().filter(|it| it["definition"].is_object()) {
            let version = (meta::uid(manifest).to_owned(), meta::generation(manifest));
            catalog
                .definitions
                .insert(meta::name(manifest).to_owned(), version);
            if let Some(mirror) = defined_by(manifest) {
                let time = meta::creation_timestamp(manifest).to_owned();
                let age = ages
                    .entry(mirror.qualified_name())
                    .or_insert_with(|| time.clone());
                *age = time.min(age.clone());
                catalog.add(mirror);
            }
        }
        let mut known: BTreeSet<(String, String)> = catalog.all().map(group_kind).collect();
        let mut holders = BTreeSet::new();
        for manifest in manifests {
            let Some(mirror) = stored_in(manifest) else {
                continue;
            };
            if manifest["qualified"] != true {
                holders.insert(group_kind(&mirror));
            }
            if known.insert(group_kind(&mirror)) {
                catalog.add(mirror);
            }
        }
        for rivals in catalog.kinds.values_mut() {
            rivals.sort_by_cached_key(|it| {
                if it.is_built_in() {
                    return None;
                }
                let age = ages.get(&it.qualified_name());
                let is_ours = it.resource.group.ends_with(".openyurt.io");
                Some((!holders.contains(&group_kind(it)), is_ours, age.is_none(), age))
            });
            rivals[0].holds_plural = true;
        }
        catalog
    }

    /// A CRD template replaces a custom kind of the parent; otherwise the first of a group and plural stays.
    fn add(&mut self, mirror: Mirror) {
        let rivals = match mirror.source {
            Source::Hub => &mut self.direct,
            Source::Parent | Source::Template(_) | Source::Orphaned => {
                self.kinds.entry(mirror.resource.plural.to_string()).or_default()
            }
        };
        match rivals.iter_mut().find(|it| {
            it.resource.group == mirror.resource.group && it.resource.plural == mirror.resource.plural
        }) {
            None => rivals.push(mirror),
            Some(known) if matches!(mirror.source, Source::Template(_)) && !known.is_built_in() => {
                *known = mirror
            }
            Some(known) if known.source == mirror.source => known.versions.extend(mirror.versions),
            Some(_) => {}
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Mirror> {
        self.kinds.values().flatten()
    }

    /// A kind by `<plural>` or `<plural>.<group>`.
    pub(crate) fn find(&self, name: &str) -> Option<&Mirror> {
        match name.split_once('.') {
            None => self.kinds.get(name)?.first(),
            Some((plural, group)) => self
                .kinds
                .get(plural)?
                .iter()
                .find(|it| it.resource.group == group),
        }
    }

    /// A kind of the templates endpoint.
    pub(crate) fn serving(&self, group: &str, plural: &str) -> Option<&Mirror> {
        let mut candidates = self.kinds.get(plural).into_iter().flatten().chain(&self.direct);
        candidates.find(|it| it.resource.group == group && it.resource.plural == plural)
    }

    /// The `APIResourceList`. Short names are left out: kubectl warns of every one that two groups share.
    pub(crate) fn discovery(&self) -> Value {
        let mut resources = Vec::new();
        for mirror in self.all() {
            let resource = &mirror.resource;
            let suffix = if mirror.holds_plural {
                String::new()
            } else {
                format!(".{}", resource.group)
            };
            let name = format!("{}{suffix}", resource.plural);
            resources.push(json!({
                "name": name, "singularName": format!("{}{suffix}", resource.kind.to_lowercase()),
                "namespaced": resource.namespaced, "group": resource.group, "version": resource.version,
                "kind": resource.kind, "verbs": ALL_VERBS, "categories": ["clusternet.shadow"],
            }));
            if mirror.has_scale {
                resources.push(json!({
                    "name": format!("{name}/scale"), "singularName": "", "namespaced": resource.namespaced,
                    "group": "autoscaling", "version": "v1", "kind": "Scale", "verbs": ["get", "patch", "update"],
                }));
            }
        }
        json!({
            "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "shadow/v1alpha1", "resources": resources,
        })
    }
}

fn group_kind(mirror: &Mirror) -> (String, String) {
    (
        mirror.resource.group.to_string(),
        mirror.resource.kind.to_string(),
    )
}

/// The parent's resources that can be templates, and the group versions with one that cannot.
pub(crate) fn select(resources: &[Discovered]) -> (Vec<Mirror>, BTreeSet<String>) {
    let (mut mirrors, mut left_out) = (Vec::new(), BTreeSet::new());
    for found in resources.iter().filter(|it| !is_skipped(&it.resource.group)) {
        let resource = &found.resource;
        let has = |verb: &str| found.verbs.iter().any(|candidate| candidate == verb);
        if !has("create") || resource.kind.is_empty() {
            left_out.insert(resource.api_version());
        } else if has("get") && !resource.plural.contains('/') {
            mirrors.push(Mirror::discovered(found, Source::Parent));
        }
    }
    let direct = resources.iter().filter(|it| is_direct(&it.resource));
    mirrors.extend(direct.map(|found| Mirror::discovered(found, Source::Hub)));
    (mirrors, left_out)
}

/// The fleet's own stored kinds, and the reviews behind `kubectl auth can-i` and `whoami`.
fn is_direct(resource: &ApiResource) -> bool {
    match (&*resource.group, &*resource.plural) {
        ("authorization.k8s.io", "selfsubjectaccessreviews")
        | ("authentication.k8s.io", "selfsubjectreviews") => true,
        (group, _) => api::is_own_group(group) && group != api::proxies::GROUP,
    }
}

/// Groups that are not served: ours, and metrics.
fn is_skipped(group: &str) -> bool {
    api::is_own_group(group) || matches!(group, "shadow" | "metrics.k8s.io" | "custom.metrics.k8s.io")
}

pub(crate) fn is_definition(object: &Value) -> bool {
    meta::kind(object) == "CustomResourceDefinition" && meta::gvk(object).group == "apiextensions.k8s.io"
}

/// What the catalog needs of a Manifest: the kind of its template, and of a CRD template all but the schemas.
pub(crate) fn summary(manifest: Value) -> Value {
    let (metadata, object) = (&manifest["metadata"], &manifest["template"]);
    let label = |key| meta::label(&manifest, key).unwrap_or_default();
    let name = meta::name(&manifest);
    let plural = name.split_once('.').map_or("", |(plural, _)| plural);
    let qualified = template::qualified_name(
        label(CONFIG_GROUP),
        plural,
        meta::namespace(object),
        meta::name(object),
    );
    let mut summary = json!({
        "metadata": {"name": name, "namespace": metadata["namespace"], "resourceVersion": metadata["resourceVersion"]},
        "group": label(CONFIG_GROUP), "version": label(CONFIG_VERSION), "kind": label(CONFIG_KIND), "plural": plural,
        "namespaced": !label(CONFIG_NAMESPACE).is_empty(), "qualified": name == qualified,
    });
    if is_definition(object) {
        for field in ["uid", "generation", "creationTimestamp"] {
            summary["metadata"][field] = metadata[field].clone();
        }
        let spec = &object["spec"];
        let served = list(&spec["versions"]).iter().filter(|it| it["served"] == true);
        let versions: Vec<&Value> = served.clone().map(|it| &it["name"]).collect();
        let preferred = served
            .min_by_key(|it| it["storage"] != true)
            .unwrap_or(&Value::Null);
        summary["definition"] = json!({
            "group": spec["group"], "version": preferred["name"], "kind": spec["names"]["kind"],
            "plural": spec["names"]["plural"], "namespaced": spec["scope"] == "Namespaced",
            "scale": preferred["subresources"]["scale"].is_object(), "versions": versions,
            "shortNames": spec["names"]["shortNames"], "categories": spec["names"]["categories"],
        });
    }
    summary
}

fn defined_by(summary: &Value) -> Option<Mirror> {
    mirror(
        &summary["definition"],
        Source::Template(meta::name(summary).to_owned()),
    )
}

fn stored_in(summary: &Value) -> Option<Mirror> {
    mirror(summary, Source::Orphaned)
}

fn mirror(names: &Value, source: Source) -> Option<Mirror> {
    let text = |field: &str| {
        names[field]
            .as_str()
            .filter(|it| !it.is_empty())
            .map(|it| it.to_owned().into())
    };
    let resource = ApiResource {
        group: text("group")?,
        version: text("version")?,
        plural: text("plural")?,
        kind: text("kind")?,
        namespaced: names["namespaced"] == true,
    };
    let texts = |field: &str| serde_json::from_value::<Vec<String>>(names[field].clone()).ok();
    (!is_skipped(&resource.group)).then(|| Mirror {
        versions: texts("versions").unwrap_or_else(|| vec![resource.version.to_string()]),
        short_names: texts("shortNames").unwrap_or_default(),
        categories: texts("categories").unwrap_or_default(),
        resource,
        has_scale: names["scale"] == true,
        source,
        holds_plural: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(
        group: &'static str,
        version: &'static str,
        plural: &'static str,
        kind: &'static str,
    ) -> Discovered {
        let verbs: &[&str] = if kind.ends_with("Review") {
            &["create"]
        } else {
            &["create", "get", "list"]
        };
        Discovered {
            resource: ApiResource::namespaced(group, version, plural, kind),
            verbs: verbs.iter().map(|verb| (*verb).to_owned()).collect(),
            short_names: Vec::new(),
            categories: Vec::new(),
            subresources: Vec::new(),
        }
    }

    fn served(resources: &[Discovered]) -> Vec<String> {
        let discovery = Catalog::build(&select(resources).0, &[], |_| None).discovery();
        let line = |it: &Value| format!("{} {}/{}", it["name"], it["group"], it["version"]).replace('"', "");
        list(&discovery["resources"]).iter().map(line).collect()
    }

    #[test]
    fn serves_preferred_versions_and_qualifies_shared_plurals() {
        assert_eq!(
            served(&[
                found("extensions", "v1beta1", "ingresses", "Ingress"),
                found("networking.k8s.io", "v1", "ingresses", "Ingress"),
                found("apps", "v1", "deployments", "Deployment"),
                found("apps", "v1beta1", "deployments", "Deployment"),
                found("apps", "v1beta1", "elders", "Elder"),
                found("apps.clusternet.io", "v1alpha1", "subscriptions", "Subscription"),
                found("apps.tombolo.io", "v1alpha1", "rollouts", "Rollout"),
                found("argoproj.io", "v1alpha1", "rollouts", "Rollout"),
                found("raven.openyurt.io", "v1beta1", "gateways", "Gateway"),
                found("networking.istio.io", "v1", "gateways", "Gateway"),
                found("metrics.k8s.io", "v1beta1", "pods", "PodMetrics"),
                found("shadow", "v1alpha1", "pods", "Pod"),
                found(
                    "authorization.k8s.io",
                    "v1",
                    "subjectaccessreviews",
                    "SubjectAccessReview"
                ),
            ]),
            [
                "deployments apps/v1",
                "elders apps/v1beta1",
                "gateways networking.istio.io/v1",
                "gateways.raven.openyurt.io raven.openyurt.io/v1beta1",
                "ingresses networking.k8s.io/v1",
                "ingresses.extensions extensions/v1beta1",
                "rollouts argoproj.io/v1alpha1"
            ]
        );
    }

    #[test]
    fn a_group_with_only_subresources_does_no_harm() {
        let mut lone = found("subresources.example.io", "v1", "machines", "");
        lone.verbs.clear();
        let resources = [lone, found("example.io", "v1", "machines", "Machine")];
        assert_eq!(served(&resources), ["machines example.io/v1"]);
        assert_eq!(
            Vec::from_iter(select(&resources).1),
            ["subresources.example.io/v1"]
        );
    }
}
