//! The CEL functions, on evaluated arguments. A method's receiver is its first argument.

mod network;
mod operators;
pub(super) mod printing;
mod strings;
mod times;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::rc::Rc;

use super::CelError;
use super::meter::Meter;
use super::text::Semver;
use super::value::{Val, compare_values, values_equal};
use crate::quantity::{Format, Quantity};
use network::{call_format_function, call_network_function};
use strings::call_string_function;
use times::call_time_function;

pub(super) use operators::apply_operator;

/// A function's result, or `None` if no overload matches.
type CallResult<'a> = Result<Option<Val<'a>>, CelError>;

pub(super) fn fail<T>(text: impl Into<String>) -> Result<T, CelError> {
    Err(CelError::Evaluate(text.into()))
}

/// Calls a function. A result that may be larger than the arguments is charged before it is allocated.
pub(super) fn call<'a>(name: &str, values: &[Val<'a>], meter: &mut Meter<'_>) -> Result<Val<'a>, CelError> {
    if let Some(result) = call_optional_function(name, values)? {
        return Ok(result);
    }
    for library in [
        call_size_or_conversion_function,
        call_string_function,
        call_list_function,
        call_network_function,
        call_semver_function,
        call_time_function,
    ] {
        if let Some(result) = library(name, values, meter)? {
            return Ok(result);
        }
    }
    for library in [call_quantity_function, call_format_function] {
        if let Some(result) = library(name, values)? {
            return Ok(result);
        }
    }
    Err(CelError::NoOverload)
}

fn call_size_or_conversion_function<'a>(
    name: &str,
    values: &[Val<'a>],
    meter: &mut Meter<'_>,
) -> CallResult<'a> {
    let result = match (name, values) {
        ("size", [Val::Text(text)]) => Some(Val::from_usize(text.chars().count())),
        ("size", [Val::Bytes(bytes)]) => Some(Val::from_usize(bytes.len())),
        ("size", [collection]) => collection.len().map(Val::from_usize),
        ("dyn", [value]) => Some(value.clone()),
        ("type", [value]) => Some(Val::Type(value.type_name())),
        ("bool", [Val::Bool(boolean)]) => Some(Val::Bool(*boolean)),
        ("bool", [Val::Text(text)]) => match &**text {
            "true" | "True" | "TRUE" | "t" | "T" | "1" => Some(Val::Bool(true)),
            "false" | "False" | "FALSE" | "f" | "F" | "0" => Some(Val::Bool(false)),
            _ => return fail("type conversion error from 'string' to 'bool'"),
        },
        ("int", [Val::Text(text)]) => match text.parse() {
            Ok(integer) => Some(Val::Int(integer)),
            Err(_) => return fail("type conversion error from 'string' to 'int'"),
        },
        ("int", [Val::Duration(duration)]) => match i64::try_from(duration.as_nanos()) {
            Ok(nanos) => Some(Val::Int(nanos)),
            Err(_) => return fail("integer overflow"),
        },
        ("int", [Val::Timestamp(time)]) => Some(Val::Int(time.as_second())),
        ("int" | "uint", [Val::Double(float)]) if float.is_nan() => return fail("integer overflow"),
        ("int", [Val::Double(float)]) => Some(operators::checked_int(*float as i128)?),
        ("uint", [Val::Double(float)]) => Some(operators::checked_uint(float.floor() as i128)?),
        ("int", [number]) => number.as_i128().map(operators::checked_int).transpose()?,
        ("uint", [number @ (Val::Int(_) | Val::Uint(_))]) => {
            number.as_i128().map(operators::checked_uint).transpose()?
        }
        ("uint", [Val::Text(text)]) => match text.parse() {
            Ok(integer) => Some(Val::Uint(integer)),
            Err(_) => return fail("type conversion error from 'string' to 'uint'"),
        },
        ("double", [Val::Text(text)]) => match text.parse() {
            Ok(float) => Some(Val::Double(float)),
            Err(_) => return fail("type conversion error from 'string' to 'double'"),
        },
        ("double", [number]) => number.as_f64().map(Val::Double),
        ("bytes", [value]) => value.as_bytes().map(|bytes| Val::Bytes(bytes.into())),
        ("string", [Val::Bytes(bytes)]) if str::from_utf8(bytes).is_err() => {
            return fail("invalid UTF-8 in bytes, cannot convert to string");
        }
        ("string", [value]) if value.len().is_none() => Some(Val::text(meter.format_value(value)?)),
        _ => None,
    };
    Ok(result)
}

