//! Messages whose JSON form is not an object of their fields: times, quantities, embedded JSON, unions.

use serde_json::Value;

use super::table::{FieldType, JsonForm, MessageTable};
use super::{Error, MAGIC, decode, encode};
use crate::{MemoryBudget, wire};

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// Decodes a message that has a custom JSON form.
pub(super) fn decode_custom_json_form(
    budget: &MemoryBudget,
    message_index: usize,
    json_form: JsonForm,
    bytes: &[u8],
    depth: usize,
) -> Result<Value, Error> {
    match json_form {
        JsonForm::Object => decode::decode_value(budget, message_index, bytes, None, depth),
        JsonForm::Quantity => {
            let fields = FirstFields::read(bytes, depth)?;
            Ok(Value::String(wire::text(fields.bytes[0])?.to_owned()))
        }
        JsonForm::IntOrString => {
            let fields = FirstFields::read(bytes, depth)?;
            // The fields are `type` (0 for an integer, 1 for a string), `intVal` and `strVal`.
            match fields.ints[0] {
                1 => Ok(Value::String(wire::text(fields.bytes[2])?.to_owned())),
                _ => Ok(Value::from(truncate_to_i32(fields.ints[1]))),
            }
        }
        JsonForm::Time | JsonForm::MicroTime if bytes.is_empty() => Ok(Value::Null),
        JsonForm::Time => format_time(FirstFields::read(bytes, depth)?.ints[0], 0, false),
        JsonForm::MicroTime => {
            let fields = FirstFields::read(bytes, depth)?;
            format_time(fields.ints[0], fields.ints[1], true)
        }
        JsonForm::Duration => Ok(Value::String(format_go_duration(
            FirstFields::read(bytes, depth)?.ints[0],
        ))),
        JsonForm::Json => decode_raw_json(budget, FirstFields::read(bytes, depth)?.bytes[0]),
        JsonForm::RawExtension => {
            let raw = FirstFields::read(bytes, depth)?.bytes[0];
            if raw.starts_with(&MAGIC) {
                decode_nested_object(budget, raw, depth)
            } else {
                decode_raw_json(budget, raw)
            }
        }
        JsonForm::Strings => {
            let mut items = Vec::new();
            for_each_delimited(bytes, depth, |number, bytes| {
                if number == 1 {
                    budget.push(&mut items, Value::String(wire::text(bytes)?.to_owned()))?;
                }
                Ok(())
            })?;
            Ok(Value::Array(items))
        }
        JsonForm::SchemaOrArray | JsonForm::SchemaOrBool | JsonForm::SchemaOrStrings => {
            decode_union(budget, message_index, json_form, bytes, depth)
        }
    }
}

/// Decodes an embedded object, which shares its parent's depth limit.
fn decode_nested_object(budget: &MemoryBudget, raw: &[u8], depth: usize) -> Result<Value, Error> {
    let envelope = super::envelope(raw)?;
    if envelope.content_type == "application/json" {
        return decode_raw_json(budget, envelope.raw);
    }
    let Some(message_index) = MessageTable::get().message_index_for_kind(envelope.api_version, envelope.kind)
    else {
        return Err(Error::UnknownKind {
            api_version: envelope.api_version.to_owned(),
            kind: envelope.kind.to_owned(),
        });
    };
    let mut object = serde_json::Map::new();
    budget.insert(&mut object, "apiVersion".to_owned(), envelope.api_version.into())?;
    budget.insert(&mut object, "kind".to_owned(), envelope.kind.into())?;
    decode::decode_message(budget, message_index, envelope.raw, &mut object, depth)?;
    Ok(Value::Object(object))
}

/// The first three fields of a small message, as integers and as bytes. Index 0 holds field number 1.
#[derive(Default)]
struct FirstFields<'a> {
    ints: [i64; 3],
    bytes: [&'a [u8]; 3],
}

impl<'a> FirstFields<'a> {
    fn read(mut input: &'a [u8], depth: usize) -> Result<Self, Error> {
        let mut fields = Self::default();
        while let Some((number, wire_type)) = wire::read_tag(&mut input)? {
            let slot = usize::try_from(number).unwrap_or(usize::MAX) - 1;
            match wire_type {
                wire::VARINT if slot < 3 => fields.ints[slot] = wire::read_varint(&mut input)?.cast_signed(),
                wire::BYTES if slot < 3 => fields.bytes[slot] = wire::read_bytes(&mut input)?,
                _ => wire::skip(&mut input, wire_type, number, depth)?,
            }
        }
        Ok(fields)
    }
}

/// Visits each length-delimited field.
fn for_each_delimited<'a>(
    mut input: &'a [u8],
    depth: usize,
    mut visit: impl FnMut(u32, &'a [u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    while let Some((number, wire_type)) = wire::read_tag(&mut input)? {
        if wire_type == wire::BYTES {
            visit(number, wire::read_bytes(&mut input)?)?;
        } else {
            wire::skip(&mut input, wire_type, number, depth)?;
        }
    }
    Ok(())
}

