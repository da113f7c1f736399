//! Keeps cached objects as [tokens](super::strings), and builds their JSON trees on demand.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};

use clock::MutexExt as _;
use serde_json::Value;

use super::strings::{StringInterner, Token};

/// The size of the recently used objects that stay decoded in memory, in bytes of JSON.
const RECENT_BYTES: usize = 1 << 20;

/// One cached version of an object.
pub(crate) enum StoredObject<T> {
    Plain(Arc<T>),
    Packed(Arc<Packed<T>>),
}

pub(crate) struct Packed<T> {
    tokens: Box<[Token]>,
    /// The approximate size of its JSON.
    bytes: usize,
    /// The decoded JSON, which readers share until the last of them drops it.
    tree: Mutex<Weak<T>>,
    packer: Arc<Packer<T>>,
}

pub(super) struct Packer<T> {
    as_json: fn(&T) -> &Value,
    from_json: fn(Value) -> T,
    strings: Mutex<StringInterner>,
    recent: Mutex<RecentlyDecoded<T>>,
}

#[derive(Default)]
struct RecentlyDecoded<T> {
    trees: VecDeque<(Arc<T>, usize)>,
    bytes: usize,
}

impl Packer<Value> {
    pub(super) fn json() -> Arc<Self> {
        Arc::new(Self {
            as_json: |it| it,
            from_json: |it| it,
            strings: Mutex::default(),
            recent: Mutex::default(),
        })
    }
}

impl<T> Packer<T> {
    pub(super) fn pack(self: &Arc<Self>, tree: &Arc<T>) -> StoredObject<T> {
        let mut tokens = Vec::with_capacity(256);
        let bytes = self.strings.locked().encode((self.as_json)(tree), &mut tokens);
        self.keep_decoded(tree, bytes);
        StoredObject::Packed(Arc::new(Packed {
            // Copy the tokens into an allocation of the exact size, because an allocator may not shrink the `Vec` in
            // place.
            tokens: tokens.as_slice().into(),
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
    pub(crate) fn get(&self) -> Arc<T> {
        let Packed {
            tokens,
            bytes,
            tree,
            packer,
        } = match self {
            Self::Plain(object) => return Arc::clone(object),
            Self::Packed(packed) => &**packed,
        };
        let mut tree = tree.locked();
        tree.upgrade().unwrap_or_else(|| {
            let decoded = packer.strings.locked().decode(&mut tokens.iter());
            let decoded = Arc::new((packer.from_json)(decoded));
            *tree = Arc::downgrade(&decoded);
            packer.keep_decoded(&decoded, *bytes);
            decoded
        })
    }
}

impl<T> Drop for Packed<T> {
    fn drop(&mut self) {
        self.packer.strings.locked().release(&self.tokens);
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
                left.tokens == right.tokens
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
        for _ in 0..2 {
            assert!(packer.pack(&Arc::new("x".repeat(RECENT_BYTES).into())) != stored);
        }
        assert!(Arc::ptr_eq(&stored.get(), &tree));
        drop(tree);
        assert!(weak.upgrade().is_none());
        assert_eq!(*stored.get(), value);
    }
}
