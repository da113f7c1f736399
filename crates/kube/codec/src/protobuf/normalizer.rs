//! Normalizes an object to the form that Kubernetes stores and returns. That form is the result of a round trip
//! through Go's types. Most fields lose the difference between zero and absent in that round trip; the message table
//! says which ones keep it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use serde_json::{Map, Value};

use super::decode::is_zero;
use super::table::{Cardinality, Field, FieldType, JsonForm, MessageTable, ZeroHandling};
use super::{Error, encode, special};
use crate::MemoryBudget;

/// The maximum number of zero values added to one object, so that a long list of `{}` cannot grow a hundredfold.
const MAX_ZERO_VALUES: usize = 100_000;
/// The maximum number of empty messages in an object's lists. Defaults and managed fields expand each to kilobytes.
const MAX_EMPTY_ITEMS: usize = 1_000;

/// The functions that canonicalize quantities. They return `None` for an invalid one.
#[derive(Debug, Clone, Copy)]
pub struct QuantityFormatters {
    /// Formats a standalone quantity.
    pub single: fn(&Value) -> Option<String>,
    /// Formats a quantity in a `ResourceList`.
    pub in_resource_list: fn(&Value) -> Option<String>,
}

/// The stage of a write at which an object is normalized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Decoded from a request: a list or map without `omitempty` may be empty.
    Decoded,
    /// Stored: an empty list or map without `omitempty` becomes null.
    Stored,
}

/// The state for normalizing one object.
pub(super) struct Normalizer {
    table: &'static MessageTable,
    quantity_formatters: QuantityFormatters,
    stage: Stage,
    zero_values_left: usize,
    empty_items_left: usize,
}

impl Normalizer {
    pub(super) fn new(quantity_formatters: QuantityFormatters, stage: Stage) -> Self {
        Self {
            table: MessageTable::get(),
            quantity_formatters,
            stage,
            zero_values_left: MAX_ZERO_VALUES,
            empty_items_left: MAX_EMPTY_ITEMS,
        }
    }

    /// Normalizes the JSON object of a message.
    pub(super) fn normalize_message(
        &mut self,
        message_index: usize,
        object: &mut Map<String, Value>,
        depth: usize,
    ) -> Result<(), Error> {
        let depth = depth.checked_sub(1).ok_or(Error::TooDeep)?;
        // Skip the map lookup for most absent fields. The mask has one bit for each key length that occurs in the
        // object, so a field is absent if the bit for its name's length is not set.
        let length_bit = |name: &str| 1_u64 << (name.len() % 64);
        let key_length_mask = object
            .keys()
            .fold(0, |key_length_mask, name| key_length_mask | length_bit(name));
        for field in &self.table.message(message_index).fields {
            if let (true, FieldType::Message(inner)) = (field.is_inline(), field.field_type) {
                self.normalize_message(inner, object, depth)?;
            } else if key_length_mask & length_bit(field.json_name) != 0
                && let Some(value) = object.get_mut(field.json_name)
            {
                self.normalize_field(field, value, depth)
                    .map_err(|error| error.in_field(field.json_name))?;
                if is_omitted(field, value) {
                    object.remove(field.json_name);
                }
            } else if is_always_serialized(field) {
                decrement_budget(&mut self.zero_values_left)?;
                let mut zero = Value::Null;
                self.normalize_field(field, &mut zero, depth)?;
                object.insert(field.json_name.to_owned(), zero);
            }
        }
        Ok(())
    }

    fn normalize_field(&mut self, field: &Field, value: &mut Value, depth: usize) -> Result<(), Error> {
        let may_be_nil = matches!(
            field.zero_handling,
            ZeroHandling::Pointer | ZeroHandling::NullablePointer
        ) || field.field_type == FieldType::Bytes;
        match (field.cardinality, &mut *value) {
            (Cardinality::One, Value::Null) if may_be_nil => {}
            (Cardinality::One, value) => self.normalize_single(field, value, depth)?,
            (Cardinality::List | Cardinality::Map, Value::Null) => {}
            (Cardinality::List, Value::Array(items)) if items.is_empty() && self.stage == Stage::Stored => {
                *value = Value::Null
            }
            (Cardinality::Map, Value::Object(entries))
                if entries.is_empty() && self.stage == Stage::Stored =>
            {
                *value = Value::Null
            }
            (Cardinality::List, Value::Array(items)) => {
                for (index, item) in items.iter_mut().enumerate() {
                    self.normalize_single(field, item, depth)
                        .map_err(|error| error.at_index(index))?;
                    if item
                        .as_object()
                        .is_some_and(|fields| fields.values().all(is_zero))
                    {
                        decrement_budget(&mut self.empty_items_left)
                            .map_err(|error| error.at_index(index))?;
                    }
                }
            }
            (Cardinality::Map, Value::Object(entries)) => {
                for (key, item) in entries {
                    self.normalize_single(field, item, depth)
                        .map_err(|error| error.in_field(key))?;
                }
            }
            (Cardinality::List, _) => return Err(Error::field("must be a list")),
            (Cardinality::Map, _) => return Err(Error::field("must be an object")),
        }
        Ok(())
    }

