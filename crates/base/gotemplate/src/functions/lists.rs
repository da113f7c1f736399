//! Functions on lists. None changes its argument.

use super::math::to_int;
use super::values::deep_equal;
use super::{Call, Row, boolean};
use crate::format;
use crate::runtime::Result;
use crate::text::Buffer;
use crate::value::{Element, Str, Value};

pub(super) const TABLE: &[Row] = &[
    ("list tuple", "a*", |c| c.list(c.values.iter().cloned())),
    ("append push mustAppend mustPush", "aa", |c| {
        c.list(c.items(0)?.iter().chain(&c.values[1..]).cloned())
    }),
    ("prepend mustPrepend", "aa", |c| {
        c.list(c.values[1..].iter().chain(c.items(0)?).cloned())
    }),
    ("first mustFirst", "a", |c| {
        Ok(c.items(0)?.first().cloned().unwrap_or(Value::Nil))
    }),
    ("last mustLast", "a", |c| {
        Ok(c.items(0)?.last().cloned().unwrap_or(Value::Nil))
    }),
    ("rest mustRest", "a", |c| {
        remaining_items(c, c.items(0)?.split_first())
    }),
    ("initial mustInitial", "a", |c| {
        remaining_items(c, c.items(0)?.split_last())
    }),
    ("reverse mustReverse", "a", |c| {
        c.list(c.items(0)?.iter().rev().cloned())
    }),
    ("compact mustCompact", "a", |c| {
        c.runtime.step(c.items(0)?.len())?;
        c.list(c.items(0)?.iter().filter(|item| item.is_true()).cloned())
    }),
    ("uniq mustUniq", "a", |c| {
        filter(c, |kept, item| Ok(!contains(c, kept, item)?))
    }),
    ("without mustWithout", "aa*", |c| {
        filter(c, |_, item| Ok(!contains(c, &c.values[1..], item)?))
    }),
    ("has mustHas", "aa", |c| {
        boolean(!c.values[1].is_nil() && contains(c, c.items(1)?, &c.values[0])?)
    }),
    ("slice mustSlice", "aa*", slice),
    ("concat", "a*", |c| {
        let lists = c
            .rest(0)
            .map(|index| c.items(index))
            .collect::<Result<Vec<_>>>()?;
        if lists.iter().all(|list| list.is_empty()) {
            return c.runtime.nil_list(Element::Any);
        }
        c.list(lists.into_iter().flatten().cloned())
    }),
    ("chunk mustChunk", "ia", |c| match c.int(0) {
        ..1 => Err("the size must be positive".into()),
        size => {
            let chunks = c.items(1)?.chunks(size as usize);
            c.runtime
                .try_list(Element::List, chunks.map(|chunk| c.list(chunk.iter().cloned())))
        }
    }),
    ("toStrings", "a", |c| match &c.values[0] {
        Value::List(list) if list.element == Element::String => Ok(c.values[0].clone()),
        value => c.runtime.list(
            Element::String,
            to_strings(c, value)?.into_iter().map(Value::String),
        ),
    }),
    ("sortAlpha", "a", |c| {
        let mut items = match &c.values[0] {
            Value::List(list) if list.element == Element::String && list.is_nil => {
                return Ok(c.values[0].clone());
            }
            list @ Value::List(_) => to_strings(c, list)?,
            _ => vec![c.format_argument(0)?],
        };
        items.sort();
        c.runtime
            .list(Element::String, items.into_iter().map(Value::String))
    }),
    ("join", "sa", |c| {
        let mut out = Buffer::default();
        out.join(to_strings(c, &c.values[1])?, c.bytes(0), Buffer::push)?;
        Ok(out.into())
    }),
];

fn remaining_items(call: &Call<'_>, split: Option<(&Value, &[Value])>) -> Result<Value> {
    match split {
        Some((_, items)) => call.list(items.iter().cloned()),
        None => call.runtime.nil_list(Element::Any),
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
fn filter(call: &Call<'_>, predicate: impl Fn(&[Value], &Value) -> Result<bool>) -> Result<Value> {
    let mut kept = Vec::new();
    for item in call.items(0)? {
        if predicate(&kept, item)? {
            kept.push(item.clone());
        }
    }
    call.list(kept)
}

fn slice(call: &Call<'_>) -> Result<Value> {
    let items = call.items(0)?;
    let (Value::List(list), false) = (&call.values[0], items.is_empty()) else {
        return Ok(Value::Nil);
    };
    let bound = |index: usize, default: usize| match call.values.get(index) {
        Some(value) => usize::try_from(to_int(value)).unwrap_or(usize::MAX),
        None => default,
    };
    let part = items.get(bound(1, 0)..bound(2, items.len()));
    let part = part.ok_or_else(|| format!("the bounds are out of range for length {}", items.len()))?;
    call.runtime.list(list.element, part.iter().cloned())
}

/// The items of a list, or a single value, as strings and without nulls.
fn to_strings(call: &Call<'_>, value: &Value) -> Result<Vec<Str>> {
    let items = match value {
        Value::List(list) => &list.items,
        _ => std::slice::from_ref(value),
    };
    let mut strings = Vec::new();
    for item in items {
        call.runtime.scan(item.text_length())?;
        if !item.is_nil() {
            let text = format::to_string(call.runtime, item)?;
            call.runtime.allocate(text.len())?;
            strings.push(text);
        }
    }
    Ok(strings)
}
