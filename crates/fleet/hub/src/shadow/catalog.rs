//! Which kinds the shadow API serves, and under which resource names. Pure: [`Catalog::build`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::apps::Manifest;
use fleet_api::labels::{CONFIG_GROUP, CONFIG_KIND, CONFIG_NAMESPACE, CONFIG_VERSION};
use fleet_api::resolver::Slot;
use k8s_client::DiscoveredResource;
use machinery::json::list;
use machinery::resource::ALL_VERBS;
use machinery::{ApiResource, builtin, meta};
use serde_json::{Value, json};

use super::template;

/// A kind that the shadow API serves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mirror {
    /// In its preferred version.
    pub(crate) resource: ApiResource,
    pub(crate) versions: Vec<String>,
    pub(crate) short_names: Vec<String>,
    pub(crate) categories: Vec<String>,
    pub(crate) has_scale: bool,
    pub(crate) source: Source,
    /// Whether the bare plural addresses this kind. `<plural>.<group>` always does.
    pub(crate) owns_plural: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    /// The hub cluster's API server serves it.
    Discovery,
    /// The CRD template in the Manifest of this name.
    Template(String),
    /// A member cluster with a newer Kubernetes serves it; see [`super::newer`].
    Member,
    /// The CRD is gone, but templates of the kind remain.
    Orphaned,
    /// The hub has never had its CRD; see [`super::unknown`].
    Unknown,
    /// The kind has no templates: the templates endpoint forwards its requests to the API server.
    PassThrough,
}

impl Mirror {
    fn from_discovered(discovered: &DiscoveredResource, source: Source) -> Self {
        Self {
            resource: discovered.resource.clone(),
            versions: vec![discovered.resource.version.to_string()],
            short_names: discovered.short_names.clone(),
            categories: discovered.categories.clone(),
            has_scale: discovered.subresources.iter().any(|it| it == "scale"),
            source,
            owns_plural: false,
        }
    }

    /// Returns the mirror for the first template of a kind without a CRD.
    pub(crate) fn unknown(resource: ApiResource) -> Self {
        Self {
            versions: vec![resource.version.to_string()],
            resource,
            short_names: Vec::new(),
            categories: Vec::new(),
            has_scale: false,
            source: Source::Unknown,
            owns_plural: false,
        }
    }

    /// Returns the resource name in the group `shadow`, as used in RBAC rules.
    pub(crate) fn shadow_name(&self) -> String {
        if self.owns_plural {
            self.resource.plural.to_string()
        } else {
            self.qualified_name()
        }
    }

    /// Returns `<plural>.<group>`, which is also the CRD's name.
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

#[derive(Debug, Default)]
pub(crate) struct Catalog {
    /// Kinds by plural, with the owner of the bare plural first.
    kinds: BTreeMap<String, Vec<Mirror>>,
    pub(crate) pass_through: Vec<Mirror>,
    /// The UID and generation of each CRD template's Manifest, by its name.
    pub(crate) crds: BTreeMap<String, (String, i64)>,
}

impl Catalog {
    /// Builds the catalog from the discovered kinds and each Manifest's [`summary`]. `created` returns the creation
    /// time of a CRD in the hub cluster.
    ///
    /// A shared plural goes to a built-in kind, else to a kind with templates stored under it, else to the oldest CRD,
    /// with Tombolo's own last. All inputs come from the API server, so all replicas agree, and storing a template
    /// never reassigns a plural.
    pub(crate) fn build(
        discovered: &[Mirror],
        manifests: &[Arc<Value>],
        created: impl Fn(&str) -> Option<String>,
    ) -> Self {
        let mut catalog = Self::default();
        let mut ages = BTreeMap::new();
        for mirror in discovered {
            catalog.add(mirror.clone());
            let name = mirror.qualified_name();
            ages.extend(created(&name).map(|time| (name, time)));
        }
        let mut definitions = Vec::from_iter(manifests.iter().filter(|it| it["definition"].is_object()));
        // The last one wins, and a copy only adds its versions.
        definitions.sort_by_key(|it| it["copy"] != true);
        for manifest in definitions {
            let version = (meta::uid(manifest).to_owned(), meta::generation(manifest));
            catalog.crds.insert(meta::name(manifest).to_owned(), version);
            if let Some(mirror) = from_crd_template(manifest) {
                let time = meta::creation_timestamp(manifest).to_owned();
                let age = ages
                    .entry(mirror.qualified_name())
                    .or_insert_with(|| time.clone());
                *age = time.min(age.clone());
                catalog.add(mirror);
            }
        }
        let mut known: BTreeSet<(String, String)> = catalog.all().map(group_kind).collect();
        let mut owners = BTreeSet::new();
        for manifest in manifests {
            let Some(mirror) = from_stored_template(manifest) else {
                continue;
            };
            if manifest["qualified"] != true {
                owners.insert(group_kind(&mirror));
            }
            if known.insert(group_kind(&mirror)) {
                catalog.add(mirror);
            }
        }
        for candidates in catalog.kinds.values_mut() {
            candidates.sort_by_cached_key(|it| {
                if it.is_built_in() {
                    return None;
                }
                let age = ages.get(&it.qualified_name());
                let is_openyurt = it.resource.group.ends_with(".openyurt.io");
                Some((
                    matches!(it.source, Source::Unknown | Source::Member),
                    !owners.contains(&group_kind(it)),
                    is_openyurt,
                    age.is_none(),
                    age,
                ))
            });
            candidates[0].owns_plural = true;
        }
        catalog
    }

