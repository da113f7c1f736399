//! Compresses an object's JSON in memory, with a similar object as the dictionary.
//!
//! Deflate's window is only 32 KiB, so each chunk is compressed separately. Its dictionary is the region of the similar
//! object at the same offset.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use smol_str::SmolStr;
use storage_api::{Object, Resource};

/// The fastest level with dynamic Huffman codes, which base64 needs.
const LEVEL: Compression = Compression::new(2);
const CHUNK_BYTES: usize = 16 << 10;
/// How far matching text may be shifted between an object and its dictionary, in bytes.
const MARGIN_BYTES: usize = 2 << 10;
/// A dictionary is replaced once the output compressed with it reaches this multiple of its size. This keeps it similar
/// to the group's objects as they change.
const DICTIONARY_LIFETIME: usize = 8;

thread_local! {
    /// The compressor is reused, because creating one takes longer than compressing an object.
    static COMPRESSOR: RefCell<Compress> = RefCell::new(Compress::new(LEVEL, false));
    static GROUPS: RefCell<Groups> = RefCell::default();
}

#[derive(Default)]
struct Groups {
    by_name: BTreeMap<(Resource, SmolStr), Group>,
    /// The number of groups after the last purge.
    purged_at: usize,
}

#[derive(Default)]
struct Group {
    dictionary: Weak<Object>,
    /// The compressed bytes since the dictionary was chosen.
    written: usize,
}

impl Groups {
    fn get(&mut self, resource: &Resource, name: &str) -> &mut Group {
        if self.by_name.len() > 2 * self.purged_at.max(8_192) {
            self.by_name.retain(|_, it| it.dictionary.strong_count() > 0);
            self.purged_at = self.by_name.len();
        }
        self.by_name.entry((resource.clone(), name.into())).or_default()
    }
}

impl Group {
    /// A dictionary is not compressed itself, so a group of very few objects gets none.
    fn dictionary_for(&mut self, object: &Arc<Object>) -> Option<Arc<Object>> {
        let has_dictionary = self.dictionary.strong_count() > 0;
        if self.written >= object.json.len() * if has_dictionary { DICTIONARY_LIFETIME } else { 1 } {
            (self.dictionary, self.written) = (Arc::downgrade(object), 0);
        }
        self.dictionary.upgrade()
    }
}

#[derive(Debug)]
pub(crate) struct Deflated {
    streams: Box<[u8]>,
    dictionary: Option<Arc<Object>>,
    json_len: usize,
}

/// Returns the dictionary for the chunk at an offset.
fn window(dictionary: Option<&Object>, offset: usize) -> Option<&[u8]> {
    let json = &dictionary?.json;
    json.get(offset.saturating_sub(MARGIN_BYTES)..json.len().min(offset + CHUNK_BYTES + MARGIN_BYTES))
}

impl Deflated {
    /// Compresses an object against one of the same resource and `group`, or of any group while its own is small. Returns
    /// `None` if that saves less than a quarter.
    pub(crate) fn new(object: &Arc<Object>, group: &str) -> Option<Self> {
        GROUPS.with_borrow_mut(|groups| {
            let resource = &object.key.resource;
            let own = groups.get(resource, group).dictionary_for(object);
            let fallback = (own.is_none() && !group.is_empty()).then_some("");
            let dictionary = own.or_else(|| groups.get(resource, fallback?).dictionary_for(object));
            let deflated = Self::with_dictionary(&object.json, dictionary);
            for name in fallback.into_iter().chain([group]) {
                groups.get(resource, name).written +=
                    deflated.as_ref().map_or(object.json.len(), |it| it.streams.len());
            }
            deflated
        })
    }

