//! Functions on lists. None changes its argument.

use super::math::to_int;
use super::values::deep_equal;
use super::{Call, FunctionSpec, boolean};
use crate::format;
use crate::runtime::Result;
use crate::text::Buffer;
use crate::value::{ElementType, Str, Value};

/// Each entry is the space-separated names, the signature and the implementation. A signature has one letter per
/// parameter: `a` any, `i` int, `s` string. A final `*` makes the last parameter variadic.
pub(super) const FUNCTIONS: &[FunctionSpec] = &[
    ("list tuple", "a*", |call| {
        call.new_list(call.args.iter().cloned())
    }),
    ("append push mustAppend mustPush", "aa", |call| {
        call.new_list(call.list_arg(0)?.iter().chain(&call.args[1..]).cloned())
    }),
    ("prepend mustPrepend", "aa", |call| {
        call.new_list(call.args[1..].iter().chain(call.list_arg(0)?).cloned())
    }),
    ("first mustFirst", "a", |call| {
        Ok(call.list_arg(0)?.first().cloned().unwrap_or(Value::Nil))
    }),
    ("last mustLast", "a", |call| {
        Ok(call.list_arg(0)?.last().cloned().unwrap_or(Value::Nil))
    }),
    ("rest mustRest", "a", |call| {
        remaining_items(call, call.list_arg(0)?.split_first())
    }),
    ("initial mustInitial", "a", |call| {
        remaining_items(call, call.list_arg(0)?.split_last())
    }),
    ("reverse mustReverse", "a", |call| {
        call.new_list(call.list_arg(0)?.iter().rev().cloned())
    }),
    ("compact mustCompact", "a", |call| {
        call.runtime.charge_steps(call.list_arg(0)?.len())?;
        call.new_list(call.list_arg(0)?.iter().filter(|item| item.is_truthy()).cloned())
    }),
    ("uniq mustUniq", "a", |call| {
        filter_list(call, |kept, item| Ok(!contains(call, kept, item)?))
    }),
    ("without mustWithout", "aa*", |call| {
        filter_list(call, |_, item| Ok(!contains(call, &call.args[1..], item)?))
    }),
    ("has mustHas", "aa", |call| {
        boolean(!call.args[1].is_nil() && contains(call, call.list_arg(1)?, &call.args[0])?)
    }),
    ("slice mustSlice", "aa*", slice),
    ("concat", "a*", |call| {
        let lists = call
            .arg_indexes_from(0)
            .map(|index| call.list_arg(index))
            .collect::<Result<Vec<_>>>()?;
        if lists.iter().all(|list| list.is_empty()) {
            return call.runtime.nil_list(ElementType::Any);
        }
        call.new_list(lists.into_iter().flatten().cloned())
    }),
    ("chunk mustChunk", "ia", |call| match call.int_arg(0) {
        ..1 => Err("the size must be positive".into()),
        size => {
            let chunks = call.list_arg(1)?.chunks(size as usize);
            call.runtime.try_new_list(
                ElementType::List,
                chunks.map(|chunk| call.new_list(chunk.iter().cloned())),
            )
        }
    }),
    ("toStrings", "a", |call| match &call.args[0] {
        Value::List(list) if list.element_type == ElementType::String => Ok(call.args[0].clone()),
        value => call.runtime.new_list(
            ElementType::String,
            to_strings(call, value)?.into_iter().map(Value::String),
        ),
    }),
    ("sortAlpha", "a", |call| {
        let mut items = match &call.args[0] {
            Value::List(list) if list.element_type == ElementType::String && list.is_nil => {
                return Ok(call.args[0].clone());
            }
            list @ Value::List(_) => to_strings(call, list)?,
            _ => vec![call.format_argument(0)?],
        };
        items.sort();
        call.runtime
            .new_list(ElementType::String, items.into_iter().map(Value::String))
    }),
    ("join", "sa", |call| {
        let mut out = Buffer::default();
        out.join(to_strings(call, &call.args[1])?, call.bytes_arg(0), Buffer::push)?;
        Ok(out.into())
    }),
];

fn remaining_items(call: &Call<'_>, split: Option<(&Value, &[Value])>) -> Result<Value> {
    match split {
        Some((_, items)) => call.new_list(items.iter().cloned()),
        None => call.runtime.nil_list(ElementType::Any),
    }
}

fn contains(call: &Call<'_>, items: &[Value], needle: &Value) -> Result<bool> {
    for item in items {
        if deep_equal(call.runtime, item, needle, 0)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Filters the list in the first argument. `predicate` receives the items kept so far and the next item.
fn filter_list(call: &Call<'_>, predicate: impl Fn(&[Value], &Value) -> Result<bool>) -> Result<Value> {
    let mut kept = Vec::new();
    for item in call.list_arg(0)? {
        if predicate(&kept, item)? {
            kept.push(item.clone());
        }
    }
    call.new_list(kept)
}

fn slice(call: &Call<'_>) -> Result<Value> {
    let items = call.list_arg(0)?;
    let (Value::List(list), false) = (&call.args[0], items.is_empty()) else {
        return Ok(Value::Nil);
    };
    let bound = |index: usize, default: usize| match call.args.get(index) {
        Some(value) => usize::try_from(to_int(value)).unwrap_or(usize::MAX),
        None => default,
    };
    let part = items.get(bound(1, 0)..bound(2, items.len()));
    let part = part.ok_or_else(|| format!("the bounds are out of range for length {}", items.len()))?;
    call.runtime.new_list(list.element_type, part.iter().cloned())
}

/// The items of a list, or a single value, as strings and without nulls.
fn to_strings(call: &Call<'_>, value: &Value) -> Result<Vec<Str>> {
    let items = match value {
        Value::List(list) => &list.items,
        _ => std::slice::from_ref(value),
    };
    let mut strings = Vec::new();
    for item in items {
        call.runtime.charge_scan(item.text_length())?;
        if !item.is_nil() {
            let text = format::to_string(call.runtime, item)?;
            call.runtime.charge_memory(text.len())?;
            strings.push(text);
        }
    }
    Ok(strings)
}
