//! Converts built-in kinds between JSON values and `application/vnd.kubernetes.protobuf`.
//!
//! A generated table (`table.txt`, from `cargo xtask codegen protobuf`) maps field numbers to JSON fields; no kind is
//! hard-coded. Custom resources have no protobuf form. Entry points: [`decode()`], [`encode()`], [`watch_frame`], and
//! [`normalize`], which reduces JSON to what protobuf can represent.

mod decode;
mod encode;
mod normalizer;
mod special;
mod table;
mod unknown;

#[cfg(test)]
mod tests;

use bytes::{BufMut, Bytes, BytesMut};
use serde_json::{Map, Value};

use crate::{MemoryBudget, TooLarge, wire};
use normalizer::Normalizer;
pub use normalizer::{QuantityFormatters, Stage};
use table::MessageTable;
pub use unknown::has_unknown_fields;

/// The media type of one object.
pub const CONTENT_TYPE: &str = "application/vnd.kubernetes.protobuf";
/// The prefix of every protobuf-encoded object.
pub const MAGIC: [u8; 4] = *b"k8s\0";
/// How deep messages may nest.
const MAX_DEPTH: usize = 200;
/// The largest watch frame that is read, in bytes.
const MAX_FRAME_BYTES: usize = 64 << 20;

/// An error in decoding or encoding protobuf.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The bytes don't begin with [`MAGIC`].
    #[error("the body is not Kubernetes protobuf: it does not begin with the magic number")]
    NoMagic,
    /// A length points past the end, or a varint does not end.
    #[error("the protobuf body is truncated or malformed")]
    Malformed,
    /// Messages nest deeper than any real object.
    #[error("the object nests deeper than {MAX_DEPTH} levels")]
    TooDeep,
    /// The decoded value would exceed the memory budget.
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    /// The envelope has a content encoding, such as compression, which is not supported.
    #[error("the content encoding {0:?} is not supported")]
    ContentEncoding(String),
    /// No built-in kind has this name.
    #[error("no kind \"{kind}\" of \"{api_version}\" has a protobuf form")]
    UnknownKind { api_version: String, kind: String },
    /// A field's value does not match its type.
    #[error("{path}: {expected}")]
    Field {
        /// The field's path, as in `spec.replicas`; list items are numbered.
        path: String,
        expected: &'static str,
    },
    /// A watch frame claims to be larger than any event.
    #[error("a watch frame of {0} bytes is over the limit of {MAX_FRAME_BYTES}")]
    FrameTooLarge(usize),
}

impl Error {
    pub(crate) fn field(expected: &'static str) -> Self {
        Self::Field {
            path: String::new(),
            expected,
        }
    }

    /// Prepends a field name to the path of a [`Error::Field`].
    fn in_field(self, name: &str) -> Self {
        match self {
            Self::Field { path, expected } if path.is_empty() => Self::Field {
                path: name.to_owned(),
                expected,
            },
            Self::Field { path, expected } if path.starts_with('[') => Self::Field {
                path: format!("{name}{path}"),
                expected,
            },
            Self::Field { path, expected } => Self::Field {
                path: format!("{name}.{path}"),
                expected,
            },
            Self::NoMagic
            | Self::Malformed
            | Self::TooDeep
            | Self::TooLarge(_)
            | Self::ContentEncoding(_)
            | Self::UnknownKind { .. }
            | Self::FrameTooLarge(_) => self,
        }
    }

    fn at_index(self, index: usize) -> Self {
        self.in_field(&format!("[{index}]"))
    }
}

/// An encoded object with its envelope (`runtime.Unknown`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Envelope<'a> {
    pub api_version: &'a str,
    pub kind: &'a str,
    /// The object itself.
    pub raw: &'a [u8],
    /// Its media type; empty means protobuf.
    pub content_type: &'a str,
}