fn call_list_function<'a>(name: &str, values: &[Val<'a>], meter: &mut Meter<'_>) -> CallResult<'a> {
    if let ("lists.range", [Val::Int(size)]) = (name, values) {
        meter.charge_steps(usize::try_from(*size).unwrap_or(0))?;
        return Ok(Some(Val::list((0..*size).map(Val::Int).collect())));
    }
    let Some((items, rest)) = values
        .split_first()
        .and_then(|(first, rest)| Some((first.items()?, rest)))
    else {
        return Ok(None);
    };
    let equals = |other: &Val<'a>| {
        let other = other.clone();
        move |item: &Val<'a>| values_equal(item, &other)
    };
    let index_or_minus_one = |position: Option<usize>| position.map_or(Val::Int(-1), Val::from_usize);
    let result = match (name, rest) {
        ("isSorted", []) => Val::Bool(items.windows(2).all(|pair| {
            pair.first()
                .zip(pair.last())
                .is_some_and(|(left, right)| compare_values(left, right).is_some_and(Ordering::is_le))
        })),
        ("min" | "max", []) => {
            let expected = if name == "min" {
                Ordering::Less
            } else {
                Ordering::Greater
            };
            let mut best: Option<&Val<'a>> = None;
            for item in &items {
                match best.map(|best| compare_values(item, best)) {
                    None => best = Some(item),
                    Some(Some(ordering)) if ordering == expected => best = Some(item),
                    Some(Some(_)) => {}
                    Some(None) => return Ok(None),
                }
            }
            match best {
                Some(best) => best.clone(),
                None => return fail(format!("{name} called on empty list")),
            }
        }
        ("sum", []) => sum(items)?,
        ("indexOf", [other]) => index_or_minus_one(items.iter().position(equals(other))),
        ("lastIndexOf", [other]) => index_or_minus_one(items.iter().rposition(equals(other))),
        ("join", []) => Val::text(join_strings(&items, "", meter)?),
        ("join", [Val::Text(separator)]) => Val::text(join_strings(&items, separator, meter)?),
        ("flatten", []) => Val::list(flatten_lists(items, 1)),
        ("flatten", [Val::Int(depth)]) => match usize::try_from(*depth) {
            Ok(depth) => Val::list(flatten_lists(items, depth)),
            Err(_) => return fail("level must be non-negative"),
        },
        ("slice", [Val::Int(start), Val::Int(end)]) => Val::list(slice(items, *start, *end)?),
        ("reverse", []) => Val::list(items.into_iter().rev().collect()),
        ("distinct", []) => {
            let mut distinct: Vec<Val<'a>> = Vec::new();
            for item in items {
                if !distinct.iter().any(|existing| values_equal(existing, &item)) {
                    distinct.push(item);
                }
            }
            Val::list(distinct)
        }
        ("sort", []) => sort_by_keys(items.clone(), items, meter)?,
        ("optional.unwrap" | "unwrapOpt", []) => {
            let mut present = Vec::new();
            for item in items {
                let Val::Optional(value) = item else {
                    return Ok(None);
                };
                present.extend(value.map(|value| (*value).clone()));
            }
            Val::list(present)
        }
        ("sets.contains", [other]) => match other.items() {
            Some(others) => Val::Bool(others.iter().all(|other| items.iter().any(equals(other)))),
            None => return Ok(None),
        },
        ("sets.intersects", [other]) => match other.items() {
            Some(others) => Val::Bool(others.iter().any(|other| items.iter().any(equals(other)))),
            None => return Ok(None),
        },
        ("sets.equivalent", [other]) => match other.items() {
            Some(others) => Val::Bool(
                others.iter().all(|other| items.iter().any(equals(other)))
                    && items.iter().all(|item| others.iter().any(equals(item))),
            ),
            None => return Ok(None),
        },
        _ => return Ok(None),
    };
    Ok(Some(result))
}

