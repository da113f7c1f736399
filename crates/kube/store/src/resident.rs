//! The in-memory form of an object version: plain or compressed. It does not affect the file format.

use std::cell::RefCell;
use std::sync::Arc;

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use storage_api::Object;

/// The minimum size that is worth compressing.
const MIN_COMPRESSIBLE_BYTES: usize = 2 << 10;
/// The fastest level with dynamic Huffman codes, which base64 needs.
const LEVEL: Compression = Compression::new(2);

thread_local! {
    /// Reused, because setting one up takes longer than compressing an object.
    static COMPRESSOR: RefCell<Compress> = RefCell::new(Compress::new(LEVEL, false));
}

#[derive(Debug, Clone)]
pub(crate) enum InMemoryObject {
    Plain(Arc<Object>),
    Compressed(Arc<Compressed>),
}

#[derive(Debug)]
pub(crate) struct Compressed {
    /// The object without its JSON.
    without_json: Arc<Object>,
    deflated: Box<[u8]>,
    json_len: usize,
    /// The offset of the resource version in the JSON.
    revision_offset: usize,
}

impl InMemoryObject {
    /// Compresses an object, unless that saves less than a quarter.
    pub(crate) fn compress(object: &Arc<Object>) -> Self {
        let json_len = object.json.len();
        let mut deflated = Vec::with_capacity(json_len / 4 * 3);
        let is_smaller = json_len >= MIN_COMPRESSIBLE_BYTES
            && COMPRESSOR.with_borrow_mut(|compressor| {
                compressor.reset();
                matches!(
                    compressor.compress_vec(&object.json, &mut deflated, FlushCompress::Finish),
                    Ok(Status::StreamEnd)
                )
            });
        if !is_smaller {
            return Self::Plain(Arc::clone(object));
        }
        let without_json = Object::from_parts(
            object.key.clone(),
            object.revision,
            [&[], &[], &[]],
            object.metadata.as_bytes(),
        );
        Self::Compressed(Arc::new(Compressed {
            without_json: Arc::new(without_json),
            // Copied, because an allocator may not shrink in place.
            deflated: deflated.as_slice().into(),
            json_len,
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
            json_len,
            revision_offset,
        } = match self {
            Self::Plain(object) => return Arc::clone(object),
            Self::Compressed(compressed) => &**compressed,
        };
        let mut json = Vec::with_capacity(*json_len);
        let inflated = Decompress::new(false).decompress_vec(deflated, &mut json, FlushDecompress::Finish);
        assert!(
            inflated.is_ok() && json.len() == *json_len,
            "cannot decompress {}, which this process compressed",
            without_json.key
        );
        let (before_revision, from_revision) = json.split_at(*revision_offset);
        Arc::new(Object::from_parts(
            without_json.key.clone(),
            without_json.revision,
            [before_revision, &[], from_revision],
            without_json.metadata.as_bytes(),
        ))
    }
}
