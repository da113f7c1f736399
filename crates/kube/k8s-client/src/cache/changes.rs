//! The changes of a cache that one subscriber has not read yet.

use std::collections::{BTreeMap, btree_map};
use std::fmt;
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use serde_json::Value;
use tokio::sync::Notify;

use super::StoredObject;
use crate::ObjectKey;

/// An object's change since its last notification. At least one of the two states is set.
#[derive(Debug, PartialEq)]
pub struct Change<T = Value> {
    pub key: ObjectKey,
    /// The state at the last notification, or `None` if the object did not exist.
    pub old: Option<Arc<T>>,
    /// The current state, or `None` if the object was deleted.
    pub new: Option<Arc<T>>,
}

impl<T> Clone for Change<T> {
    fn clone(&self) -> Self {
        Self {
            key: self.key.clone(),
            old: self.old.clone(),
            new: self.new.clone(),
        }
    }
}

impl<T> Change<T> {
    /// Returns the states that are set, the old one first.
    pub fn states(&self) -> impl Iterator<Item = &T> {
        self.old.iter().chain(&self.new).map(|state| &**state)
    }

    /// Returns the new state, or the old one after a deletion.
    pub fn object(&self) -> &Arc<T> {
        self.new
            .as_ref()
            .or(self.old.as_ref())
            .expect("a change has at least one state")
    }
}

/// An object's old and new state.
pub(crate) type OldAndNew<T> = [Option<StoredObject<T>>; 2];

pub(super) struct PendingChanges<T> {
    changes: Mutex<BTreeMap<ObjectKey, OldAndNew<T>>>,
    notify: Notify,
}

impl<T: PartialEq> PendingChanges<T> {
    pub(super) fn new(changes: BTreeMap<ObjectKey, OldAndNew<T>>) -> Self {
        Self {
            changes: Mutex::new(changes),
            notify: Notify::new(),
        }
    }

    pub(super) fn push(&self, key: ObjectKey, [old, new]: OldAndNew<T>) {
        match self.changes.locked().entry(key) {
            btree_map::Entry::Vacant(slot) => {
                slot.insert([old, new]);
            }
            btree_map::Entry::Occupied(slot) if slot.get()[0] == new => drop(slot.remove()),
            btree_map::Entry::Occupied(mut slot) => slot.get_mut()[1] = new,
        }
        self.notify.notify_one();
    }
}

/// A subscriber's pending changes.
pub struct Changes<T = Value> {
    pub(super) pending: Arc<PendingChanges<T>>,
}

impl<T> fmt::Debug for Changes<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes")
            .field("pending", &self.pending.changes.locked().len())
            .finish()
    }
}

impl<T> Changes<T> {
    /// Waits for the next change. This is cancellation safe.
    pub async fn next(&mut self) -> Change<T> {
        self.next_as(StoredObject::get).await
    }

    pub fn try_next(&mut self) -> Option<Change<T>> {
        self.try_next_as(StoredObject::get)
    }

    pub(crate) async fn next_as<U>(&mut self, read: fn(&StoredObject<T>) -> Arc<U>) -> Change<U> {
        loop {
            if let Some(change) = self.try_next_as(read) {
                return change;
            }
            self.pending.notify.notified().await;
        }
    }

    fn try_next_as<U>(&mut self, read: fn(&StoredObject<T>) -> Arc<U>) -> Option<Change<U>> {
        let (key, states) = self.pop()?;
        let [old, new] = states.map(|it| it.as_ref().map(read));
        Some(Change { key, old, new })
    }

    /// Like [`Self::try_next`], but does not decode the old and the new state.
    pub fn pop(&mut self) -> Option<(ObjectKey, OldAndNew<T>)> {
        self.pending.changes.locked().pop_first()
    }
}
