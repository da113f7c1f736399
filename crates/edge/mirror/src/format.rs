//! The payloads of the log's frames. Numbers are LEB128; a string is its length and its UTF-8.

use jiff::Timestamp;
use storage_api::Revision;
use storage_api::packed::{write_string, write_varint};
use store::encryption::NamedKey;
use store::frame;

use crate::object::Key;
use crate::state::{TableId, TableMetadata};
use crate::{Integrity, Object, StreamKey};

pub(crate) const LOG_FILE: &str = "mirror.log";
/// The temporary file name used during a rewrite.
pub(crate) const NEW_LOG_FILE: &str = "mirror.new";

/// The format that this release writes, and the newest that it reads.
pub(crate) const VERSION: u32 = 1;
const MAGIC: &[u8; 8] = b"tombolo\xfa";
/// The size in bytes of the header frame: magic, version, salt. Every later format must begin the same way.
pub(crate) const HEADER_BYTES: usize = frame::PREFIX_BYTES + 16;

/// The first byte of each kind of payload.
const PLAIN_BLOB: u8 = 1;
const ENCRYPTED_BLOB: u8 = 2;
const COMMIT: u8 = 3;
const REMOVAL: u8 = 4;

/// An [`Integrity`] is stored as its index in this array.
const INTEGRITIES: [Integrity; 4] = [
    Integrity::Synced,
    Integrity::Stale,
    Integrity::Incomplete,
    Integrity::Imported,
];

/// An atomic change of one table.
#[derive(Debug)]
pub(crate) struct Commit {
    pub(crate) table: TableId,
    /// The commit ID: the offset at which its batch begins.
    pub(crate) id: u64,
    /// The commit that this one builds on; 0 if it replaces the whole table.
    pub(crate) previous_id: u64,
    pub(crate) metadata: TableMetadata,
    /// The name and blob offset of each changed object. An offset of 0 marks a deletion.
    pub(crate) entries: Vec<(Key, u64)>,
}

/// A decoded frame.
#[derive(Debug)]
pub(crate) enum Frame {
    /// Decoded by [`read_blob`], if a table still refers to it.
    Blob,
    Commit(Commit),
    Removal(StreamKey),
}

pub(crate) fn put_header(out: &mut Vec<u8>, salt: u32) {
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&VERSION.to_le_bytes());
    out.extend_from_slice(&salt.to_le_bytes());
}

/// The version and the salt, from either copy of the header.
pub(crate) fn read_header(file: &[u8]) -> Option<(u32, u32)> {
    let payload = frame::read(file, 0, 0).or_else(|| frame::read(file, HEADER_BYTES, 0))?;
    let (version, rest) = payload.strip_prefix(MAGIC)?.split_first_chunk()?;
    Some((
        u32::from_le_bytes(*version),
        u32::from_le_bytes(*rest.first_chunk()?),
    ))
}

/// A blob's location in the log, to which its encryption is bound.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BlobLocation {
    pub(crate) salt: u32,
    pub(crate) offset: u64,
}

pub(crate) fn put_blob(
    out: &mut Vec<u8>,
    object: &Object,
    location: BlobLocation,
    cipher: Option<&NamedKey>,
) {
    out.push(if cipher.is_some() {
        ENCRYPTED_BLOB
    } else {
        PLAIN_BLOB
    });
    write_string(out, &object.uid);
    write_string(out, &object.resource_version);
    match cipher {
        None => out.extend_from_slice(&object.bytes),
        Some(cipher) => {
            let mut bytes = object.bytes.to_vec();
            cipher.encrypt(
                Revision(location.offset),
                &location.salt.to_le_bytes(),
                &mut bytes,
            );
            out.append(&mut bytes);
        }
    }
}

/// Decodes a blob. Returns `None` if the payload is not a blob, or was encrypted with another key.
pub(crate) fn read_blob(
    payload: &[u8],
    key: &Key,
    location: BlobLocation,
    cipher: &NamedKey,
) -> Option<Object> {
    let mut decoder = Decoder { remaining: payload };
    let (tag, uid, resource_version) = (decoder.byte()?, decoder.string()?, decoder.string()?);
    let (namespace, name) = key;
    let object = |bytes: &[u8]| Object::new(namespace, name, uid, resource_version, bytes);
    match tag {
        PLAIN_BLOB => Some(object(decoder.remaining)),
        ENCRYPTED_BLOB => Some(object(&cipher.decrypt(
            Revision(location.offset),
            &location.salt.to_le_bytes(),
            decoder.remaining,
        )?)),
        _ => None,
    }
}

