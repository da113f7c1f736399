//! The in-memory form of an object version: plain or compressed. It does not affect the file format.

use std::cell::RefCell;
use std::sync::Arc;

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use storage_api::Object;

/// The minimum size that is worth compressing.
const MIN_BYTES: usize = 2 << 10;
/// The fastest level with dynamic Huffman codes, which base64 needs.
const LEVEL: Compression = Compression::new(2);

thread_local! {
    /// Reused, because setting one up takes longer than compressing an object.
    static COMPRESSOR: RefCell<Compress> = RefCell::new(Compress::new(LEVEL, false));
}

#[derive(Debug, Clone)]
pub(crate) enum ResidentObject {
    Plain(Arc<Object>),
    Compressed(Arc<Compressed>),
}

#[derive(Debug)]
pub(crate) struct Compressed {
    /// The object without its JSON.
    head: Arc<Object>,
    deflated: Box<[u8]>,
    length: usize,
    splice: usize,
}

impl ResidentObject {
    /// Compresses an object, unless that saves less than a quarter.
    pub(crate) fn compress(object: &Arc<Object>) -> Self {
        let length = object.json.len();
        let mut deflated = Vec::with_capacity(length / 4 * 3);
        let is_smaller = length >= MIN_BYTES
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
        let head = Object::assemble(
            object.key.clone(),
            object.revision,
            [&[], &[], &[]],
            object.head.as_bytes(),
        );
        Self::Compressed(Arc::new(Compressed {
            head: Arc::new(head),
            // Copied, because an allocator may not shrink in place.
            deflated: deflated.as_slice().into(),
            length,
            splice: object.splice,
        }))
    }

    /// Returns the object, whose JSON may be empty.
    pub(crate) fn head(&self) -> &Arc<Object> {
        match self {
            Self::Plain(object) => object,
            Self::Compressed(compressed) => &compressed.head,
        }
    }

    pub(crate) fn load(&self) -> Arc<Object> {
        let Compressed {
            head,
            deflated,
            length,
            splice,
        } = match self {
            Self::Plain(object) => return Arc::clone(object),
            Self::Compressed(compressed) => &**compressed,
        };
        let mut json = Vec::with_capacity(*length);
        let inflated = Decompress::new(false).decompress_vec(deflated, &mut json, FlushDecompress::Finish);
        assert!(
            inflated.is_ok() && json.len() == *length,
            "cannot decompress {}, which this process compressed",
            head.key
        );
        let (front, back) = json.split_at(*splice);
        Arc::new(Object::assemble(
            head.key.clone(),
            head.revision,
            [front, &[], back],
            head.head.as_bytes(),
        ))
    }
}
