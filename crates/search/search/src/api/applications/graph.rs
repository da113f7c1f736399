//! One cluster's objects with their marks and owners, and the [`Delivery`] that follows for each. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use machinery::json::items;
use machinery::meta::{self, OwnerReference};
use machinery::resource::split_api_version;
use query::{Delivery, UNKNOWN_APPLICATION};
use serde_json::Value;

use super::system::is_part_of_kubernetes;
use crate::{Applications, Claim, Inventory, MarkedObject};

/// Owner references may form a cycle.
const MAX_DEPTH: usize = 16;

#[derive(Debug, PartialEq)]
pub(super) struct Node {
    pub(super) object: MarkedObject,
    /// Its controller, or else its first owner.
    pub(super) owner: Option<OwnerReference>,
    is_system: bool,
    /// The names of a StatefulSet's claims, without the ordinal. It owns them, though they rarely say so.
    claim_stems: Vec<String>,
}

impl Node {
    /// Only a StatefulSet needs more than its metadata.
    pub(super) fn new(object: &Value, applications: Option<&dyn Applications>) -> Self {
        let (group, name) = (split_api_version(meta::api_version(object)).0, meta::name(object));
        let templates = items(&object["spec"]["volumeClaimTemplates"]);
        Self {
            object: MarkedObject {
                group: group.to_owned(),
                kind: meta::kind(object).to_owned(),
                namespace: meta::namespace(object).to_owned(),
                name: name.to_owned(),
                uid: meta::uid(object).to_owned(),
                marks: applications.map(|it| it.marks(object)).unwrap_or_default(),
            },
            owner: meta::owner_references(object)
                .into_iter()
                .min_by_key(|it| !it.controller),
            is_system: is_part_of_kubernetes(group, object),
            claim_stems: templates.map(|it| format!("{}-{name}", meta::name(it))).collect(),
        }
    }

    fn is(&self, kind: &str) -> bool {
        self.object.group.is_empty() && self.object.kind == kind
    }

    /// The UID of a pod's controller, which alone decides its delivery.
    fn pod_controller(&self) -> Option<&str> {
        let controller = self.owner.as_ref().filter(|it| it.controller && self.is("Pod"));
        controller.map(|it| &*it.uid)
    }

    fn owning_pod(&self) -> Option<&OwnerReference> {
        self.owner
            .as_ref()
            .filter(|it| (&*it.api_version, &*it.kind) == ("v1", "Pod"))
    }
}

#[derive(Debug)]
struct Entry {
    node: Arc<Node>,
    /// The API versions that it is stored in; none once it is deleted.
    versions: Vec<String>,
    /// In microseconds.
    deleted_at: Option<i64>,
}

/// The objects by UID. It leaves out a pod whose controller it has, unless that pod owns something. Deleted objects
/// stay for a while, for the pods that outlive them and for the history.
#[derive(Debug, Default)]
pub(super) struct Graph {
    entries: BTreeMap<String, Entry>,
    /// Unset after a change.
    resolved: Option<Arc<Resolved>>,
}

impl Graph {
    pub(super) fn put(&mut self, node: Node, version: &str) {
        let uid = &node.object.uid;
        if let Some(entry) = self.entries.get_mut(uid) {
            if !entry.versions.iter().any(|it| it == version) {
                entry.versions.push(version.to_owned());
            }
            if entry.deleted_at.take().is_some() || *entry.node != node {
                (entry.node, self.resolved) = (node.into(), None);
            }
        } else if !self.is_implied(&node) || self.resolved.as_ref().is_some_and(|it| it.of_uid(uid).is_some())
        {
            self.insert(node, vec![version.to_owned()], None);
        }
    }

    /// Adds a pod that [owns something](Self::missing_pods).
    pub(super) fn put_owner(&mut self, pod: Node) {
        if !self.entries.contains_key(&pod.object.uid) {
            self.insert(pod, vec!["v1".to_owned()], None);
        }
    }

    /// Adds an object from the history.
    pub(super) fn put_deleted(&mut self, node: Node, deleted_at: i64) {
        if !self.entries.contains_key(&node.object.uid) {
            self.insert(node, Vec::new(), Some(deleted_at));
        }
    }

