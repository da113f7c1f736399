//! Functions on dicts. `set`, `unset` and the merges change their first argument.

use std::rc::Rc;

use super::{Call, FunctionSpec, boolean};
use crate::runtime::{Result, Runtime};
use crate::value::{Dict, ElementType, Str, Value};

/// Each entry is the space-separated names, the signature and the implementation. A signature has one letter per
/// parameter: `a` any, `d` dict, `s` string. A final `*` makes the last parameter variadic.
pub(super) const FUNCTIONS: &[FunctionSpec] = &[
    ("dict", "a*", |call| {
        let dict = call.runtime.empty_dict(ElementType::Any)?;
        for index in call.arg_indexes_from(0).step_by(2) {
            let value = call
                .args
                .get(index + 1)
                .cloned()
                .unwrap_or_else(|| Value::string(""));
            call.runtime.insert(&dict, call.format_argument(index)?, value)?;
        }
        Ok(Value::Dict(dict))
    }),
    ("get", "ds", |call| {
        Ok(call
            .dict_arg(0)
            .get(call.bytes_arg(1))
            .unwrap_or_else(|| Value::string("")))
    }),
    ("set", "dsa", |call| {
        call.runtime
            .insert(call.dict_arg(0), call.bytes_arg(1).clone(), call.args[2].clone())?;
        Ok(call.args[0].clone())
    }),
    ("unset", "ds", |call| {
        call.dict_arg(0).entries.borrow_mut().remove(call.bytes_arg(1));
        Ok(call.args[0].clone())
    }),
    ("hasKey", "ds", |call| {
        boolean(call.dict_arg(0).get(call.bytes_arg(1)).is_some())
    }),
    ("pluck", "sd*", |call| {
        call.runtime
            .charge_scan(call.bytes_arg(0).len() * call.args.len())?;
        call.new_list(
            call.arg_indexes_from(1)
                .filter_map(|index| call.dict_arg(index).get(call.bytes_arg(0))),
        )
    }),
    ("keys", "d*", |call| {
        let keys = |index| {
            call.dict_arg(index)
                .entries
                .borrow()
                .keys()
                .cloned()
                .collect::<Vec<_>>()
        };
        call.runtime.new_list(
            ElementType::String,
            call.arg_indexes_from(0).flat_map(keys).map(Value::String),
        )
    }),
    ("values", "d", |call| {
        call.new_list(call.dict_arg(0).entries.borrow().values().cloned())
    }),
    ("pick", "ds*", |call| {
        let entry = |key: &Str| Some((key.clone(), call.dict_arg(0).get(key)?));
        call.runtime.new_dict(
            ElementType::Any,
            call.arg_indexes_from(1)
                .filter_map(|index| entry(call.bytes_arg(index))),
        )
    }),
    ("omit", "ds*", |call| {
        let omitted: std::collections::BTreeSet<_> = call
            .arg_indexes_from(1)
            .map(|index| call.bytes_arg(index))
            .collect();
        let entries = call.runtime.snapshot_entries(call.dict_arg(0))?.into_iter();
        call.runtime.new_dict(
            ElementType::Any,
            entries.filter(|(key, _)| !omitted.contains(key)),
        )
    }),
    ("merge mustMerge", "dd*", |call| {
        merge_all(call, MergePrecedence::Destination)
    }),
    ("mergeOverwrite mustMergeOverwrite", "dd*", |call| {
        merge_all(call, MergePrecedence::Source)
    }),
    ("dig", "aaaa*", dig),
];

/// The side whose value a merge keeps on a conflict.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MergePrecedence {
    /// The destination wins, unless its value is empty.
    Destination,
    Source,
}

fn merge_all(call: &Call<'_>, precedence: MergePrecedence) -> Result<Value> {
    let mut destination = Rc::clone(call.dict_arg(0));
    for source in call.arg_indexes_from(1).map(|index| call.dict_arg(index)) {
        if destination.is_nil && !source.is_nil {
            destination = call.runtime.empty_dict(ElementType::Any)?;
        }
        merge(call.runtime, &destination, source, precedence, 0)?;
    }
    Ok(Value::Dict(destination))
}

fn merge(
    runtime: &Runtime<'_>,
    destination: &Dict,
    source: &Dict,
    precedence: MergePrecedence,
    depth: usize,
) -> Result<()> {
    for (key, new) in runtime.snapshot_entries(source)? {
        runtime.charge_visit(&Value::String(key.clone()), depth)?;
        let old = destination.get(&key).unwrap_or(Value::Missing);
        let replaces = match (&old, &new) {
            (Value::Dict(old), Value::Dict(new))
                if !old.is_nil && [old.element_type, new.element_type] == [ElementType::Any; 2] =>
            {
                merge(runtime, old, new, precedence, depth + 1)?;
                old.len() == 0
            }
            _ => precedence == MergePrecedence::Source || !(old.is_truthy() || new.is_nil()),
        };
        if replaces {
            runtime.insert(destination, key, new)?;
        }
    }
    Ok(())
}

/// `dig KEY... DEFAULT DICT`.
fn dig(call: &Call<'_>) -> Result<Value> {
    let (keys, last_two) = call.args.split_at(call.args.len() - 2);
    let (default, root) = (&last_two[0], &last_two[1]);
    let keys = keys.iter().map(|key| match key {
        Value::String(key) => Ok(key),
        _ => Err(format!("a key must be a string, got {}", key.describe_type()).into()),
    });
    let mut value = root.clone();
    for key in keys.collect::<Result<Vec<_>>>()? {
        let child = match &value {
            Value::Dict(dict) if dict.element_type == ElementType::Any => dict.get(key),
            _ => return Err(format!("cannot look up a key in {}", value.describe_type()).into()),
        };
        let Some(child) = child else {
            return Ok(default.clone());
        };
        value = child;
    }
    Ok(value)
}
