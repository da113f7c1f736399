//! The ownership graph. It holds only objects that have owners or are being deleted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use smol_str::SmolStr;
use storage_api::{Key, Object, Resource};

/// How many UIDs of deleted objects to remember. If an owner's kind is no longer served, its UID is the only way to
/// tell that the owner was deleted.
const MAX_DELETED_UIDS: usize = 4_096;

/// Dependents by owner, and terminating owners that wait for their dependents.
#[derive(Debug, Default)]
pub(super) struct OwnerGraph {
    /// Pairs of an owner's UID and a dependent.
    dependents: BTreeSet<(SmolStr, Key)>,
    /// The UIDs of each dependent's owners.
    owners: BTreeMap<Key, Box<[SmolStr]>>,
    terminating_by_uid: BTreeMap<SmolStr, Key>,
    deleted_uids: BTreeSet<SmolStr>,
    deleted_order: VecDeque<SmolStr>,
}

impl OwnerGraph {
    /// Records an added or modified object, and appends the affected keys to `dirty`.
    pub(super) fn put(&mut self, object: &Object, dirty: &mut Vec<Key>) {
        let key = &object.key;
        let owners: Box<[SmolStr]> = object.metadata.owners().map(SmolStr::new).collect();
        let old_owners = self.owners.get(key).cloned().unwrap_or_default();
        if owners != old_owners {
            self.remove_owner_edges(key);
            for owner in &owners {
                self.dependents.insert((owner.clone(), key.clone()));
            }
            if !owners.is_empty() {
                self.owners.insert(key.clone(), owners);
                dirty.push(key.clone());
            }
        }
        // A terminating owner may have lost the last dependent that blocks it.
        dirty.extend(
            old_owners
                .iter()
                .filter_map(|owner| self.terminating_by_uid.get(owner).cloned()),
        );
        if object.metadata.deleting {
            self.terminating_by_uid
                .insert(object.metadata.uid().into(), key.clone());
            dirty.push(key.clone());
        }
    }

    /// Records a deletion, and appends the affected keys to `dirty`.
    pub(super) fn remove(&mut self, object: &Object, dirty: &mut Vec<Key>) {
        let uid = object.metadata.uid();
        self.terminating_by_uid.remove(uid);
        if let Some(owners) = self.owners.get(&object.key) {
            dirty.extend(
                owners
                    .iter()
                    .filter_map(|owner| self.terminating_by_uid.get(owner).cloned()),
            );
        }
        self.remove_owner_edges(&object.key);
        dirty.extend(self.dependents_of(uid));
        if !uid.is_empty() && self.deleted_uids.insert(uid.into()) {
            self.deleted_order.push_back(uid.into());
            if self.deleted_order.len() > MAX_DELETED_UIDS
                && let Some(oldest) = self.deleted_order.pop_front()
            {
                self.deleted_uids.remove(&oldest);
            }
        }
    }

    /// Forgets all objects of a resource.
    pub(super) fn reset(&mut self, resource: &Resource) {
        let keys: Vec<Key> = self
            .owners
            .keys()
            .filter(|key| key.resource == *resource)
            .cloned()
            .collect();
        for key in keys {
            self.remove_owner_edges(&key);
        }
        self.terminating_by_uid.retain(|_, key| key.resource != *resource);
    }

    /// Every object that has owners.
    pub(super) fn objects_with_owners(&self) -> impl Iterator<Item = Key> {
        self.owners.keys().cloned()
    }

    /// The objects with an owner reference to this UID.
    pub(super) fn dependents_of(&self, uid: &str) -> Vec<Key> {
        let first = (SmolStr::new(uid), Key::new(&"".into(), "", ""));
        self.dependents
            .range(first..)
            .take_while(|(owner_uid, _)| owner_uid.as_str() == uid)
            .map(|(_, dependent)| dependent.clone())
            .collect()
    }

    /// An object's terminating owners, transitively.
    pub(super) fn deleting_ancestors(&self, key: &Key) -> BTreeSet<Key> {
        let (mut ancestors, mut to_visit) = (BTreeSet::new(), vec![key]);
        while let Some(key) = to_visit.pop() {
            let owners = self.owners.get(key).into_iter().flatten();
            let deleting = owners.filter_map(|uid| self.terminating_by_uid.get(uid));
            to_visit.extend(deleting.filter(|owner| ancestors.insert((*owner).clone())));
        }
        ancestors
    }

    /// Whether an object is known to have been deleted.
    pub(super) fn is_deleted(&self, uid: &str) -> bool {
        self.deleted_uids.contains(uid)
    }

    fn remove_owner_edges(&mut self, key: &Key) {
        let Some(owners) = self.owners.remove(key) else {
            return;
        };
        for owner in &owners {
            self.dependents.remove(&(owner.clone(), key.clone()));
        }
    }
}
