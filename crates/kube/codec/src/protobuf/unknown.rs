//! Detects the fields of a newer Kubernetes, which decoding skips.

use super::table::{Cardinality, FieldType, JsonForm, MessageTable};
use super::{Error, MAX_DEPTH, envelope};
use crate::wire;

/// Returns whether [`decode`](super::decode()) would drop a value from a body. An unknown field with a zero value does
/// not count, because Go also encodes fields that are not set.
pub fn has_unknown_fields(body: &[u8]) -> bool {
    envelope(body).is_ok_and(|envelope| {
        let message = MessageTable::get().message_index_for_kind(envelope.api_version, envelope.kind);
        message.is_some()
            && envelope.content_type.is_empty()
            && has_unknown(message, envelope.raw, MAX_DEPTH) == Ok(true)
    })
}

/// Returns whether an encoded message has an unknown field with a non-zero value. `message` is the message's index in
/// the table, or `None` when inspecting the content of an unknown field.
fn has_unknown(message: Option<usize>, mut bytes: &[u8], depth: usize) -> Result<bool, Error> {
    let (table, depth) = (MessageTable::get(), depth.checked_sub(1).ok_or(Error::TooDeep)?);
    while let Some((number, wire_type)) = wire::read_tag(&mut bytes)? {
        let field = message.and_then(|index| table.message(index).field(number));
        let is_unknown = match (
            field.map(|field| (field.cardinality, field.field_type)),
            wire_type,
        ) {
            (Some((Cardinality::One | Cardinality::List, FieldType::Message(inner))), wire::BYTES)
                if table.message(inner).json_form == JsonForm::Object =>
            {
                has_unknown(Some(inner), wire::read_bytes(&mut bytes)?, depth)?
            }
            (Some(_), _) => wire::skip(&mut bytes, wire_type, number, depth).map(|()| false)?,
            (None, wire::VARINT) => wire::read_varint(&mut bytes)? != 0,
            // The content may be a message with only zero values. If it does not parse as a message, it is a non-empty
            // string.
            (None, wire::BYTES) => has_unknown(None, wire::read_bytes(&mut bytes)?, depth).unwrap_or(true),
            (None, _) => true,
        };
        if is_unknown {
            return Ok(true);
        }
    }
    Ok(false)
}

#[test]
fn finds_unknown_fields_that_are_set() {
    const HOSTNAME: u32 = 16;
    let pod = |number: u32, value: &[u8]| {
        let mut body = super::MAGIC.to_vec();
        wire::put_bytes(&mut body, 1, b"\x0a\x02v1\x12\x03Pod");
        wire::put_message(&mut body, 2, |pod| {
            wire::put_message(pod, 2, |spec| wire::put_bytes(spec, number, value))
        });
        has_unknown_fields(&body)
    };
    assert!(pod(999, b"web") && pod(999, b"\x08\x01"));
    assert!(!pod(HOSTNAME, b"web") && !pod(999, b"") && !pod(999, b"\x0a\x00\x10\x00"));
}
