//! Which resources of a cluster are synchronized, in which versions. Pure.

use std::collections::{BTreeMap, BTreeSet};

use k8s_client::DiscoveredResource;
use kube_http::resource::builtin;
use machinery::ApiResource;
use query::Gvr;
use query::selection::{includes, is_excluded, matches_name};
use search_api::{FLEET_RESOURCES, PediaClusterSpec, SyncResources};

use super::filter::ObjectFilter;
use crate::Gates;

/// The number of versions of a custom resource that are synchronized if none is named.
const DEFAULT_VERSION_COUNT: usize = 3;
/// The group that held Ingresses and workloads until Kubernetes 1.22.
const LEGACY_GROUP: &str = "extensions";

/// Returns the canonical group and resource of a GVR. Some built-in objects are served in two groups, such as
/// Ingresses in `extensions` and `networking.k8s.io`. Both map to one name, so that each object is counted once.
pub(crate) fn canonical_resource(gvr: &Gvr) -> (&str, &str) {
    let group = match (&*gvr.group, &*gvr.resource) {
        ("events.k8s.io", "events") => "",
        (LEGACY_GROUP, "ingresses" | "networkpolicies") => "networking.k8s.io",
        (LEGACY_GROUP, "podsecuritypolicies") => "policy",
        (LEGACY_GROUP, _) => "apps",
        (group, _) => group,
    };
    (group, &gvr.resource)
}

/// A PediaCluster's `syncResources` with the referenced ClusterSyncResources, validated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Selection {
    entries: Vec<(SyncResources, ObjectFilter)>,
    /// The entries that are for all members of the fleet.
    fleet_wide: Vec<SyncResources>,
    /// The rules for every custom resource that no entry names.
    custom_resource_filter: Option<ObjectFilter>,
    ignore_leases: bool,
}

/// One resource to synchronize.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SyncTarget {
    pub(super) resource: ApiResource,
    pub(super) filter: ObjectFilter,
    /// Whether the resource is selected for all members of the fleet.
    pub(super) is_fleet_wide: bool,
}

impl SyncTarget {
    /// The namespaces that are listed and watched; `None` stands for all.
    pub(super) fn namespaces(&self) -> Vec<Option<String>> {
        let names = &self.filter.include_namespaces;
        if names.is_empty() || !self.resource.namespaced {
            return vec![None];
        }
        names.iter().cloned().map(Some).collect()
    }
}

/// A selection resolved against one cluster's discovery.
#[derive(Debug, Default)]
pub(super) struct ResolvedSelection {
    pub(super) targets: BTreeMap<Gvr, SyncTarget>,
    /// Resources that are requested but not served, as `resource.group`.
    pub(super) unserved_resources: Vec<String>,
    /// The entries of `excludeResources` that exclude nothing.
    pub(super) unmatched_patterns: Vec<String>,
    /// Resources that are served but not selected, as `resource.group`.
    pub(super) unsynchronized: BTreeSet<String>,
}

impl Selection {
    /// Validates the entries. The error names the entry and the field that is invalid.
    pub(super) fn new(
        spec: &PediaClusterSpec,
        referenced_entries: &[SyncResources],
        fleet_wide: &[SyncResources],
        gates: Gates,
    ) -> Result<Self, String> {
        let mut entries = Vec::new();
        let fleet_path = format!("ClusterSyncResources {FLEET_RESOURCES} spec.syncResources");
        for (list, path) in [
            (&spec.sync_resources[..], "spec.syncResources"),
            (referenced_entries, "ClusterSyncResources spec.syncResources"),
            (fleet_wide, &fleet_path),
        ] {
            for (index, entry) in list.iter().enumerate() {
                if entry.group == "*" && !gates.allow_sync_all_resources {
                    return Err(format!(
                        "{path}[{index}].group \"*\" needs the feature gate AllowSyncAllResources"
                    ));
                }
                let filter = ObjectFilter::new(entry, spec.sync_secret_values, gates);
                entries.push((
                    entry.clone(),
                    filter.map_err(|problem| format!("{path}[{index}].{problem}"))?,
                ));
            }
        }
        let default_filter = ObjectFilter::new(&SyncResources::default(), spec.sync_secret_values, gates)?;
        if entries
            .iter()
            .any(|(entry, _)| !entry.events_involved_resources.is_empty())
        {
            let events = SyncResources {
                resources: vec!["events".to_owned()],
                ..SyncResources::default()
            };
            entries.push((events, default_filter.clone()));
        }
        Ok(Self {
            entries,
            fleet_wide: fleet_wide.to_vec(),
            custom_resource_filter: (spec.sync_all_custom_resources && gates.allow_sync_all_custom_resources)
                .then_some(default_filter),
            ignore_leases: gates.ignore_sync_lease,
        })
    }