fn decode_raw_json(budget: &MemoryBudget, raw: &[u8]) -> Result<Value, Error> {
    if raw.is_empty() {
        return Ok(Value::Null);
    }
    budget.charge_json(raw)?;
    serde_json::from_slice(raw).map_err(|_| Error::field("must hold JSON"))
}

fn format_time(seconds: i64, nanos: i64, has_microseconds: bool) -> Result<Value, Error> {
    const OUT_OF_RANGE: &str = "must be a time between the years 1 and 9999";
    let timestamp =
        jiff::Timestamp::new(seconds, truncate_to_i32(nanos)).map_err(|_| Error::field(OUT_OF_RANGE))?;
    if !has_microseconds {
        return Ok(Value::String(timestamp.to_string()));
    }
    let timestamp = timestamp.round(
        jiff::TimestampRound::new()
            .smallest(jiff::Unit::Microsecond)
            .mode(jiff::RoundMode::Trunc),
    );
    let timestamp = timestamp.map_err(|_| Error::field(OUT_OF_RANGE))?;
    Ok(Value::String(
        timestamp.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string(),
    ))
}

/// Truncates to 32 bits, as protobuf does for 32-bit fields.
pub(super) fn truncate_to_i32(value: i64) -> i32 {
    u32::try_from(value & 0xffff_ffff).unwrap_or(0).cast_signed()
}

/// Decodes a union of `JSONSchemaProps` with an array, a boolean or a string array.
fn decode_union(
    budget: &MemoryBudget,
    message_index: usize,
    json_form: JsonForm,
    bytes: &[u8],
    depth: usize,
) -> Result<Value, Error> {
    let schema = schema_message_index(MessageTable::get(), message_index)?;
    let mut decoded_schema = None;
    let mut list = Vec::new();
    let schema_field = if json_form == JsonForm::SchemaOrBool { 2 } else { 1 };
    for_each_delimited(bytes, depth, |number, bytes| {
        if number == schema_field {
            decoded_schema = Some(decode::decode_value(budget, schema, bytes, None, depth)?);
        } else if number == 2 && json_form == JsonForm::SchemaOrArray {
            budget.push(
                &mut list,
                decode::decode_value(budget, schema, bytes, None, depth)?,
            )?;
        } else if number == 2 && json_form == JsonForm::SchemaOrStrings {
            budget.push(&mut list, Value::String(wire::text(bytes)?.to_owned()))?;
        }
        Ok(())
    })?;
    match decoded_schema {
        Some(schema) => Ok(schema),
        None if json_form == JsonForm::SchemaOrBool => {
            Ok(Value::Bool(FirstFields::read(bytes, depth)?.ints[0] != 0))
        }
        None => Ok(Value::Array(list)),
    }
}

/// Returns the index of the `JSONSchemaProps` message in a union.
pub(super) fn schema_message_index(table: &MessageTable, message_index: usize) -> Result<usize, Error> {
    let inner = table
        .message(message_index)
        .fields
        .iter()
        .find_map(|field| match field.field_type {
            FieldType::Message(inner) => Some(inner),
            FieldType::Text
            | FieldType::Bytes
            | FieldType::Bool
            | FieldType::Int32
            | FieldType::Int64
            | FieldType::Double => None,
        });
    inner.ok_or(Error::Malformed)
}

