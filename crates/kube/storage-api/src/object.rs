//! The stored data types: keys, revisions, object versions and watch events.

use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use smol_str::SmolStr;

use crate::metadata::{IndexedMetadata, PackedMetadata};

/// A resource in storage: `pods` for the core group, else `apps/deployments`. There is one per group and plural,
/// shared by all served versions. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Resource(SmolStr);

impl Resource {
    /// The resource of a group (empty for core) and a plural name.
    pub fn new(group: &str, plural: &str) -> Self {
        if group.is_empty() {
            Self(SmolStr::new(plural))
        } else {
            Self(smol_str::format_smolstr!("{group}/{plural}"))
        }
    }

    /// Returns the unique string form.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Resource {
    /// Wraps the string form from [`Resource::as_str`].
    fn from(text: &str) -> Self {
        Self(SmolStr::new(text))
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An object's storage key. The order is (resource, namespace, name).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    pub resource: Resource,
    /// Its namespace, empty for cluster-scoped objects.
    pub namespace: SmolStr,
    pub name: SmolStr,
}

impl Key {
    pub fn new(resource: &Resource, namespace: &str, name: &str) -> Self {
        Self {
            resource: resource.clone(),
            namespace: SmolStr::new(namespace),
            name: SmolStr::new(name),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() {
            write!(f, "{} \"{}\"", self.resource, self.name)
        } else {
            write!(f, "{} \"{}/{}\"", self.resource, self.namespace, self.name)
        }
    }
}

/// A point in a source's history. It increases monotonically between restores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Revision(pub u64);

impl Revision {
    /// Formats the revision in decimal, without allocating.
    pub fn digits(self, buffer: &mut [u8; 20]) -> &[u8] {
        let mut value = self.0;
        let mut start = buffer.len();
        loop {
            start -= 1;
            buffer[start] = b'0' + (value % 10) as u8;
            value /= 10;
            if value == 0 {
                return &buffer[start..];
            }
        }
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An object version to be stored: its JSON without a revision, and the offset at which to insert the revision.
#[derive(Debug, Clone)]
pub struct Draft {
    /// The object's JSON, which contains `"resourceVersion":""`. `revision_offset` points between the two quotes.
    pub json: Bytes,
    /// Offset in `json` where the revision's digits go.
    pub revision_offset: usize,
    /// The object's parsed metadata.
    pub metadata: IndexedMetadata,
}

/// One version of an object.
#[derive(Debug)]
pub struct Object {
    /// The storage key.
    pub key: Key,
    /// The revision of the write that made this version.
    pub revision: Revision,
    /// Its JSON, `metadata.resourceVersion` included.
    pub json: Bytes,
    /// Offset in `json` of the first digit of `metadata.resourceVersion`.
    pub revision_offset: usize,
    /// The metadata that is available without parsing the JSON.
    pub metadata: PackedMetadata,
    /// A cache of the object's encodings, computed on first use and shared by all readers. The readers decide which
    /// encoding goes in which slot.
    pub encodings: EncodingCache,
}

impl Object {
    /// Creates a version from a draft.
    pub fn new(key: Key, revision: Revision, draft: &Draft) -> Self {
        let mut digits = [0; 20];
        let digits = revision.digits(&mut digits);
        let (before_revision, after_revision) = draft.json.split_at(draft.revision_offset);
        Self::from_parts(
            key,
            revision,
            [before_revision, digits, after_revision],
            &draft.metadata.pack(),
        )
    }

    /// Returns a copy with another revision, as a delete event carries it.
    pub fn at(&self, revision: Revision) -> Self {
        let (mut old_digits, mut new_digits) = ([0; 20], [0; 20]);
        let (old_digits, new_digits) = (
            self.revision.digits(&mut old_digits),
            revision.digits(&mut new_digits),
        );
        let (before_revision, after_revision) = (
            &self.json[..self.revision_offset],
            &self.json[self.revision_offset + old_digits.len()..],
        );
        Self::from_parts(
            self.key.clone(),
            revision,
            [before_revision, new_digits, after_revision],
            self.metadata.as_bytes(),
        )
    }

    /// Builds an object version in a single allocation of exactly the right size. `json` has three parts: the text
    /// before the revision, the revision's digits, and the text after it. `metadata` must be valid encoded metadata.
    pub fn from_parts(key: Key, revision: Revision, json: [&[u8]; 3], metadata: &[u8]) -> Self {
        let [before_revision, digits, after_revision] = json;
        let length = before_revision.len() + digits.len() + after_revision.len();
        let mut bytes = Vec::with_capacity(length + metadata.len());
        for part in [before_revision, digits, after_revision, metadata] {
            bytes.extend_from_slice(part);
        }
        let bytes = Bytes::from(bytes);
        Self {
            key,
            revision,
            revision_offset: before_revision.len(),
            metadata: PackedMetadata::new(bytes.slice(length..)),
            json: bytes.slice(..length),
            encodings: EncodingCache::default(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// The object was created.
    Added,
    /// The object was updated.
    Modified,
    /// The object was deleted; the event's object is its last version with the deletion's revision spliced in.
    Deleted,
}

#[derive(Debug)]
pub struct Event {
    pub kind: EventKind,
    /// The new version, or the last one for [`EventKind::Deleted`].
    pub object: Arc<Object>,
    /// The version before, `None` for [`EventKind::Added`].
    pub previous: Option<Arc<Object>>,
    /// Lazily encoded watch frames that all watchers share.
    pub encodings: EncodingCache,
}

impl Event {
    pub fn revision(&self) -> Revision {
        self.object.revision
    }
}

/// Caches a few encodings of an immutable value, each computed at most once. Most caches stay empty and take only two
/// machine words.
#[derive(Debug, Default)]
pub struct EncodingCache(OnceLock<Box<[OnceLock<Bytes>; EncodingCache::COUNT]>>);

impl EncodingCache {
    /// The number of encoding slots.
    pub const COUNT: usize = 4;

    /// Returns the encoding in `slot` (less than [`EncodingCache::COUNT`]), calling `encode` on first use.
    pub fn get_or_encode(&self, slot: usize, encode: impl FnOnce() -> Bytes) -> Bytes {
        self.0.get_or_init(Box::default)[slot].get_or_init(encode).clone()
    }
}