    fn insert(&mut self, node: Node, versions: Vec<String>, deleted_at: Option<i64>) {
        let (uid, node) = (node.object.uid.clone(), node.into());
        self.entries.insert(
            uid,
            Entry {
                node,
                versions,
                deleted_at,
            },
        );
        self.resolved = None;
    }

    pub(super) fn delete(&mut self, uid: &str, version: &str, now: i64) {
        if let Some(entry) = self.entries.get_mut(uid) {
            entry.versions.retain(|it| it != version);
            if entry.versions.is_empty() {
                (entry.deleted_at, self.resolved) = (Some(now), None);
            }
        }
    }

    /// Drops the objects that were deleted before a time.
    pub(super) fn expire(&mut self, before: i64) {
        let count = self.entries.len();
        self.entries
            .retain(|_, it| it.deleted_at.is_none_or(|at| at >= before));
        self.resolved.take_if(|_| self.entries.len() < count);
    }

    fn is_implied(&self, pod: &Node) -> bool {
        pod.owning_pod().is_none()
            && pod
                .pod_controller()
                .is_some_and(|it| self.entries.contains_key(it))
    }

    pub(super) fn uids(&self) -> impl Iterator<Item = &String> {
        self.entries.keys()
    }

    /// Returns the namespaces and names of the pods that own an object and have been left out.
    pub(super) fn missing_pods(&self) -> BTreeSet<(String, String)> {
        let changed = self.entries.values().take_while(|_| self.resolved.is_none());
        let missing = changed.filter(|it| it.deleted_at.is_none()).filter_map(|it| {
            let pod = it
                .node
                .owning_pod()
                .filter(|pod| !self.entries.contains_key(&pod.uid))?;
            Some((it.node.object.namespace.clone(), pod.name.clone()))
        });
        missing.collect()
    }

    pub(super) fn resolve(&mut self, inventory: Option<Arc<dyn Inventory>>) -> Arc<Resolved> {
        let address = |it: &Option<Arc<dyn Inventory>>| it.as_ref().map(|it| Arc::as_ptr(it).addr());
        if let Some(resolved) = self
            .resolved
            .as_ref()
            .filter(|it| address(&it.inventory) == address(&inventory))
        {
            return resolved.clone();
        }
        // Pods that arrived before their controllers are not needed any more.
        let nodes = || self.entries.values().map(|it| &it.node);
        let owning = BTreeSet::from_iter(nodes().filter_map(|it| Some(&it.owning_pod()?.uid)));
        let implied = nodes().filter(|it| self.is_implied(it)).map(|it| &it.object.uid);
        for uid in Vec::from_iter(implied.filter(|it| !owning.contains(it)).cloned()) {
            self.entries.remove(&uid);
        }
        self.resolved
            .insert(Arc::new(Resolved::new(&self.entries, inventory)))
            .clone()
    }
}

/// The kind of an owner, and the namespace of what it owns.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OwnerKind {
    pub(super) group: String,
    pub(super) kind: String,
    pub(super) namespace: String,
}

#[derive(Debug, Default)]
pub(super) struct Resolved {
    pub(super) inventory: Option<Arc<dyn Inventory>>,
    /// By UID. An owner that is not stored has no node.
    objects: BTreeMap<String, (Delivery, Option<Arc<Node>>)>,
    /// The UIDs of StatefulSets, by the namespace and stem of their claims.
    claim_owners: BTreeMap<(String, String), String>,
    pub(super) applications: BTreeSet<Arc<str>>,
    /// The kinds that decide the delivery of other objects, and whether such an owner is not stored.
    pub(super) owner_kinds: BTreeMap<OwnerKind, bool>,
    /// Whether a live object has a [`Claim::Unknown`].
    pub(super) has_unknown_claim: bool,
    /// When the last object with a [`Claim::Unknown`] was deleted.
    pub(super) unknown_deleted_at: Option<i64>,
}

fn unknown() -> Delivery {
    Delivery {
        applications: [UNKNOWN_APPLICATION.into()].into(),
        ..Delivery::default()
    }
}

impl Resolved {
    fn new(entries: &BTreeMap<String, Entry>, inventory: Option<Arc<dyn Inventory>>) -> Self {
        let mut resolved = Self {
            inventory,
            ..Self::default()
        };
        // A claim that outlives its StatefulSet is left behind.
        for Entry { node, .. } in entries.values().filter(|it| it.deleted_at.is_none()) {
            let MarkedObject { namespace, uid, .. } = &node.object;
            let stems = node.claim_stems.iter();
            (resolved.claim_owners).extend(stems.map(|it| ((namespace.clone(), it.clone()), uid.clone())));
        }
        for entry in entries.values() {
            resolved.add(entries, entry, 0);
        }
        resolved
    }