/// Encodes a message that has a custom JSON form.
pub(super) fn encode_custom_json_form(
    table: &MessageTable,
    message_index: usize,
    json_form: JsonForm,
    value: &Value,
    out: &mut Vec<u8>,
    depth: usize,
) -> Result<(), Error> {
    match (json_form, value) {
        (JsonForm::Object, _) => Err(Error::field("must be an object")),
        (JsonForm::Json | JsonForm::RawExtension, value) => {
            wire::put_bytes(out, 1, crate::json::to_go_json(value).as_bytes());
            Ok(())
        }
        (_, Value::Null) => Ok(()),
        (JsonForm::Quantity, Value::String(text)) => {
            wire::put_bytes(out, 1, text.as_bytes());
            Ok(())
        }
        (JsonForm::Quantity, Value::Number(number)) => {
            wire::put_bytes(out, 1, number.to_string().as_bytes());
            Ok(())
        }
        (JsonForm::Quantity, _) => Err(Error::field("must be a quantity")),
        // The fields are `type` (0 for an integer, 1 for a string), `intVal` and `strVal`.
        (JsonForm::IntOrString, Value::String(text)) => {
            wire::put_int(out, 1, 1);
            wire::put_int(out, 2, 0);
            wire::put_bytes(out, 3, text.as_bytes());
            Ok(())
        }
        (JsonForm::IntOrString, value) => {
            const EXPECTED: &str = "must be an integer of 32 bits or a string";
            let number = encode::as_integer(value).filter(|number| i32::try_from(*number).is_ok());
            wire::put_int(out, 1, 0);
            wire::put_int(out, 2, number.ok_or(Error::field(EXPECTED))?);
            wire::put_bytes(out, 3, b"");
            Ok(())
        }
        (JsonForm::Time | JsonForm::MicroTime, Value::String(text)) => {
            let timestamp: jiff::Timestamp = text
                .parse()
                .map_err(|_| Error::field("must be an RFC 3339 time"))?;
            let nanos = if json_form == JsonForm::MicroTime {
                i64::from(timestamp.subsec_nanosecond()) / 1_000 * 1_000
            } else {
                0
            };
            // Before 1970 the nanoseconds are negative.
            let (mut seconds, mut nanos) = (timestamp.as_second(), nanos);
            if timestamp.subsec_nanosecond() < 0 {
                seconds -= 1;
                nanos = if json_form == JsonForm::MicroTime {
                    nanos + NANOS_PER_SECOND
                } else {
                    0
                };
            }
            wire::put_int(out, 1, seconds);
            wire::put_int(out, 2, nanos);
            Ok(())
        }
        (JsonForm::Time | JsonForm::MicroTime, _) => Err(Error::field("must be an RFC 3339 time")),
        (JsonForm::Duration, Value::String(text)) => {
            wire::put_int(
                out,
                1,
                machinery::duration::parse_nanos(text)
                    .ok_or(Error::field("must be a duration like 1m30s"))?,
            );
            Ok(())
        }
        (JsonForm::Duration, _) => Err(Error::field("must be a duration like 1m30s")),
        (JsonForm::Strings, Value::Array(items)) => {
            for (i, item) in items.iter().enumerate() {
                encode::encode_single(table, 1, FieldType::Text, item, out, depth)
                    .map_err(|error| error.at_index(i))?;
            }
            Ok(())
        }
        (JsonForm::Strings, _) => Err(Error::field("must be a list of strings")),
        (JsonForm::SchemaOrArray | JsonForm::SchemaOrBool | JsonForm::SchemaOrStrings, value) => {
            encode_union(table, message_index, json_form, value, out, depth)
        }
    }
}

fn encode_union(
    table: &MessageTable,
    message_index: usize,
    json_form: JsonForm,
    value: &Value,
    out: &mut Vec<u8>,
    depth: usize,
) -> Result<(), Error> {
    let schema = FieldType::Message(schema_message_index(table, message_index)?);
    match (json_form, value) {
        (JsonForm::SchemaOrBool, Value::Bool(allows)) => {
            wire::put_int(out, 1, i64::from(*allows));
            Ok(())
        }
        (JsonForm::SchemaOrBool, Value::Object(_)) => {
            wire::put_int(out, 1, 1);
            encode::encode_single(table, 2, schema, value, out, depth)
        }
        (JsonForm::SchemaOrArray | JsonForm::SchemaOrStrings, Value::Object(_)) => {
            encode::encode_single(table, 1, schema, value, out, depth)
        }
        (JsonForm::SchemaOrArray | JsonForm::SchemaOrStrings, Value::Array(items)) => {
            let item_type = if json_form == JsonForm::SchemaOrArray {
                schema
            } else {
                FieldType::Text
            };
            for (i, item) in items.iter().enumerate() {
                encode::encode_single(table, 2, item_type, item, out, depth)
                    .map_err(|error| error.at_index(i))?;
            }
            Ok(())
        }
        _ => Err(Error::field("must be a schema")),
    }
}

/// Formats a duration as Go does: `1h0m0s`, `1.5s`, `300ms`.
fn format_go_duration(nanos: i64) -> String {
    if nanos == 0 {
        return "0s".to_owned();
    }
    let sign = if nanos < 0 { "-" } else { "" };
    let abs_nanos = i128::from(nanos).unsigned_abs();
    let decimal = |unit: u128| {
        let text = format!(
            "{}.{:0width$}",
            abs_nanos / unit,
            abs_nanos % unit,
            width = unit.ilog10() as usize
        );
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    match abs_nanos {
        0..1_000 => format!("{sign}{abs_nanos}ns"),
        1_000..1_000_000 => format!("{sign}{}µs", decimal(1_000)),
        1_000_000..1_000_000_000 => format!("{sign}{}ms", decimal(1_000_000)),
        _ => {
            let minutes = abs_nanos / 60_000_000_000;
            let rest = abs_nanos % 60_000_000_000;
            let text = format!("{}.{:09}", rest / 1_000_000_000, rest % 1_000_000_000);
            let seconds = text.trim_end_matches('0').trim_end_matches('.');
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{sign}{seconds}s"),
                (0, minutes) => format!("{sign}{minutes}m{seconds}s"),
                (hours, minutes) => format!("{sign}{hours}h{minutes}m{seconds}s"),
            }
        }
    }
}