fn join_strings(items: &[Val<'_>], separator: &str, meter: &mut Meter<'_>) -> Result<String, CelError> {
    let separator_bytes = items.len().saturating_sub(1).saturating_mul(separator.len());
    meter.charge_string(items.iter().fold(separator_bytes, |sum, item| {
        sum.saturating_add(item.max_display_bytes())
    }))?;
    let mut out = String::new();
    for (at, item) in items.iter().enumerate() {
        if at > 0 {
            out.push_str(separator);
        }
        match item.as_text() {
            Some(text) => out.push_str(text),
            None => out.push_str(&item.to_display_string()),
        }
    }
    Ok(out)
}

/// Flattens nested lists up to `depth`.
fn flatten_lists(items: Vec<Val<'_>>, depth: usize) -> Vec<Val<'_>> {
    let mut flat = Vec::new();
    for item in items {
        let inner = if depth > 0 { item.items() } else { None };
        match inner {
            Some(inner) => flat.extend(flatten_lists(inner, depth - 1)),
            None => flat.push(item),
        }
    }
    flat
}

fn slice(items: Vec<Val<'_>>, start: i64, end: i64) -> Result<Vec<Val<'_>>, CelError> {
    let slice_error = |why: String| fail(format!("cannot slice({start}, {end}), {why}"));
    let (Ok(from), Ok(to)) = (usize::try_from(start), usize::try_from(end)) else {
        return slice_error("negative indexes not supported".to_owned());
    };
    if from > to {
        return slice_error("start index must be less than or equal to end index".to_owned());
    }
    if items.len() < to {
        return slice_error(format!("list is length {}", items.len()));
    }
    Ok(items.into_iter().take(to).skip(from).collect())
}

/// Sorts items by their keys, which must share one comparable type.
pub(super) fn sort_by_keys<'a>(
    items: Vec<Val<'a>>,
    keys: Vec<Val<'a>>,
    meter: &mut Meter<'_>,
) -> Result<Val<'a>, CelError> {
    const COMPARABLE_TYPES: [&str; 8] = [
        "bytes",
        "int",
        "uint",
        "double",
        "bool",
        "string",
        "google.protobuf.Duration",
        "google.protobuf.Timestamp",
    ];
    let rounds = keys.len().checked_ilog2().unwrap_or(0) as usize + 1;
    for key in &keys {
        meter.charge_steps(key.traversal_size(meter.remaining_steps()).saturating_mul(rounds))?;
    }
    if let Some(first) = keys.first() {
        if !COMPARABLE_TYPES.contains(&first.type_name()) {
            return fail("list elements must be comparable");
        }
        if keys.iter().any(|key| key.type_name() != first.type_name()) {
            return fail("list elements must have the same type");
        }
    }
    let mut pairs: Vec<(Val<'a>, Val<'a>)> = keys.into_iter().zip(items).collect();
    pairs.sort_by(|(left, _), (right, _)| match (left, right) {
        (Val::Double(left), Val::Double(right)) => left.total_cmp(right),
        (left, right) => compare_values(left, right).unwrap_or(Ordering::Equal),
    });
    Ok(Val::list(pairs.into_iter().map(|(_, item)| item).collect()))
}

fn sum(items: Vec<Val<'_>>) -> Result<Val<'_>, CelError> {
    let mut items = items.into_iter();
    let first = items.next().unwrap_or(Val::Int(0));
    items.try_fold(first, |sum, item| {
        operators::arithmetic("_+_", &sum, &item)?.ok_or(CelError::NoOverload)
    })
}

fn call_quantity_function<'a>(name: &str, values: &[Val<'a>]) -> CallResult<'a> {
    let result = match (name, values) {
        ("isQuantity", [Val::Text(text)]) => Val::Bool(Quantity::parse(text).is_ok()),
        ("quantity", [Val::Text(text)]) => match Quantity::parse(text) {
            Ok(quantity) => Val::Quantity(quantity),
            Err(error) => return fail(error.to_string()),
        },
        (_, [Val::Quantity(quantity)]) => match name {
            "sign" => Val::Int(quantity.signum().into()),
            "isInteger" => Val::Bool(as_integer(quantity).is_some()),
            "asInteger" => match as_integer(quantity) {
                Some(integer) => Val::Int(integer),
                None => return fail("cannot convert value to integer"),
            },
            "asApproximateFloat" => Val::Double(quantity.as_f64()),
            _ => return Ok(None),
        },
        ("add" | "sub", [left, Val::Int(integer)]) => {
            let right = Val::Quantity(Quantity::from_units(*integer, Format::DecimalSi));
            return call_quantity_function(name, &[left.clone(), right]);
        }
        ("add" | "sub", [Val::Quantity(left), Val::Quantity(right)]) => {
            let result = if name == "add" {
                left.checked_add(right)
            } else {
                left.checked_sub(right)
            };
            match result {
                Some(quantity) => Val::Quantity(quantity),
                None => return fail("quantity overflow"),
            }
        }
        (_, [Val::Quantity(left), Val::Quantity(right)]) => match comparison_result(name, left.cmp(right)) {
            Some(result) => result,
            None => return Ok(None),
        },
        _ => return Ok(None),
    };
    Ok(Some(result))
}

