//! Looks up an informer's objects by keys that are derived from them: a label, a node, an owner.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use clock::MutexExt as _;
use serde_json::Value;

use crate::{Cache, Changes, ObjectKey};

/// The objects of an informer by their index keys. It catches up at each lookup, so it never lags behind the informer.
pub struct Index<K, V = Arc<Value>> {
    informer: Cache,
    keys: fn(&Value) -> Vec<K>,
    derive: fn(&Arc<Value>) -> V,
    state: Mutex<State<K, V>>,
}

struct State<K, V> {
    changes: Changes,
    objects: BTreeMap<K, BTreeMap<ObjectKey, V>>,
}

impl<K, V> fmt::Debug for Index<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Index").field(&self.informer).finish()
    }
}

impl<K: Ord> Index<K> {
    /// Indexes each object under the keys that `keys` returns for it.
    pub fn new(informer: &Cache, keys: fn(&Value) -> Vec<K>) -> Self {
        Self::with_values(informer, keys, Arc::clone)
    }
}

impl<K: Ord, V: Clone> Index<K, V> {
    /// Like [`Index::new`], but stores the result of `derive`, which is computed once per change.
    pub fn with_values(informer: &Cache, keys: fn(&Value) -> Vec<K>, derive: fn(&Arc<Value>) -> V) -> Self {
        Self {
            informer: informer.clone(),
            keys,
            derive,
            state: Mutex::new(State {
                changes: informer.subscribe(),
                objects: BTreeMap::new(),
            }),
        }
    }

    /// Releases the old states of changed objects, which an index holds until its next lookup.
    pub fn catch_up(&self) {
        drop(self.current());
    }

    /// Returns the objects with a key, ordered by namespace and name.
    pub fn find(&self, key: &K) -> Vec<V> {
        let state = self.current();
        let found = state.objects.get(key).into_iter();
        found.flat_map(BTreeMap::values).cloned().collect()
    }

    pub fn has(&self, key: &K) -> bool {
        self.current().objects.contains_key(key)
    }

    /// Returns the object keys of the objects with any of these index keys.
    pub fn keys(&self, keys: &[K]) -> BTreeSet<ObjectKey> {
        let state = self.current();
        let found = keys.iter().filter_map(|key| state.objects.get(key));
        found.flat_map(BTreeMap::keys).cloned().collect()
    }

    fn current(&self) -> MutexGuard<'_, State<K, V>> {
        let mut state = self.state.locked();
        while let Some(change) = state.changes.try_next() {
            for key in change.old.iter().flat_map(|old| (self.keys)(old)) {
                if let Some(objects) = state.objects.get_mut(&key) {
                    objects.remove(&change.key);
                    if objects.is_empty() {
                        state.objects.remove(&key);
                    }
                }
            }
            if let Some(new) = &change.new {
                let value = (self.derive)(new);
                for key in (self.keys)(new) {
                    let objects = state.objects.entry(key).or_default();
                    objects.insert(change.key.clone(), value.clone());
                }
            }
        }
        state
    }
}