    /// Adds an object after its owners.
    fn add(&mut self, entries: &BTreeMap<String, Entry>, entry: &Entry, depth: usize) {
        let (node, is_live) = (&entry.node, entry.deleted_at.is_none());
        if depth > MAX_DEPTH || self.objects.contains_key(&node.object.uid) {
            return;
        }
        let claim = self.claim(node, !is_live);
        if claim == Some(Claim::Unknown) {
            self.has_unknown_claim |= is_live;
            self.unknown_deleted_at = self.unknown_deleted_at.max(entry.deleted_at);
        }
        if let Some(uid) = self
            .owner_uid(node)
            .filter(|_| claim.is_none())
            .map(str::to_owned)
        {
            let owner = entries.get(&uid);
            match owner {
                Some(owner) => self.add(entries, owner, depth + 1),
                None => drop(self.objects.insert(uid, (unknown(), None))),
            }
            if let Some(reference) = node.owner.as_ref().filter(|_| is_live) {
                let kind = OwnerKind {
                    group: split_api_version(&reference.api_version).0.to_owned(),
                    kind: reference.kind.clone(),
                    namespace: node.object.namespace.clone(),
                };
                *self.owner_kinds.entry(kind).or_default() |= owner.is_none_or(|it| it.deleted_at.is_some());
            }
        }
        let delivery = self.delivery(node, claim);
        self.applications.extend(delivery.applications.iter().cloned());
        self.objects
            .insert(node.object.uid.clone(), (delivery, Some(node.clone())));
    }

    fn claim(&self, node: &Node, is_past: bool) -> Option<Claim> {
        let inventory = self
            .inventory
            .as_ref()
            .filter(|_| node.pod_controller().is_none());
        inventory?.claim(&node.object, is_past)
    }

    /// A Node's static pods and Lease belong to no application, also if Nodes are not stored.
    fn owner_uid<'a>(&'a self, node: &'a Node) -> Option<&'a str> {
        if let Some(owner) = &node.owner {
            return ((&*owner.api_version, &*owner.kind) != ("v1", "Node")).then_some(&owner.uid);
        }
        let MarkedObject { namespace, name, .. } = &node.object;
        let (stem, ordinal) = name
            .rsplit_once('-')
            .filter(|_| node.is("PersistentVolumeClaim"))?;
        ordinal.parse::<u32>().ok()?;
        self.claim_owners
            .get(&(namespace.clone(), stem.to_owned()))
            .map(String::as_str)
    }

    /// An object's own claim wins over that of its owner.
    fn delivery(&self, node: &Node, claim: Option<Claim>) -> Delivery {
        match (claim, self.owner_uid(node)) {
            (
                Some(Claim::Delivered {
                    applications,
                    is_retained,
                }),
                _,
            ) => Delivery {
                applications: applications.into(),
                is_retained,
                is_unmanaged: false,
            },
            (Some(Claim::System), _) => Delivery::default(),
            (Some(Claim::Unknown), _) => unknown(),
            (None, Some(owner)) => Delivery {
                is_unmanaged: false,
                ..self.of_uid(owner).cloned().unwrap_or_else(unknown)
            },
            (None, None) => Delivery {
                is_unmanaged: node.owner.is_none() && !node.is_system,
                ..Delivery::default()
            },
        }
    }

    pub(super) fn of_uid(&self, uid: &str) -> Option<&Delivery> {
        self.objects.get(uid).map(|it| &it.0)
    }

    /// Returns the delivery of any version of an object.
    pub(super) fn of_node(&self, node: &Node) -> Delivery {
        match self.objects.get(&node.object.uid) {
            Some((delivery, Some(stored))) if stored.object == node.object && stored.owner == node.owner => {
                delivery.clone()
            }
            Some(_) | None => self.delivery(node, self.claim(node, true)),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &Delivery)> {
        self.objects.iter().map(|(uid, it)| (&**uid, &it.0))
    }
}

#[cfg(test)]
mod tests;
