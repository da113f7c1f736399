//! The deliveries of some clusters as one user sees them, and what each cluster lacks for them. Pure.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use machinery::builtin;
use query::{
    Deliveries, Delivery, DeliveryTerm, FieldPath, HIDDEN_APPLICATION, Pattern, Query, UNKNOWN_APPLICATION,
};
use serde_json::Value;

use super::graph::{Node, OwnerKind, Resolved};
use crate::Applications;
use crate::api::clusters::{Cluster, SyncedResource};
use crate::api::coverage::{sync_advice, sync_advice_for_kind};
use crate::sync::select::qualified_name;

#[derive(Debug, Default)]
pub(in crate::api) struct View {
    pub(super) clusters: BTreeMap<String, Arc<Resolved>>,
    pub(super) applications: Option<Arc<dyn Applications>>,
    /// The applications that the user may not read.
    pub(super) hidden: BTreeSet<Arc<str>>,
    /// The clusters in which a change was asked about whose application is unknown.
    pub(super) with_unknown_changes: Mutex<BTreeSet<String>>,
}

impl View {
    /// Returns a warning if the history that has been read may lack changes of an application.
    pub(in crate::api) fn unknown_changes(&self) -> Option<String> {
        let clusters = self.with_unknown_changes.locked();
        Some(format!(
            "some changes in {} have no known application, because no application has had their Helm release ever since, \
             or their owner is not stored: see app:\"{UNKNOWN_APPLICATION}\"",
            clusters.first()?
        ))
    }

    fn redacted<'a>(&self, delivery: &'a Delivery) -> Cow<'a, Delivery> {
        let is_hidden = |it: &Arc<str>| self.hidden.contains(it);
        if !delivery.applications.iter().any(is_hidden) {
            return Cow::Borrowed(delivery);
        }
        let readable = delivery.applications.iter().filter(|it| !is_hidden(it)).cloned();
        let applications = readable.chain([HIDDEN_APPLICATION.into()]).collect();
        Cow::Owned(Delivery {
            applications,
            ..*delivery
        })
    }
}

impl Deliveries for View {
    fn of_uid(&self, cluster: &str, uid: &str) -> Delivery {
        let delivery = self.clusters.get(cluster).and_then(|it| it.of_uid(uid));
        delivery
            .map(|it| self.redacted(it).into_owned())
            .unwrap_or_default()
    }

    fn of_object(&self, cluster: &str, object: &Value, at: Option<i64>) -> Delivery {
        let node = Node::new(object, self.applications.as_deref());
        let delivery = self
            .clusters
            .get(cluster)
            .map(|it| it.of_node(&node, at))
            .unwrap_or_default();
        if at.is_some()
            && delivery
                .applications
                .iter()
                .any(|it| &**it == UNKNOWN_APPLICATION)
        {
            self.with_unknown_changes.locked().insert(cluster.to_owned());
        }
        self.redacted(&delivery).into_owned()
    }

    fn clusters(&self) -> Vec<&str> {
        self.clusters.keys().map(String::as_str).collect()
    }

    fn uids(&self, cluster: &str, term: &DeliveryTerm) -> Vec<&str> {
        let all = self.clusters.get(cluster).into_iter().flat_map(|it| it.iter());
        let matching = all.filter(|(_, delivery)| term.holds(&self.redacted(delivery)));
        matching.map(|(uid, _)| uid).collect()
    }
}

