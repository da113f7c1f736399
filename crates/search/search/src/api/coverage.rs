//! Computes which clusters a query searches completely, and what data the others lack. Pure.

use std::collections::BTreeSet;

use kube_http::resource::builtin;
use machinery::resource::split_api_version;
use query::{
    Clause, Condition, FieldPath, Gvr, OwnerDirection, OwnerStart, Pattern, Query, ResourceFilter, Step, Test,
};
use search_api::FLEET_RESOURCES;

use super::clusters::{Cluster, SyncedResource, VisibleClusters};
use super::convert::schema_change;
use crate::sync::select::{canonical_resource, qualified_name};

/// The maximum number of clusters that get a warning of their own.
const MAX_WARNINGS: usize = 8;
/// The size limit of one warning, so that all fit in a response's 4 KiB of warnings.
const WARNING_BYTES: usize = 400;
/// The built-in ownership chains, from dependent to owner.
const OWNER_CHAINS: [&[&str]; 4] = [
    &["v1/pods", "apps/v1/replicasets", "apps/v1/deployments"],
    &["v1/pods", "batch/v1/jobs", "batch/v1/cronjobs"],
    &["v1/pods", "apps/v1/statefulsets"],
    &["v1/pods", "apps/v1/daemonsets"],
];

/// How completely a response covers the clusters in its scope.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    pub(super) in_scope_count: usize,
    /// The number of completely searched clusters.
    pub(super) searched_count: usize,
    pub(super) warnings: Vec<String>,
    /// The names of the completely searched clusters.
    pub(super) complete: Vec<String>,
    /// The names of the clusters with missing data.
    pub(super) incomplete: Vec<String>,
}

/// Returns advice on how to synchronize a resource, given by group and plural name or as the user typed it.
pub(super) fn sync_advice(group: &str, resource: &str) -> String {
    format!(
        "add {{group: {group:?}, resources: [{resource}]}} to spec.syncResources of the ClusterSyncResources \
         {FLEET_RESOURCES} (for all members of the fleet) or of a PediaCluster"
    )
}

/// The [`sync_advice`] for a word such as `ingress`, `cm` or `widgets.example.io`.
pub(super) fn sync_advice_for_kind(word: &str) -> String {
    let word = word.to_ascii_lowercase();
    let (name, group) = word.split_once('.').unwrap_or((&word, "GROUP"));
    let built_in = builtin::all().iter().find(|descriptor| {
        (group == "GROUP" || descriptor.group == group)
            && (descriptor.plural == name
                || descriptor.singular == name
                || descriptor.short_names.iter().any(|short| short == name))
    });
    built_in.map_or_else(
        || sync_advice(group, name),
        |it| sync_advice(&it.group, &it.plural),
    )
}

fn gvr(group: &str, version: &str, resource: &str) -> Gvr {
    Gvr {
        group: group.to_owned(),
        version: version.to_owned(),
        resource: resource.to_owned(),
    }
}

fn parse_gvr(path: &str) -> Gvr {
    let (api_version, resource) = path.rsplit_once('/').unwrap_or_default();
    let (group, version) = split_api_version(api_version);
    gvr(group, version, resource)
}

/// The resource, if a filter names one.
fn exact_resource(filter: &ResourceFilter) -> Option<Gvr> {
    let version = filter.version.as_deref().unwrap_or_default();
    Some(gvr(filter.group.as_ref()?, version, filter.resource.as_ref()?))
}

/// The resources that an owner search starts from or passes through.
fn owner_resources(query: &Query) -> Vec<Gvr> {
    let Some(owner) = &query.owner else {
        return Vec::new();
    };
    let start = match &owner.start {
        OwnerStart::Uid(_) => None,
        OwnerStart::Name { resource, .. } => Some(resource),
    };
    let mut resources = Vec::from_iter(start.and_then(exact_resource));
    for chain in OWNER_CHAINS
        .iter()
        .flat_map(|chain| chain.windows(usize::from(owner.seniority) + 2))
    {
        let mut chain: Vec<Gvr> = chain.iter().copied().map(parse_gvr).collect();
        if owner.direction == OwnerDirection::ToDependents {
            chain.reverse();
        }
        if start.is_none_or(|start| start.matches(&chain[0]))
            && query.includes_resource(&chain[chain.len() - 1])
        {
            // A search for the dependents of a UID does not read the owner itself, so the owner's resource is not
            // needed.
            let skipped = usize::from(start.is_none() && owner.direction == OwnerDirection::ToDependents);
            resources.extend(chain.into_iter().skip(skipped));
        }
    }
    resources
}