    /// Whether new resources in the cluster can change what is selected.
    pub(super) fn has_wildcards(&self) -> bool {
        let has_wildcard = |(entry, _): &(SyncResources, ObjectFilter)| {
            entry.group == "*" || entry.resources.iter().any(|name| name == "*")
        };
        self.custom_resource_filter.is_some() || self.entries.iter().any(has_wildcard)
    }

    pub(super) fn has_fleet_wide(&self) -> bool {
        !self.fleet_wide.is_empty()
    }

    /// The names and patterns of namespaces in all entries, each with its field.
    pub(super) fn namespaces(&self) -> BTreeSet<(&'static str, &str)> {
        let mut namespaces = BTreeSet::new();
        for (entry, _) in &self.entries {
            namespaces.extend(
                entry
                    .include_namespaces
                    .iter()
                    .map(|name| ("includeNamespaces", &**name)),
            );
            namespaces.extend(
                entry
                    .exclude_namespaces
                    .iter()
                    .map(|name| ("excludeNamespaces", &**name)),
            );
        }
        namespaces
    }

    /// Selects among the resources that a cluster serves, preferred versions first. The first entry that matches a
    /// resource decides.
    pub(super) fn select(&self, served: &[DiscoveredResource]) -> ResolvedSelection {
        let mut resources: BTreeMap<(&str, &str), Vec<&ApiResource>> = BTreeMap::new();
        for discovered in served {
            let key = (&*discovered.resource.group, &*discovered.resource.plural);
            let is_watchable = ["list", "watch"]
                .iter()
                .all(|verb| discovered.verbs.iter().any(|it| it == verb));
            if is_watchable && !(self.ignore_leases && key == ("coordination.k8s.io", "leases")) {
                resources.entry(key).or_default().push(&discovered.resource);
            }
        }
        // Detect resources in `extensions` that the cluster also serves in their current group. Synchronizing both
        // would store each object twice.
        let is_legacy_duplicate = |resource: &ApiResource| {
            resource.group == LEGACY_GROUP
                && resources
                    .keys()
                    .any(|key| *key == canonical_resource(&gvr(resource)))
        };
        let mut selected = ResolvedSelection::default();
        let all_versions = ["*".to_owned()];
        for served_versions in resources.values() {
            let mut chosen = Vec::new();
            for (entry, filter) in self.entries.iter().filter(|(entry, _)| {
                selects(entry, served_versions[0])
                    && !(entry.group == "*" && is_legacy_duplicate(served_versions[0]))
            }) {
                let requested = if entry.group == "*" {
                    &all_versions[..]
                } else {
                    &entry.versions
                };
                chosen.extend(
                    versions_to_sync(served_versions, requested)
                        .into_iter()
                        .map(|resource| (resource, filter)),
                );
            }
            if let Some(filter) = self.custom_resource_filter.as_ref().filter(|_| {
                !is_built_in_group(&served_versions[0].group) && served_versions[0].group != LEGACY_GROUP
            }) {
                chosen.extend(served_versions.iter().map(|resource| (*resource, filter)));
            }
            for (resource, filter) in chosen {
                let target = || SyncTarget {
                    resource: resource.clone(),
                    filter: filter.clone(),
                    is_fleet_wide: self.fleet_wide.iter().any(|entry| selects(entry, resource)),
                };
                selected.targets.entry(gvr(resource)).or_insert_with(target);
            }
        }
        for (entry, _) in self.entries.iter().filter(|(entry, _)| entry.group != "*") {
            let is_found = |name: &str| {
                let mut targets = selected.targets.values();
                targets.any(|it| it.resource.group == entry.group && matches_name(&it.resource, name))
            };
            let unserved_resources = entry.resources.iter().filter(|name| !is_found(name));
            let unserved_resources: Vec<String> = unserved_resources
                .map(|name| qualified_name(name, &entry.group))
                .collect();
            selected.unserved_resources.extend(unserved_resources);
        }
        for (entry, _) in &self.entries {
            let listed = || {
                resources
                    .values()
                    .map(|served_versions| served_versions[0])
                    .filter(|it| includes(&entry.group, &entry.resources, &[], it))
            };
            let unused_exclusions = entry
                .exclude_resources
                .iter()
                .filter(|name| !listed().any(|it| is_excluded(it, name)));
            selected
                .unmatched_patterns
                .extend(unused_exclusions.map(|name| format!("excludeResources={name}")));
        }
        selected.unsynchronized = served
            .iter()
            .map(|it| qualified_name(&it.resource.plural, &it.resource.group))
            .collect();
        for gvr in selected.targets.keys() {
            selected
                .unsynchronized
                .remove(&qualified_name(&gvr.resource, &gvr.group));
        }
        selected
    }
}

