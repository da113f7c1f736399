//! The functions that Go's `text/template` predefines, except `slice`, which sprig replaces.

use std::cmp::Ordering;
use std::rc::Rc;

use super::{Call, Row, boolean, string, url};
use crate::runtime::Result;
use crate::text::{self, Buffer};
use crate::value::{Element, Value};
use crate::{NO_VALUE, format};

pub(super) const TABLE: &[Row] = &[
    ("and or", "aa*", |_| {
        unreachable!("the executor evaluates these lazily")
    }),
    ("not", "a", |c| boolean(!c.values[0].is_true())),
    ("eq", "aaa*", |c| {
        for other in &c.values[1..] {
            if equal(&c.values[0], other)? {
                return boolean(true);
            }
        }
        boolean(false)
    }),
    ("ne", "aa", |c| boolean(!equal(&c.values[0], &c.values[1])?)),
    ("lt", "aa", |c| boolean(order(c)?.is_some_and(Ordering::is_lt))),
    ("le", "aa", |c| boolean(order(c)?.is_some_and(Ordering::is_le))),
    // Go defines these as negations, so they are true for NaN.
    ("gt", "aa", |c| boolean(order(c)?.is_none_or(Ordering::is_gt))),
    ("ge", "aa", |c| boolean(order(c)?.is_none_or(Ordering::is_ge))),
    ("len", "a", |c| match &c.values[0] {
        Value::String(text) => Ok(Value::Int(text.len() as i64)),
        Value::List(list) => Ok(Value::Int(list.items.len() as i64)),
        Value::Dict(dict) => Ok(Value::Int(dict.len() as i64)),
        other => Err(format!("{} has no length", other.describe()).into()),
    }),
    ("index", "aa*", |c| match &c.values[0] {
        Value::Nil => Err("cannot index a missing value or null".into()),
        first => c.values[1..]
            .iter()
            .try_fold(first.clone(), |value, key| index(&value, key)),
    }),
    ("call", "aa*", |c| {
        Err(format!("{} is not a function", c.values[0].describe()).into())
    }),
    ("print", "a*", |c| {
        format::print(c.runtime, c.values).map(Value::from)
    }),
    ("printf", "sa*", |c| {
        format::printf(c.runtime, c.bytes(0), &c.values[1..]).map(Value::from)
    }),
    ("println", "a*", |c| {
        let mut out = Buffer::default();
        out.join(c.values, " ", |out, value| format::write(c.runtime, out, value))?;
        out.push("\n").map(|()| out.into())
    }),
    ("html", "a*", |c| escape(c, escape_html)),
    ("js", "a*", |c| escape(c, escape_js)),
    ("urlquery", "a*", |c| {
        string(url::escape(print_arguments(c)?.bytes(), "").replace("%20", "+"))
    }),
];

fn incomparable_error<T>(a: &Value, b: &Value) -> Result<T> {
    Err(format!("cannot compare {} with {}", a.describe(), b.describe()).into())
}

fn equal(a: &Value, b: &Value) -> Result<bool> {
    let is_nil = |value: &Value| match value {
        Value::List(list) => list.is_nil,
        Value::Dict(dict) => dict.is_nil,
        _ => value.is_nil(),
    };
    match (a, b) {
        (Value::Nil, _) | (_, Value::Nil) => Ok(is_nil(a) && is_nil(b)),
        (Value::List(_), Value::List(_)) | (Value::Dict(_), Value::Dict(_)) if is_nil(a) || is_nil(b) => {
            Ok(is_nil(a) && is_nil(b))
        }
        (Value::Bool(a), Value::Bool(b)) => Ok(a == b),
        (Value::Time(a), Value::Time(b)) => Ok(a == b),
        (Value::Version(a), Value::Version(b)) => Ok(Rc::ptr_eq(a, b)),
        _ => Ok(compare(a, b)? == Some(Ordering::Equal)),
    }
}

fn order(call: &Call<'_>) -> Result<Option<Ordering>> {
    compare(&call.values[0], &call.values[1])
}

fn compare(a: &Value, b: &Value) -> Result<Option<Ordering>> {
    match (a, b, a.integer().zip(b.integer())) {
        (.., Some((a, b))) => Ok(Some(a.cmp(&b))),
        (Value::Float(a), Value::Float(b), _) => Ok(a.partial_cmp(b)),
        (Value::String(a), Value::String(b), _) => Ok(Some(a.cmp(b))),
        _ => incomparable_error(a, b),
    }
}

fn index(container: &Value, key: &Value) -> Result<Value> {
    let position = |length: usize| -> Result<usize> {
        let position = key
            .integer()
            .ok_or_else(|| format!("an index must be an integer, got {}", key.describe()))?;
        let position = usize::try_from(position)
            .ok()
            .filter(|position| *position < length);
        Ok(position.ok_or_else(|| format!("the index is out of range for length {length}"))?)
    };
    match (container, key) {
        (Value::List(list), _) => Ok(list.items[position(list.items.len())?].clone()),
        (Value::String(text), _) => Ok(Value::Uint8(text[position(text.len())?])),
        (Value::Dict(dict), Value::String(key)) => Ok(dict.get(key).unwrap_or_else(|| match dict.element {
            Element::String => Value::string(""),
            _ => Value::Nil,
        })),
        (Value::Dict(_), _) => Err(format!("a key must be a string, got {}", key.describe()).into()),
        _ => Err(format!("cannot index {}", container.describe()).into()),
    }
}

/// The text that the escaping functions work on.
fn print_arguments(call: &Call<'_>) -> Result<Buffer> {
    let printable = |value: &Value| {
        if value.is_nil() {
            Value::string(NO_VALUE)
        } else {
            value.clone()
        }
    };
    format::print(
        call.runtime,
        &call.values.iter().map(printable).collect::<Vec<_>>(),
    )
}

fn escape(call: &Call<'_>, replacement: fn(char) -> Option<String>) -> Result<Value> {
    let mut out = Buffer::default();
    for (c, bytes) in text::runes(print_arguments(call)?.bytes()) {
        out.push(replacement(c).as_ref().map_or(bytes, String::as_bytes))?;
    }
    Ok(out.into())
}

fn escape_html(c: char) -> Option<String> {
    let entity = match c {
        '\0' => "\u{fffd}",
        '"' => "&#34;",
        '\'' => "&#39;",
        '&' => "&amp;",
        '<' => "&lt;",
        '>' => "&gt;",
        _ => return None,
    };
    Some(entity.into())
}

fn escape_js(c: char) -> Option<String> {
    match c {
        '\\' | '\'' | '"' => Some(format!("\\{c}")),
        _ if "<>&=".contains(c) || (c != '\x7f' && !text::is_printable(c)) => {
            Some(format!("\\u{:04X}", u32::from(c)))
        }
        _ => None,
    }
}