/// The data that a query requires from each cluster.
struct Requirements<'a> {
    visible_clusters: &'a VisibleClusters,
    query: &'a Query,
    /// The resource and version that all objects are converted to.
    served_gvr: Option<&'a Gvr>,
    /// The resources that can appear in the result, in any version.
    included: BTreeSet<(String, String)>,
    /// The resources that a cluster must synchronize if it serves them.
    required: BTreeSet<(String, String)>,
}

fn group_resource(gvr: &Gvr) -> (String, String) {
    (gvr.group.clone(), gvr.resource.clone())
}

/// Computes the coverage of each cluster that a query includes and is granted.
pub(super) fn compute(
    visible_clusters: &VisibleClusters,
    query: &Query,
    served_gvr: Option<&Gvr>,
) -> Coverage {
    let built_in = builtin::all()
        .iter()
        .map(|it| gvr(&it.group, &it.version, &it.plural));
    let included: Vec<Gvr> = (visible_clusters.resources().into_keys().cloned())
        .chain(built_in)
        .chain(query.resources.iter().filter_map(exact_resource))
        .filter(|gvr| query.includes_resource(gvr))
        .collect();
    let without_grants = Query {
        grants: None,
        ..query.clone()
    };
    let tests: Vec<&Test> = query
        .filters
        .iter()
        .flat_map(|filter| filter.test.leaves())
        .collect();
    // Pods are always required. So is any resource that the query requests by name, either with `kind:` or through a
    // resource filter that does not cover its whole group.
    let is_required = |candidate: &&Gvr| {
        tests.iter().any(
            |test| matches!(test, Test::Resource(kinds) if ResourceFilter::any_matches(kinds, candidate)),
        ) || !without_grants.includes_resource(&gvr(&candidate.group, &candidate.version, ""))
            || candidate.group.is_empty() && candidate.resource == "pods"
    };
    let requirements = Requirements {
        visible_clusters,
        query,
        served_gvr,
        included: included.iter().map(group_resource).collect(),
        required: included
            .iter()
            .filter(is_required)
            .chain(&owner_resources(query))
            .map(group_resource)
            .collect(),
    };
    let in_scope = Vec::from_iter(
        visible_clusters
            .iter()
            .filter(|it| query.includes_cluster(&it.name)),
    );
    let mut coverage = Coverage {
        in_scope_count: in_scope.len(),
        searched_count: in_scope.len(),
        complete: in_scope.iter().map(|it| it.name.clone()).collect(),
        ..Coverage::default()
    };
    let gaps = in_scope
        .iter()
        .filter_map(|it| Some((it.name.clone(), requirements.first_gap(it)?)));
    coverage.add_gaps(gaps.collect());
    coverage
}

impl Coverage {
    /// Marks clusters as incomplete, with a warning for each that was complete.
    pub(super) fn add_gaps(&mut self, mut gaps: Vec<(String, String)>) {
        let complete = BTreeSet::from_iter(&self.complete);
        gaps.retain(|(name, _)| complete.contains(name));
        let names = BTreeSet::from_iter(gaps.iter().map(|(name, _)| name.clone()));
        self.complete.retain(|name| !names.contains(name));
        self.searched_count -= names.len();
        self.incomplete.extend(names);
        let overflow = Vec::from_iter(gaps.drain(gaps.len().min(MAX_WARNINGS)..).map(|(name, _)| name));
        let overflow = (!overflow.is_empty()).then(|| {
            format!(
                "{} more clusters may be incomplete (see kubectl get pediaclusters): {}",
                overflow.len(),
                overflow.join(", ")
            )
        });
        let truncate = |text: String| match text.floor_char_boundary(WARNING_BYTES) {
            end if end < text.len() => format!("{}...", &text[..end]),
            _ => text,
        };
        let warnings = gaps.into_iter().map(|(name, gap)| format!("{name} {gap}"));
        self.warnings.extend(warnings.chain(overflow).map(truncate));
    }
}

