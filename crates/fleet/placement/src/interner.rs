//! Interns cluster keys, so that each is stored once however many Subscriptions are bound to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::model::ClusterKey;

/// Unused keys are not evicted below this size.
const MIN_SWEEP_SIZE: usize = 1_024;

/// The keys in use, by their text.
#[derive(Debug, Default)]
pub struct KeyInterner {
    keys: BTreeMap<Box<str>, Arc<ClusterKey>>,
    /// The number of keys after the last eviction.
    size_after_sweep: usize,
}

impl KeyInterner {
    /// Returns the shared key for a text, or `None` if the text is invalid.
    pub fn intern(&mut self, text: &str) -> Option<Arc<ClusterKey>> {
        if let Some(key) = self.keys.get(text) {
            return Some(Arc::clone(key));
        }
        let key: Arc<ClusterKey> = Arc::new(text.parse().ok()?);
        if self.keys.len() >= MIN_SWEEP_SIZE.max(self.size_after_sweep * 2) {
            self.keys.retain(|_, key| Arc::strong_count(key) > 1);
            self.size_after_sweep = self.keys.len();
        }
        self.keys.insert(text.into(), Arc::clone(&key));
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_keys_and_evicts_unused_ones() {
        let mut interner = KeyInterner::default();
        let first = interner.intern("ns/a").unwrap();
        assert!(Arc::ptr_eq(&first, &interner.intern("ns/a").unwrap()));
        assert_eq!(interner.intern("junk"), None);
        for index in 0..3 * MIN_SWEEP_SIZE {
            interner.intern(&format!("ns/{index}"));
        }
        assert!(interner.keys.len() <= MIN_SWEEP_SIZE, "{}", interner.keys.len());
        assert!(Arc::ptr_eq(&first, &interner.intern("ns/a").unwrap()));
    }
}
