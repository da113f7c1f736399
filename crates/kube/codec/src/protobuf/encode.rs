//! JSON values to protobuf.

use base64::Engine as _;
use serde_json::{Map, Value};

use super::table::{Cardinality, Field, FieldType, JsonForm, MessageTable, ZeroHandling};
use super::{Error, special};
use crate::wire;

/// Appends an object's known fields in field number order.
pub(super) fn encode_message(
    table: &MessageTable,
    message_index: usize,
    object: &Map<String, Value>,
    out: &mut Vec<u8>,
    depth: usize,
) -> Result<(), Error> {
    let depth = depth.checked_sub(1).ok_or(Error::TooDeep)?;
    for field in &table.message(message_index).fields {
        if let (true, FieldType::Message(inner)) = (field.is_inline(), field.field_type) {
            let start = out.len();
            let mut written = 0;
            wire::put_message(out, field.number, |out| {
                let before = out.len();
                encode_message(table, inner, object, out, depth)?;
                written = out.len() - before;
                Ok::<(), Error>(())
            })?;
            if written == 0 {
                out.truncate(start);
            }
            continue;
        }
        match object.get(field.json_name) {
            None => {}
            Some(Value::Null) => encode_null(table, field, out),
            Some(value) => self::encode_field(table, field, value, out, depth)
                .map_err(|error| error.in_field(field.json_name))?,
        }
    }
    Ok(())
}

/// Encodes a field whose value is `null`. A time that is not a pointer is written as an empty message.
fn encode_null(table: &MessageTable, field: &Field, out: &mut Vec<u8>) {
    let FieldType::Message(message_index) = field.field_type else {
        return;
    };
    let is_time = matches!(
        table.message(message_index).json_form,
        JsonForm::Time | JsonForm::MicroTime
    );
    if is_time
        && field.cardinality == Cardinality::One
        && matches!(
            field.zero_handling,
            ZeroHandling::AlwaysSerialized | ZeroHandling::OmitEmpty
        )
    {
        wire::put_bytes(out, field.number, b"");
    }
}

fn encode_field(
    table: &MessageTable,
    field: &Field,
    value: &Value,
    out: &mut Vec<u8>,
    depth: usize,
) -> Result<(), Error> {
    match field.cardinality {
        Cardinality::One => encode_single(table, field.number, field.field_type, value, out, depth),
        Cardinality::List => {
            let items = value.as_array().ok_or(Error::field("must be a list"))?;
            for (i, item) in items.iter().enumerate() {
                encode_single(table, field.number, field.field_type, item, out, depth)
                    .map_err(|error| error.at_index(i))?;
            }
            Ok(())
        }
        Cardinality::Map => {
            let entries = value.as_object().ok_or(Error::field("must be a map"))?;
            let mut entries: Vec<(&String, &Value)> = entries.iter().collect();
            entries.sort_unstable_by_key(|entry| entry.0);
            for (key, value) in entries {
                wire::put_message(out, field.number, |out| {
                    wire::put_bytes(out, 1, key.as_bytes());
                    encode_single(table, 2, field.field_type, value, out, depth)
                })
                .map_err(|error| error.in_field(key))?;
            }
            Ok(())
        }
    }
}

/// Appends one value; `null` in a list or a map is the type's zero value.
pub(super) fn encode_single(
    table: &MessageTable,
    number: u32,
    field_type: FieldType,
    value: &Value,
    out: &mut Vec<u8>,
    depth: usize,
) -> Result<(), Error> {
    match (field_type, value) {
        (FieldType::Message(message_index), value) => {
            let json_form = table.message(message_index).json_form;
            wire::put_message(out, number, |out| match (json_form, value) {
                (JsonForm::Object, Value::Object(object)) => {
                    encode_message(table, message_index, object, out, depth)
                }
                (JsonForm::Object, Value::Null) => Ok(()),
                (JsonForm::Object, _) => Err(Error::field("must be an object")),
                (json_form, value) => {
                    special::encode_custom_json_form(table, message_index, json_form, value, out, depth)
                }
            })
        }
        (FieldType::Text, Value::String(text)) => {
            wire::put_bytes(out, number, text.as_bytes());
            Ok(())
        }
        (FieldType::Text | FieldType::Bytes, Value::Null) => {
            wire::put_bytes(out, number, b"");
            Ok(())
        }
        (FieldType::Text, _) => Err(Error::field("must be a string")),
        (FieldType::Bytes, Value::String(text)) => {
            let decoded = base64::engine::general_purpose::STANDARD.decode(text);
            let bytes = decoded.map_err(|_| Error::field("must be base64"))?;
            wire::put_bytes(out, number, &bytes);
            Ok(())
        }
        (FieldType::Bytes, _) => Err(Error::field("must be a string in base64")),
        (FieldType::Bool, Value::Bool(value)) => {
            wire::put_int(out, number, i64::from(*value));
            Ok(())
        }
        (FieldType::Bool | FieldType::Int32 | FieldType::Int64, Value::Null) => {
            wire::put_int(out, number, 0);
            Ok(())
        }
        (FieldType::Bool, _) => Err(Error::field("must be a boolean")),
        (FieldType::Int32, value) => {
            let value = as_integer(value).and_then(|value| i32::try_from(value).ok());
            let value = value.ok_or(Error::field("must be an integer of 32 bits"))?;
            wire::put_int(out, number, i64::from(value));
            Ok(())
        }
        (FieldType::Int64, value) => {
            wire::put_int(
                out,
                number,
                as_integer(value).ok_or(Error::field("must be an integer of 64 bits"))?,
            );
            Ok(())
        }
        (FieldType::Double, value) => {
            let value = if value.is_null() {
                Some(0.0)
            } else {
                value.as_f64()
            };
            wire::put_double(out, number, value.ok_or(Error::field("must be a number"))?);
            Ok(())
        }
    }
}

/// Returns a number as an integer, accepting floats such as `1.0`.
pub(super) fn as_integer(value: &Value) -> Option<i64> {
    if let Some(value) = value.as_i64() {
        return Some(value);
    }
    let float = value
        .as_f64()
        .filter(|float| value.is_f64() && float.fract() == 0.0 && float.abs() < 9e18)?;
    format!("{float:.0}").parse().ok()
}
