//! Orders a list after a merge. Items that are in the patch keep the patch's order, and items that exist only on the
//! server keep the server's order. The two groups are interleaved according to their positions in the server's list.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use serde_json::Value;

/// Returns an item's identity: a map's merge key, or the whole scalar.
pub(super) fn identity<'a>(item: &'a Value, merge_key: Option<&str>) -> Option<&'a Value> {
    match (merge_key, item) {
        (Some(key), Value::Object(map)) => map.get(key),
        (Some(_), _) => None,
        (None, item) => Some(item),
    }
}

/// Returns an item's index in a list.
pub(super) fn position(list: &[Value], item: &Value, merge_key: Option<&str>) -> Option<usize> {
    let target = identity(item, merge_key)?;
    list.iter()
        .position(|other| identity(other, merge_key) == Some(target))
}

/// Maps list items to their indexes, for repeated lookups.
pub(super) struct IndexByIdentity<'a> {
    merge_key: Option<&'a str>,
    indexes: BTreeMap<String, usize>,
}

impl<'a> IndexByIdentity<'a> {
    pub(super) fn new(list: &[Value], merge_key: Option<&'a str>) -> Self {
        let mut positions = Self {
            merge_key,
            indexes: BTreeMap::new(),
        };
        for (index, item) in list.iter().enumerate() {
            positions.add(item, index);
        }
        positions
    }

    /// Records an item's first index. Returns `false` for a duplicate or an item without an identity.
    pub(super) fn add(&mut self, item: &Value, index: usize) -> bool {
        let Some(identity) = identity(item, self.merge_key) else {
            return false;
        };
        match self.indexes.entry(identity.to_string()) {
            Entry::Vacant(entry) => {
                entry.insert(index);
                true
            }
            Entry::Occupied(_) => false,
        }
    }

    pub(super) fn find(&self, item: &Value) -> Option<usize> {
        // Look up an item without a merge key as if its key were null, because merging removes a key whose value is
        // null.
        let identity = identity(item, self.merge_key).unwrap_or(&Value::Null);
        self.indexes.get(&identity.to_string()).copied()
    }
}

/// Sorts `merged` by `patch_order`, and the items that are not in it by `server_order`.
pub(super) fn order_merged_list(
    merged: Vec<Value>,
    patch_order: &[Value],
    server_order: &[Value],
    merge_key: Option<&str>,
) -> Vec<Value> {
    let patch_order = IndexByIdentity::new(patch_order, merge_key);
    let server_order = IndexByIdentity::new(server_order, merge_key);
    // Pair each item with its index in the patch order or the server order.
    let mut patch_items: Vec<(usize, Value)> = Vec::new();
    let mut server_items: Vec<(usize, Value)> = Vec::new();
    for item in merged {
        match patch_order.find(&item) {
            Some(index) => patch_items.push((index, item)),
            None => {
                let index = server_order.find(&item).unwrap_or(usize::MAX);
                server_items.push((index, item));
            }
        }
    }
    patch_items.sort_by_key(|(index, _)| *index);
    server_items.sort_by_key(|(index, _)| *index);
    let mut ordered = Vec::with_capacity(patch_items.len() + server_items.len());
    let mut server_items = server_items.into_iter().peekable();
    for (_, item) in patch_items {
        if let Some(server_index) = server_order.find(&item) {
            while let Some((_, before)) = server_items.next_if(|(index, _)| *index < server_index) {
                ordered.push(before);
            }
        }
        ordered.push(item);
    }
    ordered.extend(server_items.map(|(_, item)| item));
    ordered
}
