//! Looks up an informer's objects by keys that are derived from them: a label, a node, an owner.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use clock::MutexExt as _;
use serde_json::Value;

use super::REPLAY_BATCH;
use crate::cache::StoredObject;
use crate::{Cache, Changes, ObjectKey};

/// An index of an informer's objects. Each lookup first applies the informer's pending changes, so the index never
/// lags behind the informer.
pub struct Index<K, V = Arc<Value>> {
    informer: Cache,
    /// Returns the index keys of an object.
    keys: fn(&Value) -> Vec<K>,
    /// Computes the value that lookups return for an object.
    derive: Box<Derive<V>>,
    /// Whether the values of a packed informer are derived at each lookup.
    is_lazy: bool,
    state: Mutex<State<K, V>>,
}

type Derive<V> = dyn Fn(&Arc<Value>) -> V + Send + Sync;

struct State<K, V> {
    changes: Changes,
    objects: BTreeMap<K, Bucket<IndexedValue<V>>>,
}

#[derive(Clone)]
enum IndexedValue<V> {
    Derived(V),
    /// Derived at each lookup, so that the index holds no decoded JSON.
    Packed(StoredObject<Value>),
}

/// The objects under one index key. Most keys have a single object, which is stored without a map because a `BTreeMap`
/// would allocate a whole node for it.
enum Bucket<V> {
    One(Arc<ObjectKey>, V),
    Many(BTreeMap<Arc<ObjectKey>, V>),
}

impl<V: Clone> Bucket<V> {
    fn iter(&self) -> impl Iterator<Item = (&Arc<ObjectKey>, &V)> {
        let (one, many) = match self {
            Self::One(key, value) => (Some((key, value)), None),
            Self::Many(all) => (None, Some(all)),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    fn insert(&mut self, key: Arc<ObjectKey>, value: V) {
        match self {
            Self::One(old_key, old_value) => {
                *self = Self::Many([(old_key.clone(), old_value.clone()), (key, value)].into())
            }
            Self::Many(all) => drop(all.insert(key, value)),
        }
    }

    /// Removes an object. Returns `true` if it was the last, in which case the caller drops the bucket.
    fn remove(&mut self, key: &ObjectKey) -> bool {
        match self {
            Self::One(only, _) => **only == *key,
            Self::Many(all) => all.remove(key).is_some() && all.is_empty(),
        }
    }
}

impl<K, V> fmt::Debug for Index<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Index").field(&self.informer).finish()
    }
}

impl<K: Ord> Index<K> {
    /// Indexes each object under the keys that `keys` returns for it.
    pub fn new(informer: &Cache, keys: fn(&Value) -> Vec<K>) -> Self {
        Self {
            is_lazy: true,
            ..Self::with_values(informer, keys, Arc::clone)
        }
    }
}

impl<K: Ord, V: Clone> Index<K, V> {
    /// Like [`Index::new`], but stores the result of `derive`, which is computed once per change.
    pub fn with_values(
        informer: &Cache,
        keys: fn(&Value) -> Vec<K>,
        derive: impl Fn(&Arc<Value>) -> V + Send + Sync + 'static,
    ) -> Self {
        Self {
            informer: informer.clone(),
            keys,
            derive: Box::new(derive),
            is_lazy: false,
            state: Mutex::new(State {
                changes: informer.subscribe(),
                objects: BTreeMap::new(),
            }),
        }
    }

    /// Indexes the cached objects in batches, yielding between them. Without this call, the first lookup blocks its
    /// task until all objects are indexed.
    pub async fn fill(&self) {
        while self.apply_changes(&mut self.state.locked(), REPLAY_BATCH) {
            tokio::task::yield_now().await;
        }
    }

    /// Applies the pending changes now. This frees the old states of changed objects, which the index would otherwise
    /// hold until its next lookup.
    pub fn catch_up(&self) {
        drop(self.synced_state());
    }

    /// Derives an object's value again, because something else that it depends on has changed.
    pub fn refresh(&self, object_key: &ObjectKey) {
        let mut state = self.synced_state();
        let Some(object) = self.informer.get_key(object_key) else {
            return;
        };
        let item = IndexedValue::Derived((self.derive)(&object));
        for key in (self.keys)(&object) {
            let stored = match state.objects.get_mut(&key) {
                Some(Bucket::One(only, stored)) => (**only == *object_key).then_some(stored),
                Some(Bucket::Many(all)) => all.get_mut(object_key),
                None => None,
            };
            stored.into_iter().for_each(|it| *it = item.clone());
        }
    }

    /// Returns the objects with a key, ordered by namespace and name.
    pub fn find(&self, key: &K) -> Vec<V> {
        let state = self.synced_state();
        let bucket = state.objects.get(key).into_iter();
        bucket
            .flat_map(Bucket::iter)
            .map(|(_, item)| match item {
                IndexedValue::Derived(value) => value.clone(),
                IndexedValue::Packed(object) => (self.derive)(&object.get()),
            })
            .collect()
    }

    pub fn is_empty(&self) -> bool {
        self.synced_state().objects.is_empty()
    }

    pub fn has(&self, key: &K) -> bool {
        self.synced_state().objects.contains_key(key)
    }

    /// Returns the object keys of the objects with any of these index keys.
    pub fn keys(&self, keys: &[K]) -> BTreeSet<ObjectKey> {
        let state = self.synced_state();
        let buckets = keys.iter().filter_map(|key| state.objects.get(key));
        buckets
            .flat_map(Bucket::iter)
            .map(|(object_key, _)| ObjectKey::clone(object_key))
            .collect()
    }

    fn synced_state(&self) -> MutexGuard<'_, State<K, V>> {
        let mut state = self.state.locked();
        self.apply_changes(&mut state, usize::MAX);
        state
    }

    /// Applies up to `limit` changes, and returns whether it reached the limit.
    fn apply_changes(&self, state: &mut State<K, V>, limit: usize) -> bool {
        for _ in 0..limit {
            let Some((object_key, [old, new])) = state.changes.pop() else {
                return false;
            };
            for key in old.iter().flat_map(|old| (self.keys)(&old.get())) {
                if state
                    .objects
                    .get_mut(&key)
                    .is_some_and(|it| it.remove(&object_key))
                {
                    state.objects.remove(&key);
                }
            }
            let Some(new) = new else { continue };
            let object = new.get();
            let (keys, object_key) = ((self.keys)(&object), Arc::new(object_key));
            let item = match new {
                StoredObject::Packed(_) if self.is_lazy => IndexedValue::Packed(new),
                StoredObject::Packed(_) | StoredObject::Plain(_) => {
                    IndexedValue::Derived((self.derive)(&object))
                }
            };
            for key in keys {
                state
                    .objects
                    .entry(key)
                    .and_modify(|it| it.insert(object_key.clone(), item.clone()))
                    .or_insert_with(|| Bucket::One(object_key.clone(), item.clone()));
            }
        }
        true
    }
}
