//! Encodes and decodes records: one change or one object each. Knows nothing of frames, checksums or files.
//!
//! An object's content is its encoded metadata, the offset of the resource version in its JSON, and
//! the JSON.

use storage_api::packed::{self, Malformed, Reader};
use storage_api::{Key, Object, PackedMetadata, Resource, Revision};

use crate::encryption::{Encryption, NamedKey};
use crate::error::KeyError;

const PUT: u8 = 1;
const DELETE: u8 = 2;
/// An encrypted [`PUT`]. The object's storage key is followed by the name of the encryption key, and then by the
/// ciphertext. The ciphertext also authenticates all preceding bytes of the record.
const ENCRYPTED: u8 = 3;

#[derive(Debug)]
pub(crate) enum Record {
    Put(Object),
    /// The object was deleted at this revision.
    Delete(Key, Revision),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DecodeError {
    Malformed,
    Key(KeyError),
}

impl From<Malformed> for DecodeError {
    fn from(Malformed: Malformed) -> Self {
        Self::Malformed
    }
}

pub(crate) fn encode_put(out: &mut Vec<u8>, object: &Object, encryption: &Encryption) {
    let Some(encryption_key) = encryption.key(&object.key.resource) else {
        encode_prefix(out, PUT, &object.key, object.revision);
        return encode_content(out, object);
    };
    let start = out.len();
    encode_prefix(out, ENCRYPTED, &object.key, object.revision);
    packed::write_string(out, encryption_key.name());
    let mut content = Vec::with_capacity(put_record_size(object) as usize);
    encode_content(&mut content, object);
    encryption_key.encrypt(object.revision, &out[start..], &mut content);
    packed::write_varint(out, content.len() as u64);
    out.extend_from_slice(&content);
}

fn encode_content(out: &mut Vec<u8>, object: &Object) {
    // Destructured so that a new field cannot be forgotten.
    let Object {
        key: _,
        revision: _,
        json,
        revision_offset,
        metadata,
        encodings: _,
    } = object;
    out.extend_from_slice(metadata.as_bytes());
    packed::write_varint(out, *revision_offset as u64);
    packed::write_varint(out, json.len() as u64);
    out.extend_from_slice(json);
}

/// Returns a close upper bound of the bytes that [`encode_put`] appends, excluding [`Encryption::overhead`].
pub(crate) fn put_record_size(object: &Object) -> u64 {
    /// The length prefix of a string.
    const LENGTH_PREFIX_BYTES: usize = 2;
    /// The revision, its offset, the JSON's length and the record's kind.
    const FIXED_FIELD_BYTES: usize = 32;
    let Object {
        key,
        revision: _,
        json,
        revision_offset: _,
        metadata,
        encodings: _,
    } = object;
    let encoded_len = |text: &str| text.len() + LENGTH_PREFIX_BYTES;
    let key_bytes = encoded_len(key.resource.as_str()) + encoded_len(&key.namespace) + encoded_len(&key.name);
    (json.len() + metadata.as_bytes().len() + key_bytes + FIXED_FIELD_BYTES) as u64
}

pub(crate) fn encode_delete(out: &mut Vec<u8>, key: &Key, revision: Revision) {
    encode_prefix(out, DELETE, key, revision);
}

fn encode_prefix(out: &mut Vec<u8>, kind: u8, key: &Key, revision: Revision) {
    out.push(kind);
    packed::write_varint(out, revision.0);
    packed::write_string(out, key.resource.as_str());
    packed::write_string(out, &key.namespace);
    packed::write_string(out, &key.name);
}

#[derive(Debug, Default)]
pub(crate) struct Decoder {
    encryption: Encryption,
    /// The number of decoded records that must be rewritten. A record counts if it was not written with the first
    /// encryption provider of its resource.
    pub(crate) records_to_reencrypt: u64,
}

impl Decoder {
    pub(crate) fn new(encryption: Encryption) -> Self {
        Self {
            encryption,
            records_to_reencrypt: 0,
        }
    }