/// Describes the first reason why the application of an object that a query includes may be wrong.
pub(super) fn first_gap(cluster: &Cluster, resolved: &Resolved, query: &Query) -> Option<String> {
    if resolved.has_unknown_claim && !cluster.is_member() {
        return Some(
            "has joined a hub, but its PediaCluster lacks spec.managedCluster: set that, or do not import a member a second time".into(),
        );
    } else if !query.counts_by_application() && !query.delivery_terms().any(DeliveryTerm::is_inherited) {
        // What has an owner is never unmanaged, whatever that owner is.
        return None;
    }
    let namespaces = query.confined_namespaces();
    let is_included = |namespace: &String| {
        let allows = |grant: &query::Grant| {
            grant.clusters.contains(&cluster.name)
                && (grant.namespaces.as_ref()).is_none_or(|it| it.contains(namespace))
        };
        namespaces.as_ref().is_none_or(|it| it.contains(&&**namespace))
            && query
                .grants
                .as_ref()
                .is_none_or(|grants| grants.iter().any(allows))
    };
    // An operator's objects lead to an application only through a custom object of it.
    let with_custom_objects = resolved.inventory.as_ref().map(|it| it.with_custom_objects());
    let asks_for_none = |patterns: &&[Pattern]| {
        let mut names = with_custom_objects
            .iter()
            .flatten()
            .chain(&[HIDDEN_APPLICATION, UNKNOWN_APPLICATION]);
        !names.any(|name| patterns.iter().any(|it| it.matches_application(name)))
    };
    let ignores_operators = query.required_applications().any(|it| asks_for_none(&it));
    let is_relevant = |owner: &OwnerKind| {
        is_included(&owner.namespace)
            && (!ignores_operators || builtin::resources().iter().any(|it| it.group == owner.group))
    };
    let mut owners = resolved
        .owner_kinds
        .iter()
        .filter(|(owner, _)| is_relevant(owner));
    let gap = owners.find_map(|(owner, is_missing)| owner_gap(cluster, owner, *is_missing));
    let mut workloads = cluster
        .resources
        .iter()
        .filter(|it| ["apps", "batch"].contains(&&*it.gvr.group));
    let gap = gap.or_else(|| workloads.find_map(resource_gap))?;
    Some(format!(
        "cannot tell the application of some objects, because it {gap}"
    ))
}

fn owner_gap(cluster: &Cluster, owner: &OwnerKind, is_missing: bool) -> Option<String> {
    let OwnerKind {
        group,
        kind,
        namespace,
    } = owner;
    let mut resources = cluster.resources.iter();
    let Some(synced) = resources.find(|it| it.gvr.group == *group && it.kind == *kind) else {
        let advice = match cluster.unsynchronized_plural(group, kind) {
            Some(plural) => sync_advice(group, plural),
            None => sync_advice_for_kind(&format!("{kind}.{group}")),
        };
        return Some(format!(
            "does not synchronize their owners of the kind {}: {advice}",
            qualified_name(kind, group)
        ));
    };
    let (included, excluded) = (
        &synced.details.include_namespaces,
        &synced.details.exclude_namespaces,
    );
    let is_left_out = !included.is_empty() && !included.contains(namespace)
        || excluded
            .iter()
            .any(|it| Pattern::glob(it).overlaps(&Pattern::exact(namespace)));
    if is_missing && synced.namespaced && is_left_out {
        let resource = qualified_name(&synced.gvr.resource, group);
        return Some(format!(
            "does not synchronize {resource} in the namespace {namespace}"
        ));
    }
    resource_gap(synced)
}

fn resource_gap(synced: &SyncedResource) -> Option<String> {
    let resource = || qualified_name(&synced.gvr.resource, &synced.gvr.group);
    if let Some(reason) = &synced.stale_reason {
        return Some(format!("has not synchronized {}, reason: {reason}", resource()));
    }
    let is_needed = |path: &&String| {
        let prunes = |field: &[&str]| {
            let field = Vec::from_iter(field.iter().copied().map(str::to_owned));
            FieldPath::parse(path).is_ok_and(|it| it.contains(&field))
        };
        prunes(&["metadata", "annotations"]) || prunes(&["metadata", "ownerReferences"])
    };
    let path = synced.details.prune_fields.iter().find(is_needed)?;
    Some(format!("does not store the field {path} of {}", resource()))
}
