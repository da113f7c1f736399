//! Encodes and decodes records: one change or one object each. Knows nothing of frames, checksums or files.

use storage_api::packed::{self, Malformed, Reader};
use storage_api::{Key, Object, PackedHead, Resource, Revision};

use crate::encryption::{Encryption, NamedKey};
use crate::error::KeyError;

const PUT: u8 = 1;
const DELETE: u8 = 2;
/// Like [`PUT`], but the object's key is followed by an encryption key's name and the ciphertext, which authenticates
/// all preceding bytes.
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

pub(crate) fn put(out: &mut Vec<u8>, object: &Object, encryption: &Encryption) {
    let Some(secret) = encryption.key(&object.key.resource) else {
        encode_prefix(out, PUT, &object.key, object.revision);
        return encode_content(out, object);
    };
    let start = out.len();
    encode_prefix(out, ENCRYPTED, &object.key, object.revision);
    packed::text(out, secret.name());
    let mut content = Vec::with_capacity(put_size(object) as usize);
    encode_content(&mut content, object);
    secret.encrypt(object.revision, &out[start..], &mut content);
    packed::number(out, content.len() as u64);
    out.extend_from_slice(&content);
}

fn encode_content(out: &mut Vec<u8>, object: &Object) {
    // Destructured so that a new field cannot be forgotten.
    let Object {
        key: _,
        revision: _,
        json,
        splice,
        head,
        encodings: _,
    } = object;
    out.extend_from_slice(head.as_bytes());
    packed::number(out, *splice as u64);
    packed::number(out, json.len() as u64);
    out.extend_from_slice(json);
}

/// Returns a close upper bound of the bytes that [`put`] appends, excluding [`Encryption::overhead`].
pub(crate) fn put_size(object: &Object) -> u64 {
    /// The length prefix of a string.
    const LENGTH: usize = 2;
    /// Revision, splice, the JSON's length and the record's kind.
    const NUMBERS: usize = 32;
    let Object {
        key,
        revision: _,
        json,
        splice: _,
        head,
        encodings: _,
    } = object;
    let text = |text: &str| text.len() + LENGTH;
    let key = text(key.resource.as_str()) + text(&key.namespace) + text(&key.name);
    (json.len() + head.as_bytes().len() + key + NUMBERS) as u64
}

pub(crate) fn delete(out: &mut Vec<u8>, key: &Key, revision: Revision) {
    encode_prefix(out, DELETE, key, revision);
}

fn encode_prefix(out: &mut Vec<u8>, kind: u8, key: &Key, revision: Revision) {
    out.push(kind);
    packed::number(out, revision.0);
    packed::text(out, key.resource.as_str());
    packed::text(out, &key.namespace);
    packed::text(out, &key.name);
}

#[derive(Debug, Default)]
pub(crate) struct Decoder {
    encryption: Encryption,
    /// The number of decoded records that were written with a provider other than their resource's first.
    pub(crate) stale: u64,
}

impl Decoder {
    pub(crate) fn new(encryption: Encryption) -> Self {
        Self { encryption, stale: 0 }
    }

    pub(crate) fn record(&mut self, reader: &mut Reader<'_>) -> Result<Record, DecodeError> {
        let record = reader.rest();
        let kind = reader.byte()?;
        let revision = Revision(reader.number()?);
        let key = Key {
            resource: Resource::from(reader.text()?),
            namespace: reader.text()?.into(),
            name: reader.text()?.into(),
        };
        let name = match kind {
            DELETE => return Ok(Record::Delete(key, revision)),
            PUT => None,
            ENCRYPTED => Some(reader.text()?),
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
        self.stale += u64::from(position > 0);
        let Some(secret) = providers[position].key() else {
            return Ok(Record::Put(decode_object(reader, key, revision)?));
        };
        let context = &record[..record.len() - reader.rest().len()];
        match secret.decrypt(revision, context, reader.slice()?) {
            Some(content) => Ok(Record::Put(decode_object(
                &mut Reader::new(&content),
                key,
                revision,
            )?)),
            None => Err(DecodeError::Key(KeyError::Wrong(key, secret.name().to_owned()))),
        }
    }
}

fn decode_object(reader: &mut Reader<'_>, key: Key, revision: Revision) -> Result<Object, Malformed> {
    let head = reader.take(PackedHead::measure(reader.rest())?)?;
    let splice = reader.size()?;
    let json = reader.slice()?;
    let mut digits = [0; 20];
    let digits = revision.digits(&mut digits);
    let (front, rest) = json.split_at_checked(splice).ok_or(Malformed)?;
    let back = rest.strip_prefix(digits).ok_or(Malformed)?;
    if back.first() != Some(&b'"') {
        return Err(Malformed);
    }
    Ok(Object::assemble(key, revision, [front, digits, back], head))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use storage_api::{Draft, Head};

    use super::*;
    use crate::encryption::{Provider, Resources, Rule};

    fn put(out: &mut Vec<u8>, object: &Object) {
        super::put(out, object, &Encryption::default());
    }

    fn record(reader: &mut Reader<'_>) -> Result<Record, DecodeError> {
        Decoder::default().record(reader)
    }

    fn sample() -> Object {
        let draft = Draft {
            json: Bytes::from_static(br#"{"metadata":{"resourceVersion":""}}"#),
            splice: 32,
            head: Head {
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
        put(&mut out, &object);
        let (size, estimate) = (out.len() as u64, put_size(&object));
        assert!((size..size + 100).contains(&estimate), "{estimate} for {size}");
    }

    #[test]
    fn records_round_trip() {
        let object = sample();
        let mut bytes = Vec::new();
        put(&mut bytes, &object);
        delete(&mut bytes, &object.key, Revision(u64::MAX));
        let mut reader = Reader::new(&bytes);
        match record(&mut reader).unwrap() {
            Record::Put(read) => {
                assert_eq!(read.key, object.key);
                assert_eq!(read.revision, object.revision);
                assert_eq!(read.json, object.json);
                assert_eq!(read.splice, object.splice);
                assert_eq!(read.head.unpack(), object.head.unpack());
            }
            Record::Delete(..) => panic!("expected a put record"),
        }
        match record(&mut reader).unwrap() {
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
        super::put(&mut bytes, &object, &encryption);
        assert!(bytes.len() as u64 <= put_size(&object) + encryption.overhead());
        // Pins the stored format.
        assert_eq!(crc32fast::hash(&bytes), 1_101_735_708);
        let mut decoder = Decoder::new(encryption);
        let read = decoder.record(&mut Reader::new(&bytes));
        assert!(matches!(read, Ok(Record::Put(read)) if read.json == object.json));
        for index in 0..bytes.len() {
            let mut forged = bytes.clone();
            forged[index] ^= 2;
            assert!(decoder.record(&mut Reader::new(&forged)).is_err(), "byte {index}");
        }
    }

    #[test]
    fn a_truncated_record_is_malformed() {
        let mut bytes = Vec::new();
        put(&mut bytes, &sample());
        for cut in 0..bytes.len() {
            assert_eq!(
                record(&mut Reader::new(&bytes[..cut])).map(|_| ()),
                Err(DecodeError::Malformed),
                "cut at {cut}"
            );
        }
    }

    #[test]
    fn a_revision_that_is_not_in_the_json_is_malformed() {
        let mut object = sample();
        object.revision = Revision(1_235);
        let mut bytes = Vec::new();
        put(&mut bytes, &object);
        assert!(record(&mut Reader::new(&bytes)).is_err());
    }
}