    pub(crate) fn decode_record(&mut self, reader: &mut Reader<'_>) -> Result<Record, DecodeError> {
        let record = reader.rest();
        let kind = reader.read_byte()?;
        let revision = Revision(reader.read_varint()?);
        let key = Key {
            resource: Resource::from(reader.read_string()?),
            namespace: reader.read_string()?.into(),
            name: reader.read_string()?.into(),
        };
        let name = match kind {
            DELETE => return Ok(Record::Delete(key, revision)),
            PUT => None,
            ENCRYPTED => Some(reader.read_string()?),
            _ => return Err(DecodeError::Malformed),
        };
        let providers = self.encryption.providers(&key.resource);
        let Some(position) = providers
            .iter()
            .position(|provider| provider.key().map(NamedKey::name) == name)
        else {
            return Err(DecodeError::Key(match name {
                Some(name) => KeyError::Missing(key, name.to_owned()),
                None => KeyError::Unencrypted(key),
            }));
        };
        self.records_to_reencrypt += u64::from(position > 0);
        let Some(encryption_key) = providers[position].key() else {
            return Ok(Record::Put(decode_object(reader, key, revision)?));
        };
        let associated_data = &record[..record.len() - reader.rest().len()];
        match encryption_key.decrypt(revision, associated_data, reader.read_prefixed_bytes()?) {
            Some(content) => Ok(Record::Put(decode_object(
                &mut Reader::new(&content),
                key,
                revision,
            )?)),
            None => Err(DecodeError::Key(KeyError::DecryptionFailed(
                key,
                encryption_key.name().to_owned(),
            ))),
        }
    }
}

fn decode_object(reader: &mut Reader<'_>, key: Key, revision: Revision) -> Result<Object, Malformed> {
    let metadata = reader.read_bytes(PackedMetadata::encoded_len(reader.rest())?)?;
    let revision_offset = reader.read_usize()?;
    let json = reader.read_prefixed_bytes()?;
    let mut digits = [0; 20];
    let digits = revision.digits(&mut digits);
    let (before_revision, rest) = json.split_at_checked(revision_offset).ok_or(Malformed)?;
    let after_revision = rest.strip_prefix(digits).ok_or(Malformed)?;
    if after_revision.first() != Some(&b'"') {
        return Err(Malformed);
    }
    Ok(Object::from_parts(
        key,
        revision,
        [before_revision, digits, after_revision],
        metadata,
    ))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use storage_api::{Draft, IndexedMetadata};

    use super::*;
    use crate::encryption::{Provider, Resources, Rule};

    fn encode_put(out: &mut Vec<u8>, object: &Object) {
        super::encode_put(out, object, &Encryption::default());
    }

    fn decode_record(reader: &mut Reader<'_>) -> Result<Record, DecodeError> {
        Decoder::default().decode_record(reader)
    }

    fn sample() -> Object {
        let draft = Draft {
            json: Bytes::from_static(br#"{"metadata":{"resourceVersion":""}}"#),
            revision_offset: 32,
            metadata: IndexedMetadata {
                uid: "u".into(),
                labels: [("a".into(), "b".into())].into(),
                fields: [("status.phase".into(), "Running".into())].into(),
                owners: ["o1".into(), "o2".into()].into(),
                deleting: true,
            },
        };
        let key = Key::new(&Resource::new("apps", "deployments"), "default", "web");
        Object::new(key, Revision(1_234), &draft)
    }

    #[test]
    fn put_size_is_a_close_upper_bound() {
        let object = sample();
        let mut out = Vec::new();
        encode_put(&mut out, &object);
        let (size, estimate) = (out.len() as u64, put_record_size(&object));
        assert!((size..size + 100).contains(&estimate), "{estimate} for {size}");
    }

    #[test]
    fn records_round_trip() {
        let object = sample();
        let mut bytes = Vec::new();
        encode_put(&mut bytes, &object);
        encode_delete(&mut bytes, &object.key, Revision(u64::MAX));
        let mut reader = Reader::new(&bytes);
        match decode_record(&mut reader).unwrap() {
            Record::Put(read) => {
                assert_eq!(read.key, object.key);
                assert_eq!(read.revision, object.revision);
                assert_eq!(read.json, object.json);
                assert_eq!(read.revision_offset, object.revision_offset);
                assert_eq!(read.metadata.unpack(), object.metadata.unpack());
            }
            Record::Delete(..) => panic!("expected a put record"),
        }
        match decode_record(&mut reader).unwrap() {
            Record::Delete(key, revision) => {
                assert_eq!((key, revision), (object.key, Revision(u64::MAX)));
            }
            Record::Put(_) => panic!("expected a delete record"),
        }
        assert!(reader.is_done());
    }

    #[test]
    fn every_byte_of_an_encrypted_record_is_authenticated() {
        let encryption = Encryption::new(vec![Rule {
            resources: Resources::All,
            providers: [Provider::Key(NamedKey::new("one", &[7; 32]))].into(),
        }]);
        let (object, mut bytes) = (sample(), Vec::new());
        super::encode_put(&mut bytes, &object, &encryption);
        assert!(bytes.len() as u64 <= put_record_size(&object) + encryption.overhead());
        // Pins the stored format.
        assert_eq!(crc32fast::hash(&bytes), 1_101_735_708);
        let mut decoder = Decoder::new(encryption);
        let read = decoder.decode_record(&mut Reader::new(&bytes));
        assert!(matches!(read, Ok(Record::Put(read)) if read.json == object.json));
        for index in 0..bytes.len() {
            let mut forged = bytes.clone();
            forged[index] ^= 2;
            assert!(
                decoder.decode_record(&mut Reader::new(&forged)).is_err(),
                "byte {index}"
            );
        }
    }

    #[test]
    fn a_truncated_record_is_malformed() {
        let mut bytes = Vec::new();
        encode_put(&mut bytes, &sample());
        for truncated_len in 0..bytes.len() {
            assert_eq!(
                decode_record(&mut Reader::new(&bytes[..truncated_len])).map(|_| ()),
                Err(DecodeError::Malformed),
                "cut at {truncated_len}"
            );
        }
    }

    #[test]
    fn a_revision_that_is_not_in_the_json_is_malformed() {
        let mut object = sample();
        object.revision = Revision(1_235);
        let mut bytes = Vec::new();
        encode_put(&mut bytes, &object);
        assert!(decode_record(&mut Reader::new(&bytes)).is_err());
    }
}
