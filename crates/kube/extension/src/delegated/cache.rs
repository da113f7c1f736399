//! Caches kube-apiserver's review results for a few seconds. Keys are hashed, because tokens and users' extra values
//! hold credentials.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use clock::MutexExt as _;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

/// How long a result is cached, as in Kubernetes' delegated authentication and authorization.
const TTL: Duration = Duration::from_secs(10);
/// The maximum number of cached results.
const CAPACITY: usize = 4_096;

pub type Key = [u8; 32];

/// Hashes `parts` into a cache key.
pub fn key(parts: &[&[u8]]) -> Key {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finalize().into()
}

/// A bounded cache whose entries expire.
#[derive(Debug)]
pub struct Cache<V>(Mutex<BTreeMap<Key, (Instant, V)>>);

impl<V> Default for Cache<V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<V: Clone> Cache<V> {
    pub fn get(&self, key: &Key) -> Option<V> {
        let entries = self.0.locked();
        let (inserted_at, value) = entries.get(key)?;
        (inserted_at.elapsed() < TTL).then(|| value.clone())
    }

    pub fn put(&self, key: Key, value: V) {
        let mut entries = self.0.locked();
        if entries.len() >= CAPACITY {
            entries.retain(|_, (inserted_at, _)| inserted_at.elapsed() < TTL);
            if entries.len() >= CAPACITY {
                entries.clear();
            }
        }
        entries.insert(key, (Instant::now(), value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn entries_expire_and_size_is_bounded() {
        let cache = Cache::default();
        cache.put(key(&[b"a"]), 1);
        assert_eq!(cache.get(&key(&[b"a"])), Some(1));
        tokio::time::advance(TTL).await;
        assert_eq!(cache.get(&key(&[b"a"])), None);
        for number in 0..10_000_u32 {
            cache.put(key(&[&number.to_be_bytes()]), 1);
        }
        assert!(cache.0.lock().unwrap().len() <= CAPACITY);
        assert_ne!(key(&[b"a", b"bc"]), key(&[b"ab", b"c"]));
    }
}