    fn with_dictionary(json: &[u8], dictionary: Option<Arc<Object>>) -> Option<Self> {
        let mut streams = Vec::with_capacity(json.len() / 4 * 3);
        for (index, chunk) in json.chunks(CHUNK_BYTES).enumerate() {
            COMPRESSOR.with_borrow_mut(|compressor| {
                compressor.reset();
                if let Some(window) = window(dictionary.as_deref(), index * CHUNK_BYTES) {
                    compressor.set_dictionary(window).ok()?;
                }
                let status = compressor.compress_vec(chunk, &mut streams, FlushCompress::Finish);
                status.ok().filter(|it| *it == Status::StreamEnd)
            })?;
        }
        Some(Self {
            // Copy to an exact-size allocation, because the allocator may not release the spare capacity of a shrunk
            // buffer.
            streams: streams.as_slice().into(),
            dictionary,
            json_len: json.len(),
        })
    }

    /// Returns the JSON, or `None` if the streams are corrupt.
    pub(crate) fn inflate(&self) -> Option<Vec<u8>> {
        let (mut json, mut rest) = (vec![0; self.json_len], &*self.streams);
        let mut decompressor = Decompress::new(false);
        for (index, chunk) in json.chunks_mut(CHUNK_BYTES).enumerate() {
            if let Some(window) = window(self.dictionary.as_deref(), index * CHUNK_BYTES) {
                decompressor.set_dictionary(window).ok()?;
            }
            let status = decompressor
                .decompress(rest, chunk, FlushDecompress::Finish)
                .ok()?;
            if status != Status::StreamEnd || decompressor.total_out() != chunk.len() as u64 {
                return None;
            }
            rest = &rest[usize::try_from(decompressor.total_in()).ok()?..];
            decompressor.reset(false);
        }
        Some(json)
    }
}

#[cfg(test)]
mod tests {
    use storage_api::{IndexedMetadata, Key, Revision};

    use super::*;

    /// Returns an object that holds `shift` bytes of padding, then hexadecimal digits. Without a dictionary, they
    /// compress to about half their size.
    fn object(seed: usize, shift: usize, length: usize) -> Arc<Object> {
        let words = (0..).map(|it| format!("{:016x}", clock::fnv1a(format!("{it} {seed} word").bytes())));
        let text = " ".repeat(shift) + &String::from_iter(words.take(length / 16 + 1));
        let (key, metadata) = (
            Key::new(&"pods".into(), "", ""),
            IndexedMetadata::default().pack(),
        );
        Arc::new(Object::from_parts(
            key,
            Revision(1),
            [&text.as_bytes()[..length], &[], &[]],
            &metadata,
        ))
    }

    #[test]
    fn any_length_round_trips_with_a_dictionary_of_any_length() {
        let lengths = [
            1_000,
            CHUNK_BYTES - MARGIN_BYTES,
            CHUNK_BYTES,
            CHUNK_BYTES + 1,
            4 * CHUNK_BYTES - 1,
        ];
        for json in lengths.map(|it| object(0, 0, it).json.clone()) {
            let dictionaries = lengths
                .iter()
                .flat_map(|it| [object(0, 7, *it), object(1, 0, *it)]);
            for dictionary in dictionaries.map(Some).chain([None]) {
                assert_eq!(
                    Deflated::with_dictionary(&json, dictionary)
                        .unwrap()
                        .inflate()
                        .unwrap(),
                    json
                );
            }
        }
    }

    #[test]
    fn small_groups_share_a_dictionary() {
        let all =
            Vec::from_iter((0..10).map(|it| Deflated::new(&object(0, it, 4_000), &it.to_string()).unwrap()));
        assert!(all[9].streams.len() < all[0].streams.len() / 5);
    }

    #[test]
    fn a_group_stores_only_its_differences_also_after_an_edit() {
        let mut kept = Vec::new();
        for version in 0..2 {
            for copy in 0..20 {
                for (group, seed) in [("a", version), ("b", version + 2)] {
                    let object = object(seed, copy * 50, 40_000);
                    let deflated = Deflated::new(&object, group).unwrap();
                    assert_eq!(deflated.inflate().unwrap(), object.json);
                    assert!(
                        copy < 19 || deflated.streams.len() < 2_000,
                        "{}",
                        deflated.streams.len()
                    );
                    kept.push(deflated);
                }
            }
        }
        assert!(kept[0].dictionary.is_none());
    }
}