pub(crate) fn put_commit(out: &mut Vec<u8>, commit: &Commit) {
    let Commit {
        table,
        id,
        previous_id,
        metadata,
        entries,
    } = commit;
    out.push(COMMIT);
    match table {
        TableId::Stream(key) => {
            out.push(0);
            put_stream_key(out, key);
        }
        TableId::Cache => out.push(1),
        TableId::Queue => out.push(2),
    }
    write_varint(out, *id);
    write_varint(out, *previous_id);
    let TableMetadata {
        resource_version,
        integrity,
        last_updated,
        last_used,
    } = metadata;
    write_string(out, resource_version);
    let integrity = INTEGRITIES.iter().position(|variant| variant == integrity);
    write_varint(out, integrity.expect("every variant is listed") as u64);
    for time in [last_updated, last_used] {
        write_varint(out, time.as_second().cast_unsigned());
    }
    for ((namespace, name), blob) in entries {
        write_string(out, namespace);
        write_string(out, name);
        write_varint(out, *blob);
    }
}

pub(crate) fn put_removal(out: &mut Vec<u8>, key: &StreamKey) {
    out.push(REMOVAL);
    put_stream_key(out, key);
}

pub(crate) fn decode_frame(payload: &[u8]) -> Option<Frame> {
    let mut decoder = Decoder { remaining: payload };
    match decoder.byte()? {
        PLAIN_BLOB | ENCRYPTED_BLOB => Some(Frame::Blob),
        COMMIT => decoder.commit().map(Frame::Commit),
        REMOVAL => decoder.stream_key().map(Frame::Removal),
        _ => None,
    }
}

fn put_stream_key(out: &mut Vec<u8>, key: &StreamKey) {
    let StreamKey {
        principal,
        group,
        version,
        resource,
        namespace,
        label_selector,
        field_selector,
    } = key;
    for part in [
        principal,
        group,
        version,
        resource,
        namespace,
        label_selector,
        field_selector,
    ] {
        write_string(out, part);
    }
}

/// Reads the fields of a payload in order.
struct Decoder<'a> {
    remaining: &'a [u8],
}

impl<'a> Decoder<'a> {
    fn byte(&mut self) -> Option<u8> {
        self.remaining.split_off_first().copied()
    }

    fn number(&mut self) -> Option<u64> {
        clock::varint::read(&mut self.remaining)
    }

    fn string(&mut self) -> Option<&'a str> {
        let length = usize::try_from(self.number()?).ok()?;
        str::from_utf8(self.remaining.split_off(..length)?).ok()
    }

    fn time(&mut self) -> Option<Timestamp> {
        Timestamp::from_second(self.number()?.cast_signed()).ok()
    }

    fn stream_key(&mut self) -> Option<StreamKey> {
        Some(StreamKey {
            principal: self.string()?.into(),
            group: self.string()?.into(),
            version: self.string()?.into(),
            resource: self.string()?.into(),
            namespace: self.string()?.into(),
            label_selector: self.string()?.into(),
            field_selector: self.string()?.into(),
        })
    }

    fn commit(&mut self) -> Option<Commit> {
        let table = match self.byte()? {
            0 => TableId::Stream(self.stream_key()?),
            1 => TableId::Cache,
            2 => TableId::Queue,
            _ => return None,
        };
        let (id, previous_id) = (self.number()?, self.number()?);
        let metadata = TableMetadata {
            resource_version: self.string()?.into(),
            integrity: *INTEGRITIES.get(usize::from(self.byte()?))?,
            last_updated: self.time()?,
            last_used: self.time()?,
        };
        let mut entries = Vec::new();
        while !self.remaining.is_empty() {
            entries.push(((self.string()?.into(), self.string()?.into()), self.number()?));
        }
        Some(Commit {
            table,
            id,
            previous_id,
            metadata,
            entries,
        })
    }
}
