//! Protobuf to JSON values.

use base64::Engine as _;
use serde_json::{Map, Number, Value};

use super::table::{Cardinality, Field, FieldType, JsonForm, MessageTable, ZeroHandling};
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
    let descriptor = MessageTable::get().message(message_index);
    while let Some((number, wire_type)) = wire::read_tag(&mut input)? {
        match descriptor.field(number) {
            None => wire::skip(&mut input, wire_type, number, depth)?,
            Some(field) => {
                decode_field(budget, field, wire_type, &mut input, object, depth)
                    .map_err(|error| error.in_field(field.json_name))?;
            }
        }
    }
    Ok(())
}

fn decode_field(
    budget: &MemoryBudget,
    field: &Field,
    wire_type: u8,
    input: &mut &[u8],
    object: &mut Map<String, Value>,
    depth: usize,
) -> Result<(), Error> {
    match (field.cardinality, field.field_type) {
        (Cardinality::One, FieldType::Message(message_index)) => {
            let bytes = read_delimited(wire_type, input)?;
            if field.is_inline() {
                return decode_message(budget, message_index, bytes, object, depth);
            }
            let value = decode_value(
                budget,
                message_index,
                bytes,
                object.remove(field.json_name),
                depth,
            )?;
            let empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
            let is_omitted = match field.zero_handling {
                ZeroHandling::OmitZero => empty,
                ZeroHandling::Pointer | ZeroHandling::NullablePointer => value.is_null(),
                ZeroHandling::OmitEmpty | ZeroHandling::AlwaysSerialized => {
                    value.is_null() && holds_raw_json(message_index)
                }
            };
            if !is_omitted {
                budget.insert(object, field.json_name.to_owned(), value)?;
            }
        }
        (Cardinality::One, field_type) => {
            let value = decode_scalar(field_type, wire_type, input)?;
            let is_omitted = matches!(
                field.zero_handling,
                ZeroHandling::OmitEmpty | ZeroHandling::OmitZero
            ) && is_zero(&value);
            if is_omitted {
                object.remove(field.json_name);
            } else {
                budget.insert(object, field.json_name.to_owned(), value)?;
            }
        }
        (Cardinality::List, field_type) => {
            let slot = get_or_insert(budget, object, field.json_name, Value::Array(Vec::new()))?;
            let Value::Array(items) = slot else {
                return Err(Error::Malformed);
            };
            match field_type {
                FieldType::Message(message_index) => budget.push(
                    items,
                    decode_value(
                        budget,
                        message_index,
                        read_delimited(wire_type, input)?,
                        None,
                        depth,
                    )?,
                )?,
                FieldType::Text | FieldType::Bytes => {
                    budget.push(items, decode_scalar(field_type, wire_type, input)?)?
                }
                // Repeated numbers may be packed.
                FieldType::Bool | FieldType::Int32 | FieldType::Int64 | FieldType::Double
                    if wire_type == wire::BYTES =>
                {
                    let mut packed = wire::read_bytes(input)?;
                    let inner = if field_type == FieldType::Double {
                        wire::FIXED64
                    } else {
                        wire::VARINT
                    };
                    while !packed.is_empty() {
                        budget.push(items, decode_scalar(field_type, inner, &mut packed)?)?;
                    }
                }
                FieldType::Bool | FieldType::Int32 | FieldType::Int64 | FieldType::Double => {
                    budget.push(items, decode_scalar(field_type, wire_type, input)?)?
                }
            }
        }
        (Cardinality::Map, field_type) => {
            let (key, value) = decode_entry(budget, field_type, read_delimited(wire_type, input)?, depth)?;
            let slot = get_or_insert(budget, object, field.json_name, Value::Object(Map::new()))?;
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

fn holds_raw_json(message_index: usize) -> bool {
    matches!(
        MessageTable::get().message(message_index).json_form,
        JsonForm::RawExtension | JsonForm::Json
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
    field_type: FieldType,
    mut input: &[u8],
    depth: usize,
) -> Result<(String, Value), Error> {
    let mut key = String::new();
    let mut decoded = None;
    while let Some((number, wire_type)) = wire::read_tag(&mut input)? {
        match (number, field_type) {
            (1, _) => wire::text(read_delimited(wire_type, &mut input)?)?.clone_into(&mut key),
            (2, FieldType::Message(message_index)) => {
                decoded = Some(decode_value(
                    budget,
                    message_index,
                    read_delimited(wire_type, &mut input)?,
                    None,
                    depth,
                )?)
            }
            (2, field_type) => decoded = Some(decode_scalar(field_type, wire_type, &mut input)?),
            _ => wire::skip(&mut input, wire_type, number, depth)?,
        }
    }
    let value = match (decoded, field_type) {
        (Some(value), _) => value,
        (None, FieldType::Message(message_index)) => decode_value(budget, message_index, &[], None, depth)?,
        (None, field_type) => zero_value(field_type),
    };
    Ok((key, value))
}

fn zero_value(field_type: FieldType) -> Value {
    match field_type {
        FieldType::Text | FieldType::Bytes => Value::String(String::new()),
        FieldType::Bool => Value::Bool(false),
        FieldType::Int32 | FieldType::Int64 | FieldType::Double => Value::from(0),
        FieldType::Message(_) => Value::Null,
    }
}

fn read_delimited<'a>(wire_type: u8, input: &mut &'a [u8]) -> Result<&'a [u8], Error> {
    if wire_type == wire::BYTES {
        wire::read_bytes(input)
    } else {
        Err(Error::Malformed)
    }
}

fn decode_scalar(field_type: FieldType, wire_type: u8, input: &mut &[u8]) -> Result<Value, Error> {
    match (field_type, wire_type) {
        (FieldType::Text, wire::BYTES) => Ok(Value::String(wire::text(wire::read_bytes(input)?)?.to_owned())),
        (FieldType::Bytes, wire::BYTES) => Ok(Value::String(
            base64::engine::general_purpose::STANDARD.encode(wire::read_bytes(input)?),
        )),
        (FieldType::Bool, wire::VARINT) => Ok(Value::Bool(wire::read_varint(input)? != 0)),
        (FieldType::Int64, wire::VARINT) => Ok(Value::from(wire::read_varint(input)?.cast_signed())),
        (FieldType::Int32, wire::VARINT) => Ok(Value::from(special::truncate_to_i32(
            wire::read_varint(input)?.cast_signed(),
        ))),
        (FieldType::Double, wire::FIXED64) => {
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

/// Decodes a message to its JSON form. `previous` is the value from an earlier occurrence of the same field.
pub(super) fn decode_value(
    budget: &MemoryBudget,
    message_index: usize,
    bytes: &[u8],
    previous: Option<Value>,
    depth: usize,
) -> Result<Value, Error> {
    let json_form = MessageTable::get().message(message_index).json_form;
    if json_form == JsonForm::Object {
        let mut object = match previous {
            Some(Value::Object(object)) => object,
            _ => Map::new(),
        };
        decode_message(budget, message_index, bytes, &mut object, depth)?;
        return Ok(Value::Object(object));
    }
    special::decode_custom_json_form(budget, message_index, json_form, bytes, depth)
}
