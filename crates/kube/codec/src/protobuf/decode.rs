//! Protobuf to JSON values.

use base64::Engine as _;
use serde_json::{Map, Number, Value};

use super::table::{Cardinality, Field, Kind, Shape, Table, Zero};
use super::{Error, special};
use crate::{MemoryBudget, wire};

/// Decodes a message and merges its fields into an object.
pub(super) fn decode_message(
    budget: &MemoryBudget,
    message_index: usize,
    mut input: &[u8],
    object: &mut Map<String, Value>,
    depth: usize,
) -> Result<(), Error> {
    let depth = depth.checked_sub(1).ok_or(Error::TooDeep)?;
    let descriptor = Table::get().message(message_index);
    while let Some((number, wire)) = wire::read_tag(&mut input)? {
        match descriptor.field(number) {
            None => wire::skip(&mut input, wire, number, depth)?,
            Some(field) => {
                decode_field(budget, field, wire, &mut input, object, depth)
                    .map_err(|error| error.within(field.json))?;
            }
        }
    }
    Ok(())
}

fn decode_field(
    budget: &MemoryBudget,
    field: &Field,
    wire: u8,
    input: &mut &[u8],
    object: &mut Map<String, Value>,
    depth: usize,
) -> Result<(), Error> {
    match (field.cardinality, field.kind) {
        (Cardinality::One, Kind::Message(message_index)) => {
            let bytes = read_delimited(wire, input)?;
            if field.is_inline() {
                return decode_message(budget, message_index, bytes, object, depth);
            }
            let value = decode_value(budget, message_index, bytes, object.remove(field.json), depth)?;
            let empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
            let is_omitted = match field.zero {
                Zero::OmittedMessage => empty,
                Zero::Set | Zero::SetOrNull => value.is_null(),
                Zero::Omitted | Zero::Shown => value.is_null() && is_raw(message_index),
            };
            if !is_omitted {
                budget.insert(object, field.json.to_owned(), value)?;
            }
        }
        (Cardinality::One, kind) => {
            let value = decode_scalar(kind, wire, input)?;
            let is_omitted = matches!(field.zero, Zero::Omitted | Zero::OmittedMessage) && is_zero(&value);
            if is_omitted {
                object.remove(field.json);
            } else {
                budget.insert(object, field.json.to_owned(), value)?;
            }
        }
        (Cardinality::List, kind) => {
            let slot = get_or_insert(budget, object, field.json, Value::Array(Vec::new()))?;
            let Value::Array(items) = slot else {
                return Err(Error::Malformed);
            };
            match kind {
                Kind::Message(message_index) => budget.push(
                    items,
                    decode_value(budget, message_index, read_delimited(wire, input)?, None, depth)?,
                )?,
                Kind::Text | Kind::Bytes => budget.push(items, decode_scalar(kind, wire, input)?)?,
                // Repeated numbers may be packed.
                Kind::Bool | Kind::Int32 | Kind::Int64 | Kind::Double if wire == wire::BYTES => {
                    let mut packed = wire::read_bytes(input)?;
                    let inner = if kind == Kind::Double {
                        wire::FIXED64
                    } else {
                        wire::VARINT
                    };
                    while !packed.is_empty() {
                        budget.push(items, decode_scalar(kind, inner, &mut packed)?)?;
                    }
                }
                Kind::Bool | Kind::Int32 | Kind::Int64 | Kind::Double => {
                    budget.push(items, decode_scalar(kind, wire, input)?)?
                }
            }
        }
        (Cardinality::Map, kind) => {
            let (key, value) = decode_entry(budget, kind, read_delimited(wire, input)?, depth)?;
            let slot = get_or_insert(budget, object, field.json, Value::Object(Map::new()))?;
            let Value::Object(entries) = slot else {
                return Err(Error::Malformed);
            };
            budget.insert(entries, key, value)?;
        }
    }
    Ok(())
}

fn get_or_insert<'a>(
    budget: &MemoryBudget,
    object: &'a mut Map<String, Value>,
    name: &str,
    empty: Value,
) -> Result<&'a mut Value, Error> {
    if !object.contains_key(name) {
        budget.insert(object, name.to_owned(), empty)?;
    }
    Ok(&mut object[name])
}