/// Parses the envelope of a protobuf body without decoding the object in it.
///
/// # Errors
/// [`Error::NoMagic`], [`Error::Malformed`], or [`Error::ContentEncoding`] for an encoded body.
pub fn envelope(body: &[u8]) -> Result<Envelope<'_>, Error> {
    let mut rest = body.strip_prefix(&MAGIC).ok_or(Error::NoMagic)?;
    let mut envelope = Envelope::default();
    while let Some((number, wire_type)) = wire::read_tag(&mut rest)? {
        match (number, wire_type) {
            (1, wire::BYTES) => {
                let mut meta = wire::read_bytes(&mut rest)?;
                while let Some((number, wire_type)) = wire::read_tag(&mut meta)? {
                    match (number, wire_type) {
                        (1, wire::BYTES) => envelope.api_version = wire::text(wire::read_bytes(&mut meta)?)?,
                        (2, wire::BYTES) => envelope.kind = wire::text(wire::read_bytes(&mut meta)?)?,
                        _ => wire::skip(&mut meta, wire_type, number, MAX_DEPTH)?,
                    }
                }
            }
            (2, wire::BYTES) => envelope.raw = wire::read_bytes(&mut rest)?,
            (3, wire::BYTES) => {
                let encoding = wire::text(wire::read_bytes(&mut rest)?)?;
                if !encoding.is_empty() {
                    return Err(Error::ContentEncoding(encoding.to_owned()));
                }
            }
            (4, wire::BYTES) => envelope.content_type = wire::text(wire::read_bytes(&mut rest)?)?,
            _ => wire::skip(&mut rest, wire_type, number, MAX_DEPTH)?,
        }
    }
    Ok(envelope)
}

/// Whether a kind has a protobuf form.
#[must_use]
pub fn supports(api_version: &str, kind: &str) -> bool {
    MessageTable::get()
        .message_index_for_kind(api_version, kind)
        .is_some()
}

/// Decodes a protobuf body with its envelope to the JSON form that a Go client would print.
///
/// Fields the table does not know are skipped. `apiVersion` and `kind` come from the envelope.
///
/// # Errors
/// See [`Error`]; lengths are checked against the body before anything is allocated for them.
pub fn decode(body: &[u8]) -> Result<Value, Error> {
    let envelope = envelope(body)?;
    if envelope.content_type == "application/json" {
        MemoryBudget::default().charge_json(envelope.raw)?;
        return serde_json::from_slice(envelope.raw).map_err(|_| Error::Malformed);
    }
    decode_as(envelope.raw, envelope.api_version, envelope.kind)
}

/// Decodes an object that has no envelope, given its `apiVersion` and `kind`.
///
/// # Errors
/// As [`decode()`].
pub fn decode_as(raw: &[u8], api_version: &str, kind: &str) -> Result<Value, Error> {
    let table = MessageTable::get();
    let Some(message) = table.message_index_for_kind(api_version, kind) else {
        return Err(Error::UnknownKind {
            api_version: api_version.to_owned(),
            kind: kind.to_owned(),
        });
    };
    let mut object = Map::new();
    object.insert("apiVersion".to_owned(), api_version.into());
    object.insert("kind".to_owned(), kind.into());
    decode::decode_message(&MemoryBudget::default(), message, raw, &mut object, MAX_DEPTH)?;
    if kind.ends_with("List")
        && table
            .message(message)
            .fields
            .iter()
            .any(|field| field.json_name == "items")
    {
        object.entry("items").or_insert_with(|| Value::Array(Vec::new()));
    }
    Ok(Value::Object(object))
}

/// Encodes an object by its `apiVersion` and `kind`, magic and envelope included. Equal objects give equal bytes.
///
/// # Errors
/// [`Error::UnknownKind`] when the kind has no protobuf form, [`Error::Field`] when a field's value does not fit.
pub fn encode(object: &Value) -> Result<Bytes, Error> {
    encode_list(object, [])
}

/// Like [`encode()`] for a list whose `items` are streamed, because holding them all as JSON values would take many
/// times the encoded size.
///
/// # Errors
/// As [`encode()`].
pub fn encode_list(object: &Value, items: impl IntoIterator<Item = Value>) -> Result<Bytes, Error> {
    let text = |name: &str| object.get(name).and_then(Value::as_str).unwrap_or_default();
    let (api_version, kind) = (text("apiVersion"), text("kind"));
    let table = MessageTable::get();
    let (Some(message), Value::Object(fields)) = (table.message_index_for_kind(api_version, kind), object)
    else {
        return Err(Error::UnknownKind {
            api_version: api_version.to_owned(),
            kind: kind.to_owned(),
        });
    };
    let mut out = Vec::with_capacity(512);
    out.extend_from_slice(&MAGIC);
    wire::put_message(&mut out, 1, |out| {
        wire::put_bytes(out, 1, api_version.as_bytes());
        wire::put_bytes(out, 2, kind.as_bytes());
    });
    wire::put_message(&mut out, 2, |out| {
        encode::encode_message(table, message, fields, out, MAX_DEPTH)?;
        // Protobuf merges concatenated messages, which appends to repeated fields.
        items.into_iter().try_for_each(|item| {
            let single_item = Map::from_iter([("items".to_owned(), Value::Array(vec![item]))]);
            encode::encode_message(table, message, &single_item, out, MAX_DEPTH)
        })
    })?;
    wire::put_bytes(&mut out, 3, b"");
    wire::put_bytes(&mut out, 4, b"");
    Ok(Bytes::from(out))
}

