//! An approximate LRU cache, bounded by the total size of its values.

use std::collections::BTreeMap;

/// A cache with two generations of entries. New and recently read entries go into the current generation. When that
/// generation fills half the capacity, it becomes the previous one, and the old previous generation is dropped.
#[derive(Debug)]
pub struct LruCache<K, V> {
    capacity: usize,
    current: BTreeMap<K, (V, usize)>,
    previous: BTreeMap<K, (V, usize)>,
    current_bytes: usize,
}

impl<K: Ord, V: Clone> LruCache<K, V> {
    /// Creates a cache for about `capacity` bytes.
    pub fn new(capacity: usize) -> Self {
        Self {
            capacity,
            current: BTreeMap::new(),
            previous: BTreeMap::new(),
            current_bytes: 0,
        }
    }

    pub fn get(&mut self, key: &K) -> Option<V> {
        if let Some((value, _)) = self.current.get(key) {
            return Some(value.clone());
        }
        let (key, (value, bytes)) = self.previous.remove_entry(key)?;
        self.insert(key, value.clone(), bytes);
        Some(value)
    }

    pub fn insert(&mut self, key: K, value: V, bytes: usize) {
        if self.current_bytes + bytes > self.capacity / 2 {
            self.previous = std::mem::take(&mut self.current);
            self.current_bytes = 0;
        }
        self.current_bytes += bytes;
        self.current.insert(key, (value, bytes));
    }
}

#[test]
fn keeps_recently_used_entries_within_the_capacity() {
    let mut cache = LruCache::new(16);
    for key in 0..100 {
        cache.insert(key, key, 1);
        assert_eq!(cache.get(&0), Some(0));
        assert!(cache.current.len() + cache.previous.len() <= 16);
    }
    assert_eq!((cache.get(&1), cache.get(&99)), (None, Some(99)));
}
