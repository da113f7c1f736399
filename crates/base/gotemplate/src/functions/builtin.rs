//! The functions that Go's `text/template` predefines, except `slice`, which sprig replaces.

use std::cmp::Ordering;
use std::rc::Rc;

use super::{Call, FunctionSpec, boolean, string, url};
use crate::runtime::Result;
use crate::text::{self, Buffer};
use crate::value::{ElementType, Value};
use crate::{NO_VALUE, format};

/// Each entry is the space-separated names, the signature and the implementation. A signature has one letter per
/// parameter: `a` any, `s` string. A final `*` makes the last parameter variadic.
pub(super) const FUNCTIONS: &[FunctionSpec] = &[
    ("and or", "aa*", |_| {
        unreachable!("the executor evaluates these lazily")
    }),
    ("not", "a", |call| boolean(!call.args[0].is_truthy())),
    ("eq", "aaa*", |call| {
        for other in &call.args[1..] {
            if equal(&call.args[0], other)? {
                return boolean(true);
            }
        }
        boolean(false)
    }),
    ("ne", "aa", |call| boolean(!equal(&call.args[0], &call.args[1])?)),
    ("lt", "aa", |call| {
        boolean(compare_arguments(call)?.is_some_and(Ordering::is_lt))
    }),
    ("le", "aa", |call| {
        boolean(compare_arguments(call)?.is_some_and(Ordering::is_le))
    }),
    // Go defines these as negations, so they are true for NaN.
    ("gt", "aa", |call| {
        boolean(compare_arguments(call)?.is_none_or(Ordering::is_gt))
    }),
    ("ge", "aa", |call| {
        boolean(compare_arguments(call)?.is_none_or(Ordering::is_ge))
    }),
    ("len", "a", |call| match &call.args[0] {
        Value::String(text) => Ok(Value::Int(text.len() as i64)),
        Value::List(list) => Ok(Value::Int(list.items.len() as i64)),
        Value::Dict(dict) => Ok(Value::Int(dict.len() as i64)),
        other => Err(format!("{} has no length", other.describe_type()).into()),
    }),
    ("index", "aa*", |call| match &call.args[0] {
        Value::Nil => Err("cannot index a missing value or null".into()),
        first => call.args[1..]
            .iter()
            .try_fold(first.clone(), |value, key| index(&value, key)),
    }),
    ("call", "aa*", |call| {
        Err(format!("{} is not a function", call.args[0].describe_type()).into())
    }),
    ("print", "a*", |call| {
        format::print(call.runtime, call.args).map(Value::from)
    }),
    ("printf", "sa*", |call| {
        format::printf(call.runtime, call.bytes_arg(0), &call.args[1..]).map(Value::from)
    }),
    ("println", "a*", |call| {
        let mut out = Buffer::default();
        out.join(call.args, " ", |out, value| {
            format::write(call.runtime, out, value)
        })?;
        out.push("\n").map(|()| out.into())
    }),
    ("html", "a*", |call| escape(call, escape_html)),
    ("js", "a*", |call| escape(call, escape_js)),
    ("urlquery", "a*", |call| {
        string(url::escape(print_arguments(call)?.bytes(), "").replace("%20", "+"))
    }),
];

fn incomparable_error<T>(a: &Value, b: &Value) -> Result<T> {
    Err(format!("cannot compare {} with {}", a.describe_type(), b.describe_type()).into())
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

fn compare_arguments(call: &Call<'_>) -> Result<Option<Ordering>> {
    compare(&call.args[0], &call.args[1])
}

fn compare(a: &Value, b: &Value) -> Result<Option<Ordering>> {
    match (a, b, a.as_integer().zip(b.as_integer())) {
        (.., Some((a, b))) => Ok(Some(a.cmp(&b))),
        (Value::Float(a), Value::Float(b), _) => Ok(a.partial_cmp(b)),
        (Value::String(a), Value::String(b), _) => Ok(Some(a.cmp(b))),
        _ => incomparable_error(a, b),
    }
}

fn index(container: &Value, key: &Value) -> Result<Value> {
    let position = |length: usize| -> Result<usize> {
        let position = key
            .as_integer()
            .ok_or_else(|| format!("an index must be an integer, got {}", key.describe_type()))?;
        let position = usize::try_from(position)
            .ok()
            .filter(|position| *position < length);
        Ok(position.ok_or_else(|| format!("the index is out of range for length {length}"))?)
    };
    match (container, key) {
        (Value::List(list), _) => Ok(list.items[position(list.items.len())?].clone()),
        (Value::String(text), _) => Ok(Value::Uint8(text[position(text.len())?])),
        (Value::Dict(dict), Value::String(key)) => {
            Ok(dict.get(key).unwrap_or_else(|| match dict.element_type {
                ElementType::String => Value::string(""),
                _ => Value::Nil,
            }))
        }
        (Value::Dict(_), _) => Err(format!("a key must be a string, got {}", key.describe_type()).into()),
        _ => Err(format!("cannot index {}", container.describe_type()).into()),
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
    format::print(call.runtime, &call.args.iter().map(printable).collect::<Vec<_>>())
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
