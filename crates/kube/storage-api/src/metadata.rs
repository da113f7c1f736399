//! An object's indexed metadata, which is available without parsing its JSON. [`IndexedMetadata`] has it as fields, and
//! [`PackedMetadata`] in the binary encoding in which it is stored.

use std::fmt;

use bytes::Bytes;
use smol_str::SmolStr;

use crate::packed::{self, Malformed, Reader};

/// The metadata that a writer supplies with an object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IndexedMetadata {
    pub uid: SmolStr,
    /// `metadata.labels`, sorted by key.
    pub labels: Box<[(SmolStr, SmolStr)]>,
    /// The kind's selectable fields besides name and namespace (`status.phase`, `spec.nodeName`…), sorted by path.
    pub fields: Box<[(SmolStr, SmolStr)]>,
    /// The uids of `metadata.ownerReferences`.
    pub owners: Box<[SmolStr]>,
    /// Whether `metadata.deletionTimestamp` is set.
    pub deleting: bool,
}

impl IndexedMetadata {
    /// Encodes the metadata for [`PackedMetadata`].
    pub fn pack(&self) -> Vec<u8> {
        // Destructured so that a new field cannot be forgotten.
        let Self {
            uid,
            labels,
            fields,
            owners,
            deleting,
        } = self;
        let mut out = Vec::with_capacity(128);
        packed::write_string(&mut out, uid);
        for pairs in [labels, fields] {
            packed::write_varint(&mut out, pairs.len() as u64);
            for (key, value) in pairs {
                packed::write_string(&mut out, key);
                packed::write_string(&mut out, value);
            }
        }
        packed::write_varint(&mut out, owners.len() as u64);
        for owner in owners {
            packed::write_string(&mut out, owner);
        }
        out.push(u8::from(*deleting));
        out
    }
}

/// The encoded [`IndexedMetadata`] of a stored version, in the same allocation as its JSON. It is optimized for size,
/// because it is rarely read.
#[derive(Clone)]
pub struct PackedMetadata {
    bytes: Bytes,
    /// Whether `metadata.deletionTimestamp` is set.
    pub deleting: bool,
}

impl PackedMetadata {
    /// Returns the length of the packed metadata at the start of `bytes`.
    ///
    /// # Errors
    /// [`Malformed`] if it is invalid or truncated.
    pub fn encoded_len(bytes: &[u8]) -> Result<usize, Malformed> {
        let mut reader = Reader::new(bytes);
        reader.read_string()?;
        for _labels_then_fields in 0..2 {
            for _ in 0..reader.read_count()? {
                reader.read_string()?;
                reader.read_string()?;
            }
        }
        for _ in 0..reader.read_count()? {
            reader.read_string()?;
        }
        reader.read_byte()?;
        Ok(bytes.len() - reader.rest().len())
    }

    /// Wraps bytes that [`IndexedMetadata::pack`] produced or [`Self::encoded_len`] validated.
    pub fn new(bytes: Bytes) -> Self {
        debug_assert_eq!(
            Self::encoded_len(&bytes),
            Ok(bytes.len()),
            "the bytes are exactly one packed metadata record"
        );
        Self {
            deleting: bytes.last().is_some_and(|flag| *flag != 0),
            bytes,
        }
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn uid(&self) -> &str {
        Reader::new(&self.bytes).read_string().unwrap_or_default()
    }

    /// `metadata.labels`, sorted by key.
    pub fn labels(&self) -> impl Iterator<Item = (&str, &str)> {
        StringPairs::new(self.reader_after_uid())
    }

    /// The kind's selectable fields, sorted by path.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> + Clone {
        StringPairs::new(StringPairs::skip_all(self.reader_after_uid()))
    }

    /// The uids of `metadata.ownerReferences`.
    pub fn owners(&self) -> impl Iterator<Item = &str> {
        let mut reader = StringPairs::skip_all(StringPairs::skip_all(self.reader_after_uid()));
        let count = reader.read_count().unwrap_or_default();
        (0..count).map_while(move |_| reader.read_string().ok())
    }

