//! Correlates the items of an updated object's keyed lists with their old values.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{ListType, Schema};

/// Where the items of one old object's keyed lists are; those of other lists are not known again.
#[derive(Default)]
pub(super) struct Correlator {
    /// By the address of the list, then by keys. Each is made once, though items that repeat lead to it many times.
    indexes: BTreeMap<usize, BTreeMap<Vec<String>, usize>>,
}

impl Correlator {
    /// What an item was in the `old` list, whose node is `list`.
    pub(super) fn old_item<'a>(
        &mut self,
        item: &Value,
        old: Option<&'a Value>,
        list: &Schema,
    ) -> Option<&'a Value> {
        let old = old
            .filter(|_| list.list_type == Some(ListType::Map))?
            .as_array()?;
        let indexes = self.indexes.entry(old.as_ptr().addr()).or_insert_with(|| {
            let mut indexes = BTreeMap::new();
            for (at, item) in old.iter().enumerate() {
                if let Some(keys) = keys(item, list) {
                    indexes.entry(keys).or_insert(at);
                }
            }
            indexes
        });
        old.get(*indexes.get(&keys(item, list)?)?)
    }
}

fn keys(item: &Value, list: &Schema) -> Option<Vec<String>> {
    let scalar = |value: &&Value| !(value.is_null() || value.is_array() || value.is_object());
    list.list_map_keys
        .iter()
        .map(|key| item.get(key.as_str()).filter(scalar).map(Value::to_string))
        .collect()
}