fn is_raw(message_index: usize) -> bool {
    matches!(
        Table::get().message(message_index).shape,
        Shape::RawExtension | Shape::Json
    )
}

pub(super) fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Bool(true) => false,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

fn decode_entry(
    budget: &MemoryBudget,
    kind: Kind,
    mut input: &[u8],
    depth: usize,
) -> Result<(String, Value), Error> {
    let mut key = String::new();
    let mut decoded = None;
    while let Some((number, wire)) = wire::read_tag(&mut input)? {
        match (number, kind) {
            (1, _) => wire::text(read_delimited(wire, &mut input)?)?.clone_into(&mut key),
            (2, Kind::Message(message_index)) => {
                decoded = Some(decode_value(
                    budget,
                    message_index,
                    read_delimited(wire, &mut input)?,
                    None,
                    depth,
                )?)
            }
            (2, kind) => decoded = Some(decode_scalar(kind, wire, &mut input)?),
            _ => wire::skip(&mut input, wire, number, depth)?,
        }
    }
    let value = match (decoded, kind) {
        (Some(value), _) => value,
        (None, Kind::Message(message_index)) => decode_value(budget, message_index, &[], None, depth)?,
        (None, kind) => zero_value(kind),
    };
    Ok((key, value))
}

fn zero_value(kind: Kind) -> Value {
    match kind {
        Kind::Text | Kind::Bytes => Value::String(String::new()),
        Kind::Bool => Value::Bool(false),
        Kind::Int32 | Kind::Int64 | Kind::Double => Value::from(0),
        Kind::Message(_) => Value::Null,
    }
}

fn read_delimited<'a>(wire: u8, input: &mut &'a [u8]) -> Result<&'a [u8], Error> {
    if wire == wire::BYTES {
        wire::read_bytes(input)
    } else {
        Err(Error::Malformed)
    }
}

fn decode_scalar(kind: Kind, wire: u8, input: &mut &[u8]) -> Result<Value, Error> {
    match (kind, wire) {
        (Kind::Text, wire::BYTES) => Ok(Value::String(wire::text(wire::read_bytes(input)?)?.to_owned())),
        (Kind::Bytes, wire::BYTES) => Ok(Value::String(
            base64::engine::general_purpose::STANDARD.encode(wire::read_bytes(input)?),
        )),
        (Kind::Bool, wire::VARINT) => Ok(Value::Bool(wire::read_varint(input)? != 0)),
        (Kind::Int64, wire::VARINT) => Ok(Value::from(wire::read_varint(input)?.cast_signed())),
        (Kind::Int32, wire::VARINT) => Ok(Value::from(special::low_32(
            wire::read_varint(input)?.cast_signed(),
        ))),
        (Kind::Double, wire::FIXED64) => {
            let number = f64::from_bits(wire::read_fixed64(input)?);
            // A whole number is written without a fraction, as Go prints it.
            if number.fract() == 0.0 && number.abs() < 9e15 {
                return format!("{number:.0}")
                    .parse::<i64>()
                    .map(Value::from)
                    .map_err(|_| Error::Malformed);
            }
            Number::from_f64(number)
                .map(Value::Number)
                .ok_or(Error::field("must be a finite number"))
        }
        _ => Err(Error::Malformed),
    }
}

/// Decodes a message to its JSON form. `before` is the value from an earlier occurrence of the same field.
pub(super) fn decode_value(
    budget: &MemoryBudget,
    message_index: usize,
    bytes: &[u8],
    before: Option<Value>,
    depth: usize,
) -> Result<Value, Error> {
    let shape = Table::get().message(message_index).shape;
    if shape == Shape::Object {
        let mut object = match before {
            Some(Value::Object(object)) => object,
            _ => Map::new(),
        };
        decode_message(budget, message_index, bytes, &mut object, depth)?;
        return Ok(Value::Object(object));
    }
    special::read(budget, message_index, shape, bytes, depth)
}
