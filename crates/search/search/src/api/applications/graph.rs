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

    fn is_same_version(&self, other: &Self) -> bool {
        self.object == other.object && self.owner == other.owner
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

/// The versions of objects that had other marks or another owner, by UID and by when they ended, in microseconds.
type Earlier = BTreeMap<String, BTreeMap<i64, Arc<Node>>>;

/// The objects by UID. It leaves out a pod whose controller it has, unless that pod owns something. Deleted objects
/// stay for a while, for the pods that outlive them and for the history.
#[derive(Debug, Default)]
pub(super) struct Graph {
    entries: BTreeMap<String, Entry>,
    earlier: Earlier,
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

    /// Notes a change, so that what the object owns keeps its application in the history before it.
    pub(super) fn put_change(&mut self, old: Node, new: &Node, at: i64) {
        if !old.is_same_version(new) {
            let versions = self.earlier.entry(old.object.uid.clone()).or_default();
            versions.insert(at, old.into());
            self.resolved = None;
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

    /// Drops the objects that were deleted before a time, and the versions that ended before it.
    pub(super) fn expire(&mut self, before: i64) {
        self.earlier.retain(|_, versions| {
            *versions = versions.split_off(&before);
            !versions.is_empty()
        });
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
            .insert(Arc::new(Resolved::new(
                &self.entries,
                self.earlier.clone(),
                inventory,
            )))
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
    objects: BTreeMap<String, (Delivery, Option<Version>)>,
    earlier: Earlier,
    /// The UIDs of StatefulSets, by the namespace and stem of their claims.
    claim_owners: BTreeMap<(String, String), String>,
    pub(super) applications: BTreeSet<Arc<str>>,
    /// The kinds that decide the delivery of other objects, and whether such an owner is not stored.
    pub(super) owner_kinds: BTreeMap<OwnerKind, bool>,
    /// Whether a live object has a [`Claim::Unknown`].
    pub(super) has_unknown_claim: bool,
}

/// The last version of an object, and whether the object still exists.
type Version = (Arc<Node>, bool);

fn unknown() -> Delivery {
    Delivery {
        applications: [UNKNOWN_APPLICATION.into()].into(),
        ..Delivery::default()
    }
}

impl Resolved {
    fn new(
        entries: &BTreeMap<String, Entry>,
        earlier: Earlier,
        inventory: Option<Arc<dyn Inventory>>,
    ) -> Self {
        let mut resolved = Self {
            inventory,
            earlier,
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
        let earlier = resolved.earlier.values().flatten();
        let earlier = Vec::from_iter(earlier.map(|(until, node)| resolved.of_node(node, Some(until - 1))));
        (resolved.applications).extend(earlier.iter().flat_map(|it| it.applications.iter().cloned()));
        resolved
    }

    /// Adds an object after its owners.
    fn add(&mut self, entries: &BTreeMap<String, Entry>, entry: &Entry, depth: usize) {
        let (node, is_live) = (&entry.node, entry.deleted_at.is_none());
        if depth > MAX_DEPTH || self.objects.contains_key(&node.object.uid) {
            return;
        }
        let claim = self.claim(node, !is_live, None);
        self.has_unknown_claim |= is_live && claim == Some(Claim::Unknown);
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
        let delivery = self.delivery(node, claim, |owner| self.of_uid(owner).cloned());
        self.applications.extend(delivery.applications.iter().cloned());
        self.objects
            .insert(node.object.uid.clone(), (delivery, Some((node.clone(), is_live))));
    }

    fn claim(&self, node: &Node, is_past: bool, at: Option<i64>) -> Option<Claim> {
        let inventory = self
            .inventory
            .as_ref()
            .filter(|_| node.pod_controller().is_none());
        inventory?.claim(&node.object, is_past, at)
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
    fn delivery(
        &self,
        node: &Node,
        claim: Option<Claim>,
        of_owner: impl FnOnce(&str) -> Option<Delivery>,
    ) -> Delivery {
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
                ..of_owner(owner).unwrap_or_else(unknown)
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

    /// Returns the delivery of any version of an object: now, or `at` a time in the history.
    pub(super) fn of_node(&self, node: &Node, at: Option<i64>) -> Delivery {
        self.of_version(node, at, 0)
    }

    fn of_version(&self, node: &Node, at: Option<i64>, depth: usize) -> Delivery {
        let last = |uid: &str| self.objects.get(uid)?.1.as_ref();
        let is_current =
            last(&node.object.uid).is_some_and(|(it, is_live)| *is_live && it.is_same_version(node));
        self.delivery(node, self.claim(node, !is_current, at), |uid| {
            let Some(time) = at.filter(|_| depth < MAX_DEPTH) else {
                return self.of_uid(uid).cloned();
            };
            let earlier = self.earlier.get(uid).and_then(|it| it.range(time + 1..).next());
            let owner = earlier.map(|it| it.1).or(last(uid).map(|it| &it.0))?;
            Some(self.of_version(owner, at, depth + 1))
        })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &Delivery)> {
        self.objects.iter().map(|(uid, it)| (&**uid, &it.0))
    }
}

#[cfg(test)]
mod tests;