/// Normalizes an object to the form that Kubernetes stores and returns. Empty `omitempty` fields are removed, fields
/// that Go always writes get their zero value, and quantities, times and bytes become canonical. Unknown fields and
/// embedded JSON are kept. For a custom resource, only `metadata` is normalized.
///
/// # Errors
/// [`Error::Field`] for a value that its field's type cannot hold, [`Error::TooDeep`].
pub fn normalize(
    object: &mut Value,
    quantity_formatters: QuantityFormatters,
    stage: Stage,
) -> Result<(), Error> {
    let text = |name: &str| object.get(name).and_then(Value::as_str).unwrap_or_default();
    let table = MessageTable::get();
    let builtin_index = table.non_meta_message_index(text("apiVersion"), text("kind"));
    match (
        builtin_index.or_else(|| table.non_meta_message_index("meta.k8s.io/v1", "PartialObjectMetadata")),
        object,
    ) {
        (Some(message_index), Value::Object(fields)) => {
            Normalizer::new(quantity_formatters, stage).normalize_message(message_index, fields, MAX_DEPTH)
        }
        _ => Ok(()),
    }
}

/// Frames a watch event around an object that [`encode()`] made: four bytes of length, then the event.
#[must_use]
pub fn watch_frame(event: &str, object: &[u8]) -> Bytes {
    let mut inner = Vec::with_capacity(object.len() + 8);
    wire::put_bytes(&mut inner, 1, object);
    let mut message = Vec::with_capacity(inner.len() + event.len() + 16);
    wire::put_bytes(&mut message, 1, event.as_bytes());
    wire::put_bytes(&mut message, 2, &inner);
    let mut frame = BytesMut::with_capacity(message.len() + 4);
    frame.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    frame.put_slice(&message);
    frame.freeze()
}

/// Encodes an object and frames it as a watch event of a type (`ADDED`, `BOOKMARK`, …).
///
/// # Errors
/// As [`encode()`].
pub fn encode_watch_event(event: &str, object: &Value) -> Result<Bytes, Error> {
    Ok(watch_frame(event, &encode(object)?))
}

/// One undecoded event of a watch stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatchFrame<'a> {
    pub event: &'a str,
    /// The object, in the form that [`decode()`] takes.
    pub object: &'a [u8],
    /// How many bytes of the stream the frame took.
    pub consumed: usize,
}

/// Splits the first watch event off a stream; `None` while it is incomplete.
///
/// # Errors
/// [`Error::FrameTooLarge`], or [`Error::Malformed`] when the frame is not a watch event.
pub fn next_watch_frame(stream: &[u8]) -> Result<Option<WatchFrame<'_>>, Error> {
    let Some((length, rest)) = stream.split_first_chunk::<4>() else {
        return Ok(None);
    };
    let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
    if length > MAX_FRAME_BYTES {
        return Err(Error::FrameTooLarge(length));
    }
    let Some(mut message) = rest.get(..length) else {
        return Ok(None);
    };
    let mut frame = WatchFrame {
        event: "",
        object: &[],
        consumed: length + 4,
    };
    while let Some((number, wire_type)) = wire::read_tag(&mut message)? {
        match (number, wire_type) {
            (1, wire::BYTES) => frame.event = wire::text(wire::read_bytes(&mut message)?)?,
            (2, wire::BYTES) => {
                let mut inner = wire::read_bytes(&mut message)?;
                while let Some((number, wire_type)) = wire::read_tag(&mut inner)? {
                    match (number, wire_type) {
                        (1, wire::BYTES) => frame.object = wire::read_bytes(&mut inner)?,
                        _ => wire::skip(&mut inner, wire_type, number, MAX_DEPTH)?,
                    }
                }
            }
            _ => wire::skip(&mut message, wire_type, number, MAX_DEPTH)?,
        }
    }
    Ok(Some(frame))
}