fn as_integer(quantity: &Quantity) -> Option<i64> {
    let integer = i64::try_from(quantity.value()).ok()?;
    (Quantity::from_units(integer, Format::DecimalSi).cmp(quantity) == Ordering::Equal).then_some(integer)
}

fn comparison_result<'a>(name: &str, order: Ordering) -> Option<Val<'a>> {
    match name {
        "isLessThan" => Some(Val::Bool(order.is_lt())),
        "isGreaterThan" => Some(Val::Bool(order.is_gt())),
        "compareTo" => Some(Val::Int(order as i64)),
        _ => None,
    }
}

fn call_semver_function<'a>(name: &str, values: &[Val<'a>], meter: &mut Meter<'_>) -> CallResult<'a> {
    let mut parse_version = |text: &str, lenient: bool| {
        meter.charge_steps(text.len() / 8)?;
        Ok::<_, CelError>(Semver::parse(&if lenient {
            Semver::normalize(text)
        } else {
            Cow::Borrowed(text)
        }))
    };
    let result = match (name, values) {
        ("isSemver", [Val::Text(text)]) => Val::Bool(parse_version(text, false)?.is_some()),
        ("isSemver", [Val::Text(text), Val::Bool(lenient)]) => {
            Val::Bool(parse_version(text, *lenient)?.is_some())
        }
        ("semver", [Val::Text(text)] | [Val::Text(text), Val::Bool(_)]) => {
            let lenient = matches!(values.last(), Some(Val::Bool(true)));
            match parse_version(text, lenient)? {
                Some(version) => Val::Semver(Rc::new(version)),
                None if text.matches('.').count() < 2 => return fail("No Major.Minor.Patch elements found"),
                None => return fail(format!("'{}' is not a semantic version", values[0].summarize())),
            }
        }
        ("major", [Val::Semver(version)]) => Val::Int(version.numbers[0]),
        ("minor", [Val::Semver(version)]) => Val::Int(version.numbers[1]),
        ("patch", [Val::Semver(version)]) => Val::Int(version.numbers[2]),
        (_, [Val::Semver(left), Val::Semver(right)]) => {
            match comparison_result(name, left.compare_precedence(right)) {
                Some(result) => result,
                None => return Ok(None),
            }
        }
        _ => return Ok(None),
    };
    Ok(Some(result))
}

fn call_optional_function<'a>(name: &str, values: &[Val<'a>]) -> CallResult<'a> {
    let is_zero = |value: &Val<'a>| {
        matches!(value, Val::Null | Val::Bool(false) | Val::Optional(None))
            || value.as_f64() == Some(0.0)
            || value.as_bytes() == Some(b"")
            || matches!(value, Val::Duration(duration) if duration.is_zero())
            || value.len() == Some(0)
    };
    let result = match (name, values) {
        ("optional.none", []) => Val::Optional(None),
        ("optional.of", [value]) => Val::optional_of(value.clone()),
        ("optional.ofNonZeroValue", [value]) if is_zero(value) => Val::Optional(None),
        ("optional.ofNonZeroValue", [value]) => Val::optional_of(value.clone()),
        ("first", [list]) if list.is_list() => Val::Optional(list.element_at(&Val::Int(0)).map(Rc::new)),
        ("last", [list]) if list.is_list() => {
            let last = list.len().and_then(|size| size.checked_sub(1));
            Val::Optional(
                last.and_then(|last| list.element_at(&Val::from_usize(last)))
                    .map(Rc::new),
            )
        }
        ("hasValue", [Val::Optional(value)]) => Val::Bool(value.is_some()),
        ("value", [Val::Optional(Some(value))]) => (**value).clone(),
        ("value", [Val::Optional(None)]) => return fail("optional.none() dereference"),
        _ => return Ok(None),
    };
    Ok(Some(result))
}
