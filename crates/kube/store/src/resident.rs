//! The in-memory form of an object version: plain or compressed. It does not affect the file format.

use std::sync::Arc;

use storage_api::Object;

use crate::deflate::Deflated;

/// The minimum size that is worth compressing.
const MIN_COMPRESSIBLE_BYTES: usize = 768;

#[derive(Debug, Clone)]
pub(crate) enum InMemoryObject {
    Plain(Arc<Object>),
    Compressed(Arc<Compressed>),
}

#[derive(Debug)]
pub(crate) struct Compressed {
    /// The object without its JSON.
    without_json: Arc<Object>,
    deflated: Deflated,
    /// The offset of the resource version in the JSON.
    revision_offset: usize,
}

impl InMemoryObject {
    /// Compresses an object, unless that saves little. See [`Options::similarity_label`](crate::Options).
    pub(crate) fn compress(object: &Arc<Object>, similarity_label: &str) -> Self {
        let group = object.metadata.label(similarity_label).unwrap_or_default();
        let large = Some(object).filter(|it| it.json.len() >= MIN_COMPRESSIBLE_BYTES);
        let Some(deflated) = large.and_then(|it| Deflated::new(it, group)) else {
            return Self::Plain(Arc::clone(object));
        };
        let without_json = Object::from_parts(
            object.key.clone(),
            object.revision,
            [&[], &[], &[]],
            object.metadata.as_bytes(),
        );
        Self::Compressed(Arc::new(Compressed {
            without_json: Arc::new(without_json),
            deflated,
            revision_offset: object.revision_offset,
        }))
    }

    /// Returns the object's key, revision and metadata without decompressing it, so its JSON may be empty.
    pub(crate) fn metadata_view(&self) -> &Arc<Object> {
        match self {
            Self::Plain(object) => object,
            Self::Compressed(compressed) => &compressed.without_json,
        }
    }

    pub(crate) fn to_object(&self) -> Arc<Object> {
        let Compressed {
            without_json,
            deflated,
            revision_offset,
        } = match self {
            Self::Plain(object) => return Arc::clone(object),
            Self::Compressed(compressed) => &**compressed,
        };
        let json = deflated.inflate().expect("this process compressed it");
        let (before_revision, from_revision) = json.split_at(*revision_offset);
        Arc::new(Object::from_parts(
            without_json.key.clone(),
            without_json.revision,
            [before_revision, &[], from_revision],
            without_json.metadata.as_bytes(),
        ))
    }
}