    fn normalize_single(&mut self, field: &Field, value: &mut Value, depth: usize) -> Result<(), Error> {
        match (field.field_type, &mut *value) {
            (FieldType::Message(message_index), _) => {
                self.normalize_by_json_form(message_index, field.cardinality, value, depth)?
            }
            (FieldType::Text, Value::String(_))
            | (FieldType::Bool, Value::Bool(_))
            | (FieldType::Double, Value::Number(_)) => {}
            (FieldType::Text | FieldType::Bytes, Value::Null) => *value = "".into(),
            (FieldType::Bool, Value::Null) => *value = false.into(),
            (FieldType::Int32 | FieldType::Int64 | FieldType::Double, Value::Null) => *value = 0.into(),
            (FieldType::Bytes, _) => {
                *value = canonical_base64(value)
                    .ok_or(Error::field("must be base64"))?
                    .into()
            }
            (FieldType::Int32, _) => {
                *value = int32(value)
                    .ok_or(Error::field("must be an integer of 32 bits"))?
                    .into()
            }
            (FieldType::Int64, _) => {
                *value = encode::as_integer(value)
                    .ok_or(Error::field("must be an integer"))?
                    .into()
            }
            (FieldType::Text, _) => return Err(Error::field("must be a string")),
            (FieldType::Bool, _) => return Err(Error::field("must be a boolean")),
            (FieldType::Double, _) => return Err(Error::field("must be a number")),
        }
        Ok(())
    }

    fn normalize_by_json_form(
        &mut self,
        message_index: usize,
        cardinality: Cardinality,
        value: &mut Value,
        depth: usize,
    ) -> Result<(), Error> {
        const INVALID_QUANTITY: &str =
            "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'";
        let json_form = self.table.message(message_index).json_form;
        match (json_form, &mut *value) {
            (JsonForm::Object, Value::Object(object)) => {
                self.normalize_message(message_index, object, depth)?
            }
            (JsonForm::Object, Value::Null) => {
                *value = Map::new().into();
                self.normalize_by_json_form(message_index, cardinality, value, depth)?;
            }
            (JsonForm::Quantity, _) => {
                let QuantityFormatters {
                    single,
                    in_resource_list,
                } = self.quantity_formatters;
                let canonical = if cardinality == Cardinality::Map {
                    in_resource_list(value)
                } else {
                    single(value)
                };
                *value = canonical.ok_or(Error::field(INVALID_QUANTITY))?.into();
            }
            (
                JsonForm::SchemaOrArray | JsonForm::SchemaOrBool | JsonForm::SchemaOrStrings,
                Value::Object(object),
            ) => {
                self.normalize_message(
                    special::schema_message_index(self.table, message_index)?,
                    object,
                    depth,
                )?;
            }
            (JsonForm::SchemaOrArray, Value::Array(items)) => {
                let schema = special::schema_message_index(self.table, message_index)?;
                for (index, item) in items.iter_mut().enumerate() {
                    self.normalize_by_json_form(schema, cardinality, item, depth)
                        .map_err(|error| error.at_index(index))?;
                }
            }
            (JsonForm::Json | JsonForm::RawExtension, _) => {}
            (JsonForm::Time, Value::String(text)) if is_canonical_time(text) => {}
            (JsonForm::Time | JsonForm::MicroTime, Value::String(text)) if text.starts_with(ZERO_TIME) => {
                *value = Value::Null
            }
            // Rare cases are normalized by a protobuf round trip.
            (_, _) => {
                let mut encoded = Vec::new();
                special::encode_custom_json_form(
                    self.table,
                    message_index,
                    json_form,
                    value,
                    &mut encoded,
                    depth,
                )?;
                *value = special::decode_custom_json_form(
                    &MemoryBudget::default(),
                    message_index,
                    json_form,
                    &encoded,
                    depth,
                )?;
            }
        }
        Ok(())
    }
}

fn decrement_budget(remaining: &mut usize) -> Result<(), Error> {
    *remaining = remaining
        .checked_sub(1)
        .ok_or(Error::field("exceeds the limit on empty items"))?;
    Ok(())
}

/// Go's zero time, which serializes as null.
const ZERO_TIME: &str = "0001-01-01T00:00:00";

fn is_canonical_time(text: &str) -> bool {
    matches!(
        text.as_bytes(),
        [b'1'..=b'9', .., b'T', _, _, b':', _, _, b':', ..=b'5', _, b'Z']
    ) && text.len() == ZERO_TIME.len() + 1
        && text.parse::<jiff::Timestamp>().is_ok()
}

fn int32(value: &Value) -> Option<i32> {
    encode::as_integer(value)?.try_into().ok()
}

/// Returns canonical base64. Go ignores line breaks and trailing bits, and also accepts an array of numbers.
fn canonical_base64(value: &Value) -> Option<String> {
    const LENIENT: GeneralPurpose = GeneralPurpose::new(
        &base64::alphabet::STANDARD,
        GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
    );
    let bytes = match value.as_str() {
        Some(text) => LENIENT
            .decode(text)
            .or_else(|_| LENIENT.decode(text.replace(['\r', '\n'], "")))
            .ok()?,
        None => value
            .as_array()?
            .iter()
            .map(|byte| u8::try_from(byte.as_u64()?).ok())
            .collect::<Option<_>>()?,
    };
    Some(STANDARD.encode(bytes))
}

/// Whether a field is written even if it is empty: `omitempty` has no effect on a struct.
fn is_always_serialized(field: &Field) -> bool {
    match field.zero_handling {
        ZeroHandling::AlwaysSerialized | ZeroHandling::NullablePointer => true,
        ZeroHandling::OmitEmpty => {
            field.cardinality == Cardinality::One && matches!(field.field_type, FieldType::Message(_))
        }
        ZeroHandling::Pointer | ZeroHandling::OmitZero => false,
    }
}

/// Returns whether Go omits a field with this value.
fn is_omitted(field: &Field, value: &Value) -> bool {
    !is_always_serialized(field)
        && (value.is_null() || field.zero_handling != ZeroHandling::Pointer && is_zero(value))
}