pub(super) fn gvr(resource: &ApiResource) -> Gvr {
    Gvr {
        group: resource.group.to_string(),
        version: resource.version.to_string(),
        resource: resource.plural.to_string(),
    }
}

/// Formats a name such as `deployments.apps` or `pods`.
pub(crate) fn qualified_name(resource: &str, group: &str) -> String {
    if group.is_empty() {
        resource.to_owned()
    } else {
        format!("{resource}.{group}")
    }
}

/// Returns whether this [`qualified_name`] must be a typo, because no cluster could serve it. That is the case if its
/// group is built in but has no such resource. It is also the case if the group is written as `core`, or includes a
/// version as in `apps/v1`.
pub(super) fn is_mistyped(name: &str) -> bool {
    let (name, group) = name.split_once('.').unwrap_or((name, ""));
    let mut built_in = builtin::all().iter().filter(|built_in| built_in.group == group);
    (group == "core" || group.contains('/') || is_built_in_group(group))
        && !built_in.any(|descriptor| {
            name == "*"
                || name.eq_ignore_ascii_case(&descriptor.plural)
                || name.eq_ignore_ascii_case(&descriptor.kind)
        })
}

fn selects(entry: &SyncResources, resource: &ApiResource) -> bool {
    includes(&entry.group, &entry.resources, &entry.exclude_resources, resource)
}

pub(crate) fn is_built_in_group(group: &str) -> bool {
    builtin::all().iter().any(|descriptor| descriptor.group == group)
}