    /// Adds a kind. A CRD template replaces a discovered custom kind. Otherwise the first kind with a group and plural
    /// wins.
    fn add(&mut self, mirror: Mirror) {
        let candidates = match mirror.source {
            Source::PassThrough => &mut self.pass_through,
            Source::Discovery | Source::Member | Source::Template(_) | Source::Orphaned | Source::Unknown => {
                self.kinds.entry(mirror.resource.plural.to_string()).or_default()
            }
        };
        match candidates.iter_mut().find(|it| {
            it.resource.group == mirror.resource.group && it.resource.plural == mirror.resource.plural
        }) {
            None => candidates.push(mirror),
            Some(known) if matches!(mirror.source, Source::Template(_)) && !known.is_built_in() => {
                let earlier = std::mem::replace(known, mirror);
                if matches!(earlier.source, Source::Template(_)) {
                    let added = Vec::from_iter(
                        earlier
                            .versions
                            .into_iter()
                            .filter(|it| !known.versions.contains(it)),
                    );
                    known.versions.extend(added);
                }
            }
            Some(known) if mirror.source == Source::Member => {
                known.versions.extend(
                    mirror
                        .versions
                        .into_iter()
                        .find(|it| !known.versions.contains(it)),
                );
            }
            Some(known) if known.source == mirror.source => known.versions.extend(mirror.versions),
            Some(_) => {}
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Mirror> {
        self.kinds.values().flatten()
    }

    /// Finds a kind by `<plural>` or `<plural>.<group>`.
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

    pub(crate) fn find_in_group(&self, group: &str, plural: &str) -> Option<&Mirror> {
        let mut candidates = self
            .kinds
            .get(plural)
            .into_iter()
            .flatten()
            .chain(&self.pass_through);
        candidates.find(|it| it.resource.group == group && it.resource.plural == plural)
    }

    /// Returns the `APIResourceList`. It omits short names, because kubectl warns about each one that two groups share.
    pub(crate) fn discovery(&self) -> Value {
        let mut resources = Vec::new();
        for mirror in self.all() {
            let resource = &mirror.resource;
            let suffix = if mirror.owns_plural {
                String::new()
            } else {
                format!(".{}", resource.group)
            };
            let name = format!("{}{suffix}", resource.plural);
            let mut categories = vec!["clusternet.shadow"];
            categories.extend((mirror.source == Source::Unknown).then_some(super::UNKNOWN_CATEGORY));
            resources.push(json!({
                "name": name, "singularName": format!("{}{suffix}", resource.kind.to_lowercase()),
                "namespaced": resource.namespaced, "group": resource.group, "version": resource.version,
                "kind": resource.kind, "verbs": ALL_VERBS, "categories": categories,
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

/// Returns the discovered resources that can be templates, and the group versions with a resource that cannot.
pub(crate) fn select(resources: &[DiscoveredResource]) -> (Vec<Mirror>, BTreeSet<String>) {
    let (mut mirrors, mut excluded) = (Vec::new(), BTreeSet::new());
    for discovered in resources.iter().filter(|it| !is_skipped(&it.resource.group)) {
        let resource = &discovered.resource;
        let has = |verb: &str| discovered.verbs.iter().any(|candidate| candidate == verb);
        if !has("create") || resource.kind.is_empty() {
            excluded.insert(resource.api_version());
        } else if has("get") && !resource.plural.contains('/') {
            mirrors.push(Mirror::from_discovered(discovered, Source::Discovery));
        }
    }
    let pass_through = resources.iter().filter(|it| is_pass_through(&it.resource));
    mirrors.extend(pass_through.map(|discovered| Mirror::from_discovered(discovered, Source::PassThrough)));
    (mirrors, excluded)
}

/// Matches the fleet's own stored kinds, and the reviews behind `kubectl auth can-i` and `whoami`.
fn is_pass_through(resource: &ApiResource) -> bool {
    match (&*resource.group, &*resource.plural) {
        ("authorization.k8s.io", "selfsubjectaccessreviews")
        | ("authentication.k8s.io", "selfsubjectreviews") => true,
        (group, _) => fleet_api::is_own_group(group) && group != fleet_api::proxies::GROUP,
    }
}

pub(super) fn is_skipped(group: &str) -> bool {
    fleet_api::is_own_group(group) || matches!(group, "shadow" | "metrics.k8s.io" | "custom.metrics.k8s.io")
}

pub(crate) fn is_crd(object: &Value) -> bool {
    meta::kind(object) == "CustomResourceDefinition" && meta::gvk(object).group == "apiextensions.k8s.io"
}

/// Reduces a Manifest to what the catalog needs: its template's kind and, for a CRD template, everything but the
/// schemas.
pub(crate) fn summary(manifest: Value) -> Value {
    let (metadata, object) = (&manifest["metadata"], Manifest::view(&manifest).template());
    let label = |key| meta::label(&manifest, key).unwrap_or_default();
    let name = meta::name(&manifest);
    let plural = name.split_once('.').map_or("", |(plural, _)| plural);
    let qualified = template::qualified_name(
        label(CONFIG_GROUP),
        plural,
        meta::namespace(object),
        meta::name(object),
    );
    let is_copy = Slot::of_stored(&manifest).is_private();
    let mut summary = json!({
        "metadata": {"name": name, "namespace": metadata["namespace"], "resourceVersion": metadata["resourceVersion"]},
        "group": label(CONFIG_GROUP), "version": meta::annotation(&manifest, CONFIG_VERSION).unwrap_or(label(CONFIG_VERSION)), "kind": label(CONFIG_KIND), "plural": plural,
        "namespaced": !label(CONFIG_NAMESPACE).is_empty(), "qualified": name == qualified || is_copy,
        "copy": is_copy,
        "unknown": meta::annotation(&manifest, fleet_api::annotations::UNKNOWN_KIND).is_some(),
    });
    if is_crd(object) {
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

fn from_crd_template(summary: &Value) -> Option<Mirror> {
    parse_mirror(
        &summary["definition"],
        Source::Template(meta::name(summary).to_owned()),
    )
    .filter(|it| !it.resource.group.is_empty())
}

fn from_stored_template(summary: &Value) -> Option<Mirror> {
    parse_mirror(
        summary,
        if summary["unknown"] == true {
            Source::Unknown
        } else {
            Source::Orphaned
        },
    )
}

fn parse_mirror(names: &Value, source: Source) -> Option<Mirror> {
    let string = |field: &str| {
        names[field]
            .as_str()
            .filter(|it| !it.is_empty())
            .map(|it| it.to_owned().into())
    };
    let resource = ApiResource {
        group: string("group").unwrap_or_default(),
        version: string("version")?,
        plural: string("plural")?,
        kind: string("kind")?,
        namespaced: names["namespaced"] == true,
    };
    let strings = |field: &str| serde_json::from_value::<Vec<String>>(names[field].clone()).ok();
    (!is_skipped(&resource.group)).then(|| Mirror {
        versions: strings("versions").unwrap_or_else(|| vec![resource.version.to_string()]),
        short_names: strings("shortNames").unwrap_or_default(),
        categories: strings("categories").unwrap_or_default(),
        resource,
        has_scale: names["scale"] == true,
        source,
        owns_plural: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn discovered(
        group: &'static str,
        version: &'static str,
        plural: &'static str,
        kind: &'static str,
    ) -> DiscoveredResource {
        let verbs: &[&str] = if kind.ends_with("Review") {
            &["create"]
        } else {
            &["create", "get", "list"]
        };
        DiscoveredResource {
            resource: ApiResource::namespaced(group, version, plural, kind),
            verbs: verbs.iter().map(|verb| (*verb).to_owned()).collect(),
            short_names: Vec::new(),
            categories: Vec::new(),
            subresources: Vec::new(),
        }
    }

    fn served(resources: &[DiscoveredResource]) -> Vec<String> {
        let discovery = Catalog::build(&select(resources).0, &[], |_| None).discovery();
        let line = |it: &Value| format!("{} {}/{}", it["name"], it["group"], it["version"]).replace('"', "");
        list(&discovery["resources"]).iter().map(line).collect()
    }

    #[test]
    fn serves_preferred_versions_and_qualifies_shared_plurals() {
        assert_eq!(
            served(&[
                discovered("extensions", "v1beta1", "ingresses", "Ingress"),
                discovered("networking.k8s.io", "v1", "ingresses", "Ingress"),
                discovered("apps", "v1", "deployments", "Deployment"),
                discovered("apps", "v1beta1", "deployments", "Deployment"),
                discovered("apps", "v1beta1", "elders", "Elder"),
                discovered("apps.clusternet.io", "v1alpha1", "subscriptions", "Subscription"),
                discovered("apps.tombolo.io", "v1alpha1", "rollouts", "Rollout"),
                discovered("argoproj.io", "v1alpha1", "rollouts", "Rollout"),
                discovered("raven.openyurt.io", "v1beta1", "gateways", "Gateway"),
                discovered("networking.istio.io", "v1", "gateways", "Gateway"),
                discovered("metrics.k8s.io", "v1beta1", "pods", "PodMetrics"),
                discovered("shadow", "v1alpha1", "pods", "Pod"),
                discovered(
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
    fn ignores_a_group_with_only_subresources() {
        let mut subresource_only = discovered("subresources.example.io", "v1", "machines", "");
        subresource_only.verbs.clear();
        let resources = [
            subresource_only,
            discovered("example.io", "v1", "machines", "Machine"),
        ];
        assert_eq!(served(&resources), ["machines example.io/v1"]);
        assert_eq!(
            Vec::from_iter(select(&resources).1),
            ["subresources.example.io/v1"]
        );
    }
}
