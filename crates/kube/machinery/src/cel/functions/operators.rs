//! CEL operators that evaluate all operands. Numbers of different types can be compared but not added.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::rc::Rc;

use jiff::{SignedDuration, Timestamp};

use super::super::CelError;
use super::super::meter::Meter;
use super::super::value::{Val, compare_values, item_key, values_equal};
use super::{CallResult, fail, times};

/// Applies an operator, and charges for the values that it traverses.
pub(in crate::cel) fn apply_operator<'a>(
    name: &str,
    values: &[Val<'a>],
    meter: &mut Meter<'_>,
) -> CallResult<'a> {
    let result = match (name, values) {
        ("!_", [Val::Bool(boolean)]) => Val::Bool(!boolean),
        ("-_", [Val::Int(integer)]) => checked_int(-i128::from(*integer))?,
        ("-_", [Val::Double(float)]) => Val::Double(-float),
        ("_==_" | "_!=_", [left, right]) => Val::Bool(equal(left, right, meter)? == (name == "_==_")),
        ("_<_" | "_<=_" | "_>_" | "_>=_", [left, right]) => Val::Bool(match compare_values(left, right) {
            Some(Ordering::Less) => name.contains('<'),
            Some(Ordering::Equal) => name.contains('='),
            Some(Ordering::Greater) => name.contains('>'),
            None if left.as_f64().and(right.as_f64()).is_some() => {
                return fail("NaN values cannot be ordered");
            }
            None => return Ok(None),
        }),
        ("@in", [key, map]) if map.is_map() => Val::Bool(look_up(map, key, meter)?.is_some()),
        ("@in", [needle, list]) if list.is_list() => {
            let mut equals = list
                .entries()
                .into_iter()
                .flatten()
                .map(|(_, item)| equal(needle, &item, meter));
            Val::Bool(
                equals
                    .find(|outcome| *outcome != Ok(false))
                    .unwrap_or(Ok(false))?,
            )
        }
        ("_[_]" | "_[?_]", [Val::Optional(None), _]) => Val::Optional(None),
        ("_[_]" | "_[?_]", [Val::Optional(Some(container)), index]) => {
            Val::optional(look_up(container, index, meter)?)
        }
        ("_[?_]", [container, index]) => Val::optional(look_up(container, index, meter)?),
        ("_[_]", [container, index]) => match look_up(container, index, meter)? {
            Some(element) => element,
            None if container.is_list() => {
                return fail(format!("index out of bounds: {}", index.summarize()));
            }
            None => return fail(format!("no such key: {}", index.summarize())),
        },
        ("_+_", [Val::Text(left), Val::Text(right)]) => {
            meter.charge_string(left.len() + right.len())?;
            Val::text([&**left, &**right].concat())
        }
        ("_+_", [Val::Bytes(left), Val::Bytes(right)]) => {
            meter.charge_string(left.len() + right.len())?;
            Val::Bytes([&**left, &**right].concat().into())
        }
        ("_+_", [left, right]) if left.is_list() && right.is_list() => concatenate(left, right, meter)?,
        (_, [left, right]) => return arithmetic(name, left, right),
        _ => return Ok(None),
    };
    Ok(Some(result))
}

fn equal(left: &Val<'_>, right: &Val<'_>, meter: &mut Meter<'_>) -> Result<bool, CelError> {
    if left.len() != right.len() || left.as_text().map(str::len) != right.as_text().map(str::len) {
        return Ok(false);
    }
    meter.charge_comparison(left)?;
    meter.charge_comparison(right)?;
    Ok(values_equal(left, right))
}

fn look_up<'a>(
    container: &Val<'a>,
    index: &Val<'a>,
    meter: &mut Meter<'_>,
) -> Result<Option<Val<'a>>, CelError> {
    meter.charge_steps(container.lookup_cost())?;
    meter.charge_comparison(index)?;
    if matches!(container, Val::Json(_, Some(_))) && container.is_list() && index.type_name() != "int" {
        return fail(format!("unsupported index: {}", index.summarize()));
    }
    Ok(container.element_at(index))
}

/// Concatenates two lists. A set or map list keeps its list type: an existing item is replaced in place.
fn concatenate<'a>(left: &Val<'a>, right: &Val<'a>, meter: &mut Meter<'_>) -> Result<Val<'a>, CelError> {
    meter.charge_traversal(left)?;
    meter.charge_traversal(right)?;
    let all = [left, right].into_iter().filter_map(Val::items).flatten();
    let Some(schema) = left.unordered_list_schema() else {
        return Ok(Val::list(all.collect()));
    };
    let (mut indexes, mut items) = (BTreeMap::new(), Vec::new());
    for item in all {
        let position = *indexes.entry(item_key(&item, schema)).or_insert(items.len());
        match items.get_mut(position) {
            Some(existing) => *existing = item,
            None => items.push(item),
        }
    }
    Ok(Val::List(Rc::new(items), Some(schema)))
}

fn to_i64(integer: i128) -> Result<i64, CelError> {
    integer.try_into().or_else(|_| fail("integer overflow"))
}

pub(super) fn checked_int<'a>(integer: i128) -> Result<Val<'a>, CelError> {
    to_i64(integer).map(Val::Int)
}

pub(super) fn checked_uint<'a>(integer: i128) -> Result<Val<'a>, CelError> {
    integer
        .try_into()
        .map(Val::Uint)
        .or_else(|_| fail("unsigned integer overflow"))
}

pub(super) fn arithmetic<'a>(name: &str, left: &Val<'a>, right: &Val<'a>) -> CallResult<'a> {
    let apply_i128 = |left: i128, right: i128| match name {
        "_+_" => Ok(left + right),
        "_-_" => Ok(left - right),
        "_*_" => Ok(left.saturating_mul(right)),
        "_/_" => left
            .checked_div(right)
            .map_or_else(|| fail("division by zero"), Ok),
        _ => left
            .checked_rem(right)
            .map_or_else(|| fail("modulus by zero"), Ok),
    };
    let duration = |nanos| to_i64(nanos).map(|nanos| Val::Duration(SignedDuration::from_nanos(nanos)));
    Ok(Some(match (name, left, right) {
        (_, Val::Int(left), Val::Int(right)) => checked_int(apply_i128((*left).into(), (*right).into())?)?,
        (_, Val::Uint(left), Val::Uint(right)) => checked_uint(apply_i128((*left).into(), (*right).into())?)?,
        ("_+_", Val::Double(left), Val::Double(right)) => Val::Double(left + right),
        ("_-_", Val::Double(left), Val::Double(right)) => Val::Double(left - right),
        ("_*_", Val::Double(left), Val::Double(right)) => Val::Double(left * right),
        ("_/_", Val::Double(left), Val::Double(right)) => Val::Double(left / right),
        ("_+_" | "_-_", Val::Duration(left), Val::Duration(right)) => {
            duration(apply_i128(left.as_nanos(), right.as_nanos())?)?
        }
        ("_-_", Val::Timestamp(left), Val::Timestamp(right)) => {
            duration(left.as_nanosecond() - right.as_nanosecond())?
        }
        ("_+_" | "_-_", Val::Timestamp(time), Val::Duration(span))
        | ("_+_", Val::Duration(span), Val::Timestamp(time)) => times::checked_timestamp(
            Timestamp::from_nanosecond(apply_i128(time.as_nanosecond(), span.as_nanos())?).ok(),
        )?,
        _ => return Ok(None),
    }))
}
