//! Gives equal values one allocation.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hash, Hasher, RandomState};
use std::ops::Deref;
use std::sync::{Arc, Weak};

/// An interned value. It is compared and hashed by its address.
#[derive(Debug)]
pub(crate) struct Shared<T>(Arc<T>);

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<T> Eq for Shared<T> {}

impl<T> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.0).hash(state);
    }
}

/// The values that are in use, by a hash of what they were derived from. The hash has a random key, so a member cannot
/// cause a collision.
#[derive(Debug)]
pub(super) struct Interner<T> {
    values: BTreeMap<u64, Weak<T>>,
    hasher: RandomState,
    /// The number of values after the last purge.
    purged_at: usize,
}

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Self {
            values: BTreeMap::new(),
            hasher: RandomState::new(),
            purged_at: 0,
        }
    }
}

impl<T> Interner<T> {
    /// Returns the value for `source`, and calls `derive` only if none is in use.
    pub(super) fn derive(&mut self, source: &(impl Hash + ?Sized), derive: impl FnOnce() -> T) -> Shared<T> {
        self.get_or_insert(self.hasher.hash_one(source), derive)
    }

    /// Like [`Self::derive`], for a source that may be invalid.
    pub(super) fn try_derive(
        &mut self,
        source: &impl Hash,
        derive: impl FnOnce() -> Option<T>,
    ) -> Option<Shared<T>> {
        let hash = self.hasher.hash_one(source);
        let known = self.values.get(&hash).and_then(Weak::upgrade).map(Shared);
        known.or_else(|| derive().map(|value| self.get_or_insert(hash, || value)))
    }

    pub(super) fn intern(&mut self, value: T) -> Shared<T>
    where
        T: Hash,
    {
        self.get_or_insert(self.hasher.hash_one(&value), || value)
    }

    fn get_or_insert(&mut self, hash: u64, make: impl FnOnce() -> T) -> Shared<T> {
        if let Some(value) = self.values.get(&hash).and_then(Weak::upgrade) {
            return Shared(value);
        }
        if self.values.len() > 2 * self.purged_at {
            self.values.retain(|_, it| it.strong_count() > 0);
            self.purged_at = self.values.len();
        }
        let value = Arc::new(make());
        self.values.insert(hash, Arc::downgrade(&value));
        Shared(value)
    }

    /// Returns an upper bound of the number of values in use.
    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    /// Returns the values in use, in no particular order.
    pub(super) fn live(&self) -> impl Iterator<Item = Arc<T>> {
        self.values.values().filter_map(Weak::upgrade)
    }
}

#[test]
fn shares_equal_values_and_forgets_unused_ones() {
    let mut interner = Interner::default();
    let kept = interner.intern(0);
    for value in 1..1_000 {
        assert_ne!(interner.intern(value), kept);
    }
    assert_eq!(interner.intern(0), kept);
    assert!(interner.len() < 5);
    assert_eq!(Vec::from_iter(interner.live().map(|it| *it)), [0]);
}
