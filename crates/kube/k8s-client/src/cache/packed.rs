//! Keeps cached objects as [tokens](super::interner), and builds their JSON trees on demand.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, Weak};

use clock::MutexExt as _;
use machinery::ApiResource;
use serde_json::Value;

use super::interner::{Interner, Token};

/// The size of the recently used objects that stay decoded in memory, in bytes of JSON.
const RECENT_BYTES: usize = 1 << 20;

/// One cached version of an object. Holding it keeps no decoded JSON of a packed one alive.
#[derive(Debug)]
pub enum StoredObject<T> {
    Plain(Arc<T>),
    Packed(Arc<Packed<T>>),
}

pub struct Packed<T> {
    token: Token,
    /// The approximate size of its JSON.
    bytes: usize,
    /// The decoded JSON, which readers share until the last of them drops it.
    tree: Mutex<Weak<T>>,
    packer: Arc<Packer<T>>,
}

pub(super) struct Packer<T> {
    as_json: fn(&T) -> &Value,
    from_json: fn(Value) -> T,
    interner: Mutex<Interner>,
    recent: Mutex<RecentlyDecoded<T>>,
}

#[derive(Default)]
struct RecentlyDecoded<T> {
    trees: VecDeque<(Arc<T>, usize)>,
    bytes: usize,
}

impl Packer<Value> {
    /// Returns the packer that all caches of a resource in this process share, such as those of each cluster's deployer.
    pub(super) fn shared(resource: &ApiResource) -> Arc<Self> {
        static PACKERS: Mutex<BTreeMap<ApiResource, Arc<Packer<Value>>>> = Mutex::new(BTreeMap::new());
        Arc::clone(
            PACKERS
                .locked()
                .entry(resource.clone())
                .or_insert_with(Self::json),
        )
    }

    fn json() -> Arc<Self> {
        Arc::new(Self {
            as_json: |it| it,
            from_json: |it| it,
            interner: Mutex::default(),
            recent: Mutex::default(),
        })
    }
}

impl<T> Packer<T> {
    pub(super) fn pack(self: &Arc<Self>, tree: &Arc<T>) -> StoredObject<T> {
        let (token, bytes) = self.interner.locked().encode((self.as_json)(tree));
        self.keep_decoded(tree, bytes);
        StoredObject::Packed(Arc::new(Packed {
            token,
            bytes,
            tree: Mutex::new(Arc::downgrade(tree)),
            packer: Arc::clone(self),
        }))
    }

    fn keep_decoded(&self, tree: &Arc<T>, bytes: usize) {
        let mut recent = self.recent.locked();
        while recent.bytes > RECENT_BYTES
            && let Some((_, bytes)) = recent.trees.pop_front()
        {
            recent.bytes -= bytes;
        }
        recent.trees.push_back((Arc::clone(tree), bytes));
        recent.bytes += bytes;
    }
}

impl<T> StoredObject<T> {
    pub fn get(&self) -> Arc<T> {
        let Packed {
            token,
            bytes,
            tree,
            packer,
        } = match self {
            Self::Plain(object) => return Arc::clone(object),
            Self::Packed(packed) => &**packed,
        };
        let mut tree = tree.locked();
        tree.upgrade().unwrap_or_else(|| {
            let decoded = packer.interner.locked().decode(*token);
            let decoded = Arc::new((packer.from_json)(decoded));
            *tree = Arc::downgrade(&decoded);
            packer.keep_decoded(&decoded, *bytes);
            decoded
        })
    }
}

impl<T> fmt::Debug for Packed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Packed").field(&self.token).finish()
    }
}

impl<T> Drop for Packed<T> {
    fn drop(&mut self) {
        self.packer.interner.locked().release(self.token);
        let Some(tree) = self.tree.locked().upgrade() else {
            return;
        };
        let mut recent = self.packer.recent.locked();
        if let Some(index) = recent.trees.iter().rposition(|it| Arc::ptr_eq(&it.0, &tree)) {
            recent.trees.remove(index);
            recent.bytes -= self.bytes;
        }
    }
}

impl<T> Clone for StoredObject<T> {
    fn clone(&self) -> Self {
        match self {
            Self::Plain(object) => Self::Plain(Arc::clone(object)),
            Self::Packed(packed) => Self::Packed(Arc::clone(packed)),
        }
    }
}

impl<T: PartialEq> PartialEq for StoredObject<T> {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Packed(left), Self::Packed(right)) if Arc::ptr_eq(&left.packer, &right.packer) => {
                left.token == right.token
            }
            _ => self.get() == other.get(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_is_shared_while_in_use_and_parsed_again_after_eviction() {
        let value = serde_json::json!({"a": [0.1, 1.0, u64::MAX, null, "\"\u{0}é"], "b": {}});
        let (packer, tree) = (Packer::json(), Arc::new(value.clone()));
        let (stored, weak) = (packer.pack(&tree), Arc::downgrade(&tree));
        let large = [(); 2].map(|()| packer.pack(&Arc::new("x".repeat(RECENT_BYTES).into())));
        assert!(large[0] == large[1] && large[0] != stored);
        assert!(Arc::ptr_eq(&stored.get(), &tree));
        drop(tree);
        assert!(weak.upgrade().is_none());
        assert_eq!(*stored.get(), value);
        drop((stored, large));
        assert_eq!(packer.recent.locked().bytes, 0);
    }
}