    pub fn label(&self, key: &str) -> Option<&str> {
        self.labels()
            .find(|(candidate, _)| *candidate == key)
            .map(|(_, value)| value)
    }

    /// A selectable field's value.
    pub fn field(&self, path: &str) -> Option<&str> {
        self.fields()
            .find(|(candidate, _)| *candidate == path)
            .map(|(_, value)| value)
    }

    /// Decodes all fields.
    pub fn unpack(&self) -> IndexedMetadata {
        let pair = |(key, value): (&str, &str)| (SmolStr::new(key), SmolStr::new(value));
        IndexedMetadata {
            uid: SmolStr::new(self.uid()),
            labels: self.labels().map(pair).collect(),
            fields: self.fields().map(pair).collect(),
            owners: self.owners().map(SmolStr::new).collect(),
            deleting: self.deleting,
        }
    }

    fn reader_after_uid(&self) -> Reader<'_> {
        let mut reader = Reader::new(&self.bytes);
        // This cannot fail, because the bytes were validated before construction.
        reader.read_string().ok();
        reader
    }
}

impl From<&IndexedMetadata> for PackedMetadata {
    fn from(metadata: &IndexedMetadata) -> Self {
        Self::new(Bytes::from(metadata.pack()))
    }
}

impl fmt::Debug for PackedMetadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.unpack().fmt(f)
    }
}

/// A count-prefixed sequence of string pairs.
#[derive(Clone)]
struct StringPairs<'a> {
    reader: Reader<'a>,
    remaining: usize,
}

impl<'a> StringPairs<'a> {
    fn new(mut reader: Reader<'a>) -> Self {
        let remaining = reader.read_count().unwrap_or_default();
        Self { reader, remaining }
    }

    /// Returns a reader positioned after the pairs.
    fn skip_all(reader: Reader<'a>) -> Reader<'a> {
        let mut pairs = Self::new(reader);
        while pairs.next().is_some() {}
        pairs.reader
    }
}

impl<'a> Iterator for StringPairs<'a> {
    type Item = (&'a str, &'a str);

    fn next(&mut self) -> Option<Self::Item> {
        self.remaining = self.remaining.checked_sub(1)?;
        Some((self.reader.read_string().ok()?, self.reader.read_string().ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> IndexedMetadata {
        IndexedMetadata {
            uid: "u".into(),
            labels: [("a".into(), "b".into()), ("c".into(), "".into())].into(),
            fields: [("status.phase".into(), "Running".into())].into(),
            owners: ["o1".into(), "o2".into()].into(),
            deleting: true,
        }
    }

    #[test]
    fn metadata_round_trips() {
        for metadata in [sample(), IndexedMetadata::default()] {
            assert_eq!(PackedMetadata::from(&metadata).unpack(), metadata);
        }
    }

    #[test]
    fn reads_fields_without_unpacking() {
        let metadata = PackedMetadata::from(&sample());
        assert_eq!(metadata.uid(), "u");
        assert_eq!(
            (metadata.label("a"), metadata.label("c"), metadata.label("x")),
            (Some("b"), Some(""), None)
        );
        assert_eq!(
            (metadata.field("status.phase"), metadata.field("a")),
            (Some("Running"), None)
        );
        assert_eq!(metadata.owners().collect::<Vec<_>>(), ["o1", "o2"]);
    }

    #[test]
    fn measures_packed_metadata_and_rejects_truncated_bytes() {
        let mut bytes = sample().pack();
        let size = bytes.len();
        bytes.extend_from_slice(b"trailing");
        assert_eq!(PackedMetadata::encoded_len(&bytes), Ok(size));
        for truncated_len in 0..size {
            assert_eq!(
                PackedMetadata::encoded_len(&bytes[..truncated_len]),
                Err(Malformed),
                "cut at {truncated_len}"
            );
        }
    }
}
