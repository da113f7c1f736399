//! Functions on dicts. `set`, `unset` and the merges change their first argument.

use std::rc::Rc;

use super::{Call, Row, boolean};
use crate::runtime::{Result, Runtime};
use crate::value::{Dict, Element, Str, Value};

pub(super) const TABLE: &[Row] = &[
    ("dict", "a*", |c| {
        let dict = c.runtime.empty_dict(Element::Any)?;
        for index in c.rest(0).step_by(2) {
            let value = c
                .values
                .get(index + 1)
                .cloned()
                .unwrap_or_else(|| Value::string(""));
            c.runtime.insert(&dict, c.format_argument(index)?, value)?;
        }
        Ok(Value::Dict(dict))
    }),
    ("get", "ds", |c| {
        Ok(c.dict(0).get(c.bytes(1)).unwrap_or_else(|| Value::string("")))
    }),
    ("set", "dsa", |c| {
        c.runtime
            .insert(c.dict(0), c.bytes(1).clone(), c.values[2].clone())?;
        Ok(c.values[0].clone())
    }),
    ("unset", "ds", |c| {
        c.dict(0).entries.borrow_mut().remove(c.bytes(1));
        Ok(c.values[0].clone())
    }),
    ("hasKey", "ds", |c| boolean(c.dict(0).get(c.bytes(1)).is_some())),
    ("pluck", "sd*", |c| {
        c.runtime.scan(c.bytes(0).len() * c.values.len())?;
        c.list(c.rest(1).filter_map(|index| c.dict(index).get(c.bytes(0))))
    }),
    ("keys", "d*", |c| {
        let keys = |index| c.dict(index).entries.borrow().keys().cloned().collect::<Vec<_>>();
        c.runtime
            .list(Element::String, c.rest(0).flat_map(keys).map(Value::String))
    }),
    ("values", "d", |c| {
        c.list(c.dict(0).entries.borrow().values().cloned())
    }),
    ("pick", "ds*", |c| {
        let entry = |key: &Str| Some((key.clone(), c.dict(0).get(key)?));
        c.runtime
            .dict(Element::Any, c.rest(1).filter_map(|index| entry(c.bytes(index))))
    }),
    ("omit", "ds*", |c| {
        let omitted: std::collections::BTreeSet<_> = c.rest(1).map(|index| c.bytes(index)).collect();
        let entries = c.runtime.entries(c.dict(0))?.into_iter();
        c.runtime
            .dict(Element::Any, entries.filter(|(key, _)| !omitted.contains(key)))
    }),
    ("merge mustMerge", "dd*", |c| merge_all(c, Winner::Destination)),
    ("mergeOverwrite mustMergeOverwrite", "dd*", |c| {
        merge_all(c, Winner::Source)
    }),
    ("dig", "aaaa*", dig),
];

/// The side whose value a merge keeps on a conflict.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Winner {
    /// The destination wins, unless its value is empty.
    Destination,
    Source,
}

fn merge_all(call: &Call<'_>, winner: Winner) -> Result<Value> {
    let mut destination = Rc::clone(call.dict(0));
    for source in call.rest(1).map(|index| call.dict(index)) {
        if destination.is_nil && !source.is_nil {
            destination = call.runtime.empty_dict(Element::Any)?;
        }
        merge(call.runtime, &destination, source, winner, 0)?;
    }
    Ok(Value::Dict(destination))
}

fn merge(
    runtime: &Runtime<'_>,
    destination: &Dict,
    source: &Dict,
    winner: Winner,
    depth: usize,
) -> Result<()> {
    for (key, new) in runtime.entries(source)? {
        runtime.visit(&Value::String(key.clone()), depth)?;
        let old = destination.get(&key).unwrap_or(Value::Missing);
        let replaces = match (&old, &new) {
            (Value::Dict(old), Value::Dict(new))
                if !old.is_nil && [old.element, new.element] == [Element::Any; 2] =>
            {
                merge(runtime, old, new, winner, depth + 1)?;
                old.len() == 0
            }
            _ => winner == Winner::Source || !(old.is_true() || new.is_nil()),
        };
        if replaces {
            runtime.insert(destination, key, new)?;
        }
    }
    Ok(())
}

/// `dig KEY... DEFAULT DICT`.
fn dig(call: &Call<'_>) -> Result<Value> {
    let (keys, tail) = call.values.split_at(call.values.len() - 2);
    let keys = keys.iter().map(|key| match key {
        Value::String(key) => Ok(key),
        _ => Err(format!("a key must be a string, got {}", key.describe()).into()),
    });
    let mut value = tail[1].clone();
    for key in keys.collect::<Result<Vec<_>>>()? {
        let child = match &value {
            Value::Dict(dict) if dict.element == Element::Any => dict.get(key),
            _ => return Err(format!("cannot look up a key in {}", value.describe()).into()),
        };
        let Some(child) = child else {
            return Ok(tail[0].clone());
        };
        value = child;
    }
    Ok(value)
}
