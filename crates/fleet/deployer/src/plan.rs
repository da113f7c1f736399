//! Lists the objects that a Description specifies and those it has applied. Pure.

use std::collections::BTreeSet;

use deletion::Identity;
pub use deletion::ObjectId;
pub use deletion::marks::owner;
use fleet_api::annotations;
use fleet_api::apps::Description;
use fleet_api::entry::{Entry, Reference};
use fleet_api::index;
use k8s_client::ObjectKey;
use machinery::meta;
use serde_json::Value;

use crate::outcome::Problem;

/// One entry of a Description's `spec.raw`.
#[derive(Debug, Clone, PartialEq)]
pub struct DesiredEntry {
    pub id: ObjectId,
    /// The object itself, a reference to it or its sealed form.
    pub entry: Entry,
    /// A hash of the entry's text.
    pub fingerprint: u64,
}

/// Returns the entries that are references.
pub(crate) fn references(entries: &[DesiredEntry]) -> Vec<&Reference> {
    let references = entries.iter().filter_map(|it| match &it.entry {
        Entry::Reference(reference) => Some(reference),
        Entry::Object(_) | Entry::Sealed(_) => None,
    });
    references.collect()
}

/// Returns the [identities](ObjectId::identity) of objects.
pub(crate) fn identities<'a>(ids: impl IntoIterator<Item = &'a ObjectId>) -> BTreeSet<Identity<'a>> {
    ids.into_iter().map(ObjectId::identity).collect()
}

/// Appends those of `more` that are not in the list yet.
fn add_new(all: &mut Vec<ObjectId>, more: impl IntoIterator<Item = ObjectId>) {
    let more = Vec::from_iter(more);
    let mut known = identities(&*all);
    let new = Vec::from_iter(more.iter().filter(|it| known.insert(it.identity())).cloned());
    all.extend(new);
}

/// Returns a Description's entries in order, and a problem for each undecodable one. Of two entries for one object, the
/// later wins.
pub fn entries(description: &Value) -> (Vec<DesiredEntry>, Vec<Problem>) {
    let mut all: Vec<DesiredEntry> = Vec::new();
    let mut problems = Vec::new();
    for (index, raw) in index::own_entries(description).iter().enumerate() {
        match Entry::read(raw) {
            Err(cause) => problems.push(Problem::Undecodable { index, cause }),
            Ok(entry) => {
                let id = ObjectId::from_feed(&entry.feed());
                let fingerprint = crate::drift::hash_of(raw);
                all.push(DesiredEntry {
                    id,
                    entry,
                    fingerprint,
                });
            }
        }
    }
    let mut seen = BTreeSet::new();
    let mut is_last = Vec::from_iter(all.iter().rev().map(|it| seen.insert(it.id.identity())));
    all.retain(|_| is_last.pop().unwrap_or(true));
    (all, problems)
}

pub fn ids(entries: &[DesiredEntry]) -> Vec<ObjectId> {
    entries.iter().map(|entry| entry.id.clone()).collect()
}

/// Returns the objects, or the Helm releases, that a Description specifies.
pub fn desired_ids(description: &Value) -> Vec<ObjectId> {
    if Description::view(description).is_helm() {
        crate::release::for_description(description)
    } else {
        let mut all = ids(&entries(description).0);
        // Until its index is known, it keeps all that it had.
        if index::reference(description).is_some() {
            add_new(&mut all, recorded(description));
        }
        all
    }
}

/// Returns the value of the owned-by annotation.
pub fn owner_annotation(description: &ObjectKey) -> String {
    format!("{}.{}", description.namespace, description.name)
}

/// Returns whether a change to a Description needs a reconcile. A change to its status does not.
pub fn needs_reconcile(old: Option<&Value>, new: Option<&Value>) -> bool {
    let (Some(old), Some(new)) = (old, new) else {
        return true;
    };
    old["spec"] != new["spec"]
        || meta::generation(old) != meta::generation(new)
        || meta::is_deleting(old) != meta::is_deleting(new)
        || !meta::finalizers(old).eq(meta::finalizers(new))
        || meta::uid(old) != meta::uid(new)
        || meta::annotation(old, annotations::HEALTH_CHECKS)
            != meta::annotation(new, annotations::HEALTH_CHECKS)
        || fleet_api::terms::ANNOTATIONS
            .iter()
            .chain([
                &distribution::rollout::sync_windows::ANNOTATION,
                &fleet_api::drops::PROGRESS,
            ])
            .any(|it| meta::annotation(old, it) != meta::annotation(new, it))
        || fleet_api::teams::of(old) != fleet_api::teams::of(new)
}

/// Returns the objects in a Description's status or in `owned` that are no longer desired.
pub fn leftovers(
    description: &Value,
    owned: impl IntoIterator<Item = ObjectId>,
    desired: &[ObjectId],
) -> Vec<ObjectId> {
    let mut all: Vec<ObjectId> = recorded(description);
    add_new(&mut all, owned);
    let desired = identities(desired);
    all.retain(|id| !desired.contains(&id.identity()));
    all
}

/// Returns the reason to keep objects that the hub has no record of, if any. Either a ManagedCluster in the namespace
/// has the hold annotation, or there is none and the hub may not know the member yet.
pub fn hold_reason(clusters: &[Value]) -> Option<&str> {
    if clusters.is_empty() {
        return Some("the hub has no ManagedCluster for it");
    }
    clusters
        .iter()
        .find_map(|cluster| meta::annotation(cluster, annotations::HOLD_ORPHANS))
}

/// Returns the objects that `old` lists and `new` does not.
pub fn dropped(old: &Value, new: &Value) -> Vec<ObjectId> {
    if Description::view(old).spec().raw() == Description::view(new).spec().raw() {
        return Vec::new();
    }
    let (old, new) = (ids(&entries(old).0), ids(&entries(new).0));
    let new = identities(&new);
    old.into_iter()
        .filter(|id| !new.contains(&id.identity()))
        .collect()
}

/// Returns every object that a Description may have applied: those in its spec, in its status and in `owned`.
pub fn managed_ids(description: &Value, owned: impl IntoIterator<Item = ObjectId>) -> Vec<ObjectId> {
    let mut all = desired_ids(description);
    add_new(&mut all, leftovers(description, owned, &[]));
    all
}

/// Returns the objects in a Description's status.
pub fn recorded(description: &Value) -> Vec<ObjectId> {
    Description::view(description)
        .status()
        .manifest_statuses()
        .as_slice()
        .iter()
        .filter_map(ObjectId::from_json)
        .filter(|_| !Description::view(description).is_helm())
        .collect()
}

#[cfg(test)]
mod tests;