impl Requirements<'_> {
    /// Describes the first gap in a cluster's data.
    fn first_gap(&self, cluster: &Cluster) -> Option<String> {
        if let Some(reason) = &cluster.unhealthy_reason {
            return Some(format!(
                "is not ready and the resources obtained may be inaccurate, reason: {reason}"
            ));
        }
        let stored: BTreeSet<_> = cluster
            .resources
            .iter()
            .map(|it| group_resource(&it.gvr))
            .collect();
        let mut absent = self
            .required
            .difference(&stored)
            .filter(|(group, resource)| cluster.may_serve(group, resource));
        if let Some((group, resource)) = absent.next() {
            let others: String = absent
                .map(|(group, resource)| format!(", {}", qualified_name(resource, group)))
                .collect();
            return Some(format!(
                "does not synchronize {}{others}: {}",
                qualified_name(resource, group),
                sync_advice(group, resource)
            ));
        }
        if let Some(served_gvr) = self
            .served_gvr
            .filter(|served_gvr| !stored.contains(&group_resource(served_gvr)))
            && let Some(SyncedResource { gvr, .. }) = cluster
                .resources
                .iter()
                .find(|it| canonical_resource(&it.gvr) == canonical_resource(served_gvr))
        {
            return Some(format!(
                "has these objects as {}: query that resource instead",
                qualified_name(&gvr.resource, &gvr.group)
            ));
        }
        let mut needed = stored
            .iter()
            .filter(|it| self.included.contains(it) || self.required.contains(it));
        needed.find_map(|name @ (group, plural)| {
            let stored = cluster
                .resources
                .iter()
                .filter(|it| it.gvr.group == *group && it.gvr.resource == *plural);
            let searched_versions: Vec<&SyncedResource> = match self
                .served_gvr
                .filter(|served_gvr| group_resource(served_gvr) == *name)
            {
                Some(served_gvr) => Vec::from_iter(self.visible_clusters.source_version(cluster, served_gvr)),
                None if !self.included.contains(name) => stored.clone().collect(),
                None => stored
                    .clone()
                    .filter(|it| self.query.includes_resource(&it.gvr))
                    .collect(),
            };
            let resource = qualified_name(plural, group);
            if searched_versions.is_empty() {
                let versions: Vec<&str> = stored.map(|it| it.gvr.version.as_str()).collect();
                return Some(format!(
                    "has {resource} only in {}: query that version instead",
                    versions.join(", ")
                ));
            }
            searched_versions
                .iter()
                .find_map(|synced| self.resource_gap(cluster, synced, &resource))
        })
    }

    fn resource_gap(&self, cluster: &Cluster, synced: &SyncedResource, resource: &str) -> Option<String> {
        if let Some(reason) = &synced.stale_reason {
            return Some(format!(
                "has not synchronized {resource} and the resources obtained may be inaccurate, reason: {reason}"
            ));
        }
        let (details, namespaces) = (&synced.details, self.query.requested_namespaces());
        let excluded: Vec<Pattern> = details
            .exclude_namespaces
            .iter()
            .map(|it| Pattern::glob(it))
            .collect();
        let is_excluded = |requested: &&Pattern| {
            let is_included = |name: &String| requested.as_exact() == Some(name);
            excluded.iter().any(|it| it.overlaps(requested))
                || !details.include_namespaces.is_empty()
                    && !details.include_namespaces.iter().any(is_included)
        };
        if let Some(pattern) = namespaces.into_iter().find(is_excluded) {
            let name = pattern.parts().join("*");
            return Some(format!(
                "does not synchronize {resource} in the namespace {name}: see includeNamespaces and excludeNamespaces of its PediaCluster"
            ));
        }
        if let Some(count) = details.unstored_count {
            let may_see = |object: &&String| {
                let namespace = object.split_once('/').unwrap_or_default().0;
                let grants = self.query.grants.as_ref();
                grants.is_none_or(|grants| {
                    grants
                        .iter()
                        .any(|it| it.allows(&cluster.name, &synced.gvr, namespace))
                })
            };
            let names: String = details
                .unstored_objects
                .iter()
                .filter(may_see)
                .map(|it| format!(" {it}"))
                .collect();
            return Some(format!(
                "has {resource} that cannot be stored ({count}){}{names}",
                if names.is_empty() { "" } else { ":" }
            ));
        }
        let tests_secret_value = |clause: &Clause| {
            clause.condition != Condition::Exists
                && matches!(clause.path.steps(), [Step::Key(key), ..] if key == "data")
        };
        if resource == "secrets"
            && !cluster.has_secret_values
            && self.query.fields_to_check.iter().any(tests_secret_value)
        {
            return Some(
                "does not store the values of secrets: see syncSecretValues of its PediaCluster".into(),
            );
        }
        // Filters run against the stored form of an object. They can miss objects if that form has pruned fields, or
        // uses a schema that differs between versions.
        let changed_schema = schema_change(&synced.gvr);
        if changed_schema.is_none() && details.prune_fields.is_empty() {
            return None;
        }
        let fields = self.query.fields_read_in(&synced.kind);
        // A comparison reads every field outside `status`, so pruning any of them affects it. Its first request is
        // exempt, because that request reads only metadata to identify the object.
        let is_compared = |path: &FieldPath| {
            let is_status = matches!(path.steps(), [Step::Key(key), ..] if key == "status");
            self.query.is_comparison && !self.query.only_metadata && !is_status
        };
        let mut pruned = details
            .prune_fields
            .iter()
            .filter_map(|path| FieldPath::parse(path).ok());
        if let Some(path) =
            pruned.find(|path| is_compared(path) || fields.iter().any(|field| path.contains(field)))
        {
            return Some(format!(
                "does not store the field {path} of {resource}: see pruneFields of its PediaCluster"
            ));
        }
        let change = changed_schema?;
        let is_old = synced.gvr.version == change.old_version;
        let missing_fields = if is_old {
            change.new_fields
        } else {
            change.old_fields
        };
        let named = self.query.explicit_fields();
        let paths = named
            .iter()
            .filter(|keys| keys.first().is_some_and(|key| key != "metadata"));
        let field = paths
            .map(|keys| format!(".{}.", keys.join(".")))
            .find_map(|path| {
                missing_fields
                    .split_whitespace()
                    .find(|field| path.contains(&format!(".{field}.")))
            })?;
        Some(format!(
            "has {resource} in {}, where the field {field} differs: search it by that version's fields",
            synced.gvr.version
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use query::{Context, Grant};
    use serde_json::{Value, json};

    use super::*;

    /// A healthy cluster that stores `resources`, each with the same `details`, and also serves `others`.
    fn cluster(name: &str, resources: &str, others: &str, details: &Value) -> Arc<Cluster> {
        let group = |path| {
            let (gvr, mut condition) = (parse_gvr(path), details.clone());
            (condition["version"], condition["status"]) = (json!(gvr.version), json!("Syncing"));
            let kind = builtin::find(&gvr.group, &gvr.version, &gvr.resource).map(|it| &*it.kind);
            json!({"group": gvr.group, "resources": [{"name": gvr.resource, "kind": kind, "syncConditions": [condition]}]})
        };
        let status = json!({
            "conditions": [{"type": "ClusterHealthy", "status": "True"}], "unsynchronizedResources": others,
            "syncResources": resources.split(' ').map(group).collect::<Value>(),
        });
        Arc::new(Cluster::from_pedia_cluster(
            &json!({"metadata": {"name": name}, "status": status}),
        ))
    }

    #[test]
    fn a_short_name_finds_every_version_of_a_kind() {
        let visible_clusters = VisibleClusters::new(vec![
            cluster(
                "new",
                "batch/v1/cronjobs policy/v1/poddisruptionbudgets",
                "",
                &json!({}),
            ),
            cluster(
                "old",
                "batch/v1beta1/cronjobs policy/v1beta1/poddisruptionbudgets",
                "",
                &json!({}),
            ),
        ]);
        for (short, plural) in [("cj", "cronjobs"), ("pdb", "poddisruptionbudgets")] {
            assert_eq!(visible_clusters.resolve_kind(short).len(), 2, "{short}");
            assert_eq!(
                visible_clusters.resolve_kind(short),
                visible_clusters.resolve_kind(plural)
            );
        }
    }

    fn query(visible_clusters: &VisibleClusters, served_gvr: Option<&Gvr>, url: &str) -> Query {
        let pairs = url.split('&').filter_map(|pair| pair.split_once('='));
        let parameters: Vec<_> = pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let context = Context {
            now: jiff::Timestamp::UNIX_EPOCH,
            cluster: None,
            cluster_labels: &[],
            namespace: None,
            raw_sql: false,
            parameterized_sql: false,
            remaining_count_by_default: false,
            resolve_kind: &|word| visible_clusters.resolve_kind(word),
        };
        let resources = Vec::from_iter(served_gvr.map(ResourceFilter::from));
        Query {
            resources,
            ..Query::parse(&parameters, &context).unwrap()
        }
    }

    /// Columns: resources stored for cluster `b` | other resources that it serves | sync details | the request's
    /// resource | its parameters | the warning.
    const GAPS: &str = r#"
        v1/pods | ingresses.networking.k8s.io | | | q=kind:ingresses | does not synchronize ingresses.networking.k8s.io: add {group: "networking.k8s.io", resources: [ingresses]} to
        v1/pods | ingresses.networking.k8s.io | | | q=web OR kind:ingresses | does not synchronize ingresses
        v1/pods | ingresses.networking.k8s.io | | | q=web |
        v1/services | pods | | | q=image:nginx | does not synchronize pods
        v1/pods | widgets.x.io | | x.io/v1/widgets | | does not synchronize widgets.x.io
        v1/pods | *.x.io | | x.io/v1/widgets | | does not synchronize widgets.x.io
        v1/pods | secrets | | x.io/v1/widgets | |
        v1/pods apps/v1/deployments | jobs.batch replicasets.apps | | v1/pods | clusters=b&ownerSeniority=1&ownerName=web&ownerGR=deployments.apps | does not synchronize replicasets.apps:
        v1/pods apps/v1/replicasets | deployments.apps | | v1/pods | clusters=b&ownerSeniority=1&ownerName=web&ownerGR=deployments.apps | does not synchronize deployments.apps:
        v1/pods | replicasets.apps | | v1/pods | clusters=b&ownerUID=u |
        v1/pods | replicasets.apps | | v1/pods | clusters=b&ownerUID=u&ownerSeniority=1 | does not synchronize replicasets.apps:
        apps/v1/replicasets | pods | | apps/v1/replicasets | clusters=b&ownerOfUID=u | does not synchronize pods:
        batch/v1beta1/cronjobs | | | batch/v1/cronjobs | |
        extensions/v1beta1/ingresses | | | networking.k8s.io/v1/ingresses | | has these objects as ingresses.extensions
        x.io/v2/widgets | | | x.io/v1/widgets | | has widgets.x.io only in v2
        x.io/v2/widgets | | "servedVersions": ["v2", "v1"] | x.io/v1/widgets | |
        x.io/v2/widgets | | "servedVersions": ["v2"] | x.io/v1/widgets | | has widgets.x.io only in v2
        networking.k8s.io/v1beta1/ingresses | | | networking.k8s.io/v1/ingresses | fieldSelector=spec.defaultBackend.service.name=a | has ingresses.networking.k8s.io in v1beta1, where the field defaultBackend
        networking.k8s.io/v1beta1/ingresses | | | | q=spec.rules.http.paths.backend.service.name:a | has ingresses.networking.k8s.io in v1beta1
        networking.k8s.io/v1beta1/ingresses | | | | q=spec.rules[host=a].http.paths.backend.service.name:a | has ingresses.networking.k8s.io in v1beta1
        networking.k8s.io/v1beta1/ingresses | | | | q=spec.rules.host:a |
        autoscaling/v1/horizontalpodautoscalers | | | | q=is:unhealthy |
        autoscaling/v1/horizontalpodautoscalers | | | | q=status.conditions.type:a | has horizontalpodautoscalers.autoscaling in v1, where the field conditions
        v1/pods v1/secrets | | | | q=data.password:aHVudGVy | does not store the values of secrets
        v1/pods v1/secrets | | | | q=data.password:* |
        autoscaling/v1/horizontalpodautoscalers | | | | countBy=spec.metrics.type | has horizontalpodautoscalers.autoscaling in v1, where the field metrics
        autoscaling/v1/horizontalpodautoscalers | | | | q=label:metrics |
        v1/pods | | "pruneFields": ["spec.containers[].env"] | | q=spec.containers[name=a].env.name:b | does not store the field spec.containers[].env of pods
        v1/pods | | "pruneFields": ["spec.containers.env"] | | q=spec.containers[env.name=b].name:a | does not store the field spec.containers.env
        v1/pods | | "pruneFields": ["spec.containers.env"] | | q=spec.containers.name:a spec.containers.env.name:b | does not store the field
        v1/pods | | "pruneFields": ["spec.containers.env"] | | countBy=spec.containers[env.name=b].name | does not store the field
        v1/pods | | "pruneFields": ["spec.containers.env"] | | q=spec.containers.name:a image:b is:healthy&countBy=status |
        v1/pods | | "pruneFields": ["spec.containers.env"] | v1/pods | compare=true | does not store the field
        v1/pods | | "pruneFields": ["spec.initContainers"] | | countBy=image | does not store the field
        v1/pods | | "pruneFields": ["status.containerStatuses"] | | q=status:Error | does not store the field
        v1/pods | | "pruneFields": ["status.containerStatuses"] | | uses=status | does not store the field
        v1/pods | | "pruneFields": ["status.containerStatuses"] | v1/pods | compare=true |
        v1/pods | | "pruneFields": ["status.conditions"] | | q=is:unhealthy | does not store the field
        v1/pods | | "pruneFields": ["status.conditions.message"] | | q=is:unhealthy |
        v1/pods | | "pruneFields": ["metadata.labels['a.io/b']"] | v1/pods | labelSelector=a.io/b=c | does not store the field metadata.labels['a.io/b']
        v1/pods | | "pruneFields": ["metadata.labels['a.io/b']"] | | q=label:a=c |
        v1/pods | | "includeNamespaces": ["web"], "excludeNamespaces": ["kube-*"] | v1/pods | namespaces=web |
        v1/pods | | "includeNamespaces": ["web"] | v1/pods | namespaces=db | does not synchronize pods in the namespace db
        v1/pods | | "excludeNamespaces": ["kube-*"] | | q=ns:kube-system | does not synchronize pods in the namespace kube-system
        v1/pods | | "excludeNamespaces": ["kube-*"] | | q=ns:web OR ns:kube-system | does not synchronize pods in the namespace kube-system
        v1/pods | | "excludeNamespaces": ["kube-*"] | | q=ns:*-system | does not synchronize pods in the namespace *-system
        v1/pods | | "excludeNamespaces": ["kube-*"] | | q=ns:team-* -ns:kube-system |
        v1/pods | | "includeNamespaces": ["web"] | | q=ns:w* | does not synchronize pods in the namespace w*
        v1/pods | | "unstoredCount": 2, "unstoredObjects": ["db/x", "web/y"] | | q=web | has pods that cannot be stored (2): db/x web/y"#;

    #[test]
    fn warns_exactly_when_data_is_missing() {
        const ALL: &str = "v1/pods apps/v1/replicasets apps/v1/deployments networking.k8s.io/v1/ingresses \
            batch/v1/cronjobs x.io/v1/widgets autoscaling/v2/horizontalpodautoscalers";
        for line in GAPS.lines().skip(1) {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            let [resources, others, details, path, url, expected] = cells.try_into().unwrap();
            let details = serde_json::from_str(&format!("{{{details}}}")).unwrap();
            let visible_clusters = VisibleClusters::new(vec![
                cluster("a", ALL, "", &json!({})),
                cluster("b", resources, others, &details),
            ]);
            let served_gvr = Some(path).filter(|path| !path.is_empty()).map(parse_gvr);
            let coverage = compute(
                &visible_clusters,
                &query(&visible_clusters, served_gvr.as_ref(), url),
                served_gvr.as_ref(),
            );
            let gaps = usize::from(!expected.is_empty());
            assert!(
                (
                    coverage.in_scope_count - coverage.searched_count,
                    coverage.warnings.len()
                ) == (gaps, gaps)
                    && coverage
                        .warnings
                        .iter()
                        .all(|it| it.starts_with(&format!("b {expected}"))),
                "{line}: {coverage:?}"
            );
        }
    }

    #[test]
    fn a_field_of_the_old_schema_is_missing_in_new_clusters() {
        let stores = |name, version| {
            cluster(
                name,
                &format!("networking.k8s.io/{version}/ingresses"),
                "",
                &json!({}),
            )
        };
        let visible_clusters = VisibleClusters::new(vec![stores("new", "v1"), stores("old", "v1beta1")]);
        for field in ["spec.backend:*", "spec.rules.http.paths.backend.serviceName:web"] {
            let coverage = compute(
                &visible_clusters,
                &query(&visible_clusters, None, &format!("q={field}")),
                None,
            );
            assert_eq!(coverage.incomplete, ["new"], "{field}");
        }
    }

    #[test]
    fn a_kind_is_namespaced_if_namespaced_in_any_cluster() {
        let scoped = |name: &str| {
            let mut cluster = Arc::into_inner(cluster(name, "x.io/v1/widgets", "", &json!({}))).unwrap();
            cluster.resources[0].namespaced = name == "b";
            Arc::new(cluster)
        };
        let (visible_clusters, widgets) = (
            VisibleClusters::new(["a", "b", "c"].map(scoped).into()),
            parse_gvr("x.io/v1/widgets"),
        );
        assert!(
            visible_clusters.resources()[&widgets].namespaced
                && visible_clusters.find_resource(&widgets).unwrap().namespaced
        );
    }

    #[test]
    fn warnings_name_only_granted_clusters_and_objects() {
        let unstored = json!({"unstoredCount": 2, "unstoredObjects": ["db/x", "web/y"]});
        let visible_clusters = VisibleClusters::new(
            ["mine", "other"]
                .map(|name| cluster(name, "v1/pods", "", &unstored))
                .into(),
        );
        let grant = Grant {
            clusters: vec!["mine".into()],
            namespaces: Some(vec!["web".into()]),
            ..Grant::default()
        };
        let coverage = compute(
            &visible_clusters,
            &Query {
                grants: Some(vec![grant]),
                ..Query::default()
            },
            None,
        );
        assert_eq!(coverage.in_scope_count, 1);
        assert_eq!(
            coverage.warnings,
            ["mine has pods that cannot be stored (2): web/y"]
        );
    }

    #[test]
    fn many_gaps_are_summarized_within_the_warning_limit() {
        let down = |number| {
            Arc::new(Cluster::from_pedia_cluster(
                &json!({"metadata": {"name": format!("{number:0>250}")}}),
            ))
        };
        let coverage = compute(
            &VisibleClusters::new((0..50).map(down).collect()),
            &Query::default(),
            None,
        );
        assert_eq!((coverage.searched_count, coverage.in_scope_count), (0, 50));
        assert!(coverage.warnings[MAX_WARNINGS].starts_with("42 more clusters"));
        assert!(coverage.warnings.concat().len() < 4_096);
    }
}