/// Chooses the versions of a resource to synchronize. A built-in kind gets one version: the first served version that
/// is either a known stable version or a beta of one. Other kinds get the requested versions, or the first
/// `DEFAULT_VERSION_COUNT` served versions if none are requested.
fn versions_to_sync<'a>(served: &[&'a ApiResource], requested: &[String]) -> Vec<&'a ApiResource> {
    let first = served[0];
    let built_in = || {
        builtin::all()
            .iter()
            .filter(|descriptor| descriptor.group == *first.group && descriptor.plural == *first.plural)
    };
    let served = served.iter().copied();
    if built_in().next().is_some() {
        let is_known = |resource: &&ApiResource| {
            let stable = resource.version.split("beta").next().unwrap_or_default();
            built_in().any(|descriptor| descriptor.version == stable)
        };
        return served.filter(is_known).take(1).collect();
    }
    if requested.is_empty() {
        return served.take(DEFAULT_VERSION_COUNT).collect();
    }
    served
        .filter(|resource| {
            requested
                .iter()
                .any(|name| name == "*" || *name == resource.version)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn served(
        group: &'static str,
        plural: &'static str,
        kind: &'static str,
        versions: &'static str,
    ) -> Vec<DiscoveredResource> {
        let discovered = |version| DiscoveredResource {
            resource: ApiResource::namespaced(group, version, plural, kind),
            verbs: vec!["list".into(), "watch".into()],
            short_names: Vec::new(),
            categories: Vec::new(),
            subresources: Vec::new(),
        };
        versions.split(',').map(discovered).collect()
    }

    fn select(spec: Value, gates: &str, served: &[DiscoveredResource]) -> Result<ResolvedSelection, String> {
        let selection = Selection::new(
            &serde_json::from_value(spec).unwrap(),
            &[],
            &[],
            Gates::parse(gates).unwrap(),
        )?;
        Ok(selection.select(served))
    }

    #[test]
    fn chooses_versions_as_clusterpedia_does() {
        const FIVE_VERSIONS: &str = "v1,v1beta2,v1beta1,v1alpha2,v1alpha1";
        for (group, requested, offered, expected) in [
            ("apps", "v1", "v1", "v1"),
            ("apps", "v1beta1", "v1,v1beta2,v1beta1", "v1"),
            ("apps", "v1alpha1", "v1beta2,v1beta1", "v1beta2"),
            ("apps", "", "v2,v1,v1beta2", "v1"),
            ("apps", "", "v2,v1beta2", "v1beta2"),
            ("apps", "", "v2", ""),
            ("apps", "", "v2,v1alpha2", ""),
            ("test.io", "", "v1beta2,v1beta1", "v1beta1,v1beta2"),
            ("test.io", "", FIVE_VERSIONS, "v1,v1beta1,v1beta2"),
            ("test.io", "v1beta2", FIVE_VERSIONS, "v1beta2"),
            ("test.io", "v1beta2,v1alpha2", FIVE_VERSIONS, "v1alpha2,v1beta2"),
            ("test.io", "v2beta1,v1alpha2", FIVE_VERSIONS, "v1alpha2"),
            ("test.io", "v2beta1", FIVE_VERSIONS, ""),
        ] {
            let requested: Vec<&str> = requested.split_terminator(',').collect();
            let spec = json!({"syncResources": [{"group": group, "resources": ["Deployment"], "versions": requested}]});
            let selected = select(spec, "", &served(group, "deployments", "Deployment", offered)).unwrap();
            let versions: Vec<&str> = selected.targets.keys().map(|gvr| gvr.version.as_str()).collect();
            assert_eq!(versions.join(","), expected, "{group} {requested:?} of {offered}");
            assert_eq!(selected.unserved_resources.is_empty(), !expected.is_empty());
        }
    }

    #[test]
    fn the_legacy_group_is_selected_by_name_or_if_no_other_group_has_the_kind() {
        let legacy = served("extensions", "ingresses", "Ingress", "v1beta1");
        let both = [
            legacy.clone(),
            served("networking.k8s.io", "ingresses", "Ingress", "v1"),
        ]
        .concat();
        let entry = |group| json!({"syncResources": [{"group": group, "resources": ["*"]}]});
        let custom = json!({"syncResources": [], "syncAllCustomResources": true});
        for (spec, served, expected) in [
            (entry("*"), &both, "networking.k8s.io"),
            (entry("*"), &legacy, "extensions"),
            (entry("extensions"), &both, "extensions"),
            (custom, &both, ""),
        ] {
            let gates = "AllowSyncAllResources=true,AllowSyncAllCustomResources=true";
            let selected = select(spec, gates, served).unwrap();
            assert_eq!(
                Vec::from_iter(selected.targets.keys().map(|gvr| &*gvr.group)).join(","),
                expected
            );
        }
    }

    #[test]
    fn expands_wildcards_behind_their_gates() {
        let all = [
            served("", "pods", "Pod", "v1"),
            served("", "events", "Event", "v1"),
            served("coordination.k8s.io", "leases", "Lease", "v1"),
            served("test.io", "widgets", "Widget", "v1"),
        ]
        .concat();
        let everything = json!({"syncResources": [{"group": "*", "resources": ["*"]}]});
        let custom = json!({"syncResources": [], "syncAllCustomResources": true});
        for (spec, gates, expected) in [
            (
                json!({"syncResources": [{"group": "", "resources": ["*"], "excludeResources": ["events"]}]}),
                "",
                "pods",
            ),
            (
                json!({"syncResources": [{"group": "", "resources": ["pods"], "eventsInvolvedResources": ["*"]}]}),
                "",
                "events pods",
            ),
            (
                everything.clone(),
                "AllowSyncAllResources=true",
                "events pods leases widgets",
            ),
            (
                everything.clone(),
                "AllowSyncAllResources=true,IgnoreSyncLease=true",
                "events pods widgets",
            ),
            (
                json!({"syncResources": [{"group": "*", "resources": ["*"], "excludeResources": ["*.test.io", "Ev*"]}]}),
                "AllowSyncAllResources=true",
                "pods leases",
            ),
            (custom.clone(), "", ""),
            (custom, "AllowSyncAllCustomResources=true", "widgets"),
        ] {
            let selected = select(spec.clone(), gates, &all).unwrap();
            let names: Vec<&str> = selected.targets.keys().map(|gvr| gvr.resource.as_str()).collect();
            assert_eq!(names.join(" "), expected, "{spec} {gates}");
        }
        assert!(
            select(everything, "", &all)
                .unwrap_err()
                .contains("AllowSyncAllResources")
        );
    }
}
