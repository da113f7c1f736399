//! Payload indexes: the references that equal clusters share, stored once instead of in each Description.
//!
//! An *indexed* Description's first entry names its [`Index`], and the others are the cluster's own. [`Index::expand`] turns it
//! into the plain form, which is the only one that rendering and applying know.
//!
//! That first entry is a [`Reference`] with a digest that no payload has. So a reader that knows no indexes sees an object whose
//! payload is missing, and then deletes nothing.

use serde_json::{Map, Value, json};

use crate::apps::Description;
use crate::entry::{self, Digest, Entry, Reference};
use crate::feed::Feed;
use crate::payloads::PAYLOADS;
use crate::secret;

const KIND: &str = "PayloadIndex";
/// How the JSON of every index starts.
const PREFIX: &[u8] = br#"{"apiVersion":"apps.tombolo.io/v1alpha1","entries":["#;

/// The entries of a Description in order, with gaps for those of the cluster.
#[derive(Debug, PartialEq)]
pub struct Index {
    pub digest: Digest,
    /// Its payload.
    pub json: Vec<u8>,
    slots: Vec<Option<Value>>,
}

/// Returns the object that is stored for these entries, of which the cluster's own are `None`.
pub fn document<'a>(slots: impl Iterator<Item = Option<&'a Value>>) -> Value {
    let decode = |raw: Option<&Value>| serde_json::from_slice::<Value>(&secret::decode(raw?)?).ok();
    json!({"apiVersion": PAYLOADS.api_version(), "entries": Vec::from_iter(slots.map(decode)), "kind": KIND})
}

/// Returns whether a payload may be an index, without parsing it.
pub fn is_document(payload: &[u8]) -> bool {
    payload.starts_with(PREFIX)
}

fn unfetchable(digest: &Digest) -> Digest {
    Digest::from_bytes(digest.hex().as_bytes())
}

/// Returns the entry that names the index with this digest and size.
pub fn to_entry(digest: &Digest, size: usize) -> Value {
    let object = Feed {
        api_version: PAYLOADS.api_version(),
        kind: KIND.to_owned(),
        namespace: String::new(),
        name: digest.hex().to_owned(),
    };
    Entry::Reference(Reference {
        digest: unfetchable(digest),
        size: size as u64,
        object,
        outline: Map::new(),
    })
    .to_raw()
}

/// Returns the reference with which a Description's index is fetched, or `None` if it has the plain form.
pub fn reference(description: &Value) -> Option<Reference> {
    let first = Description::view(description).spec().raw().at(0);
    let Ok(Entry::Reference(named)) = entry::is_reference(first).then(|| Entry::read(first))? else {
        return None;
    };
    let digest = (named.object.kind == KIND)
        .then(|| format!("sha256:{}", named.object.name))?
        .parse()
        .ok()?;
    (named.digest == unfetchable(&digest)).then_some(Reference { digest, ..named })
}

/// Returns the entries that a Description holds itself, which for the plain form is all of them.
pub fn own_entries(description: &Value) -> &[Value] {
    let raw = Description::view(description).spec().raw().as_slice();
    &raw[usize::from(reference(description).is_some())..]
}

impl Index {
    /// Returns `None` for any other payload. The caller compares the digest.
    pub fn parse(json: &[u8]) -> Option<Self> {
        let document: Value = is_document(json).then(|| serde_json::from_slice(json))?.ok()?;
        let slot = |it: &Value| (!it.is_null()).then(|| secret::encode(it.to_string()).into());
        Some(Self {
            digest: Digest::from_bytes(json),
            json: json.to_vec(),
            slots: document["entries"].as_array()?.iter().map(slot).collect(),
        })
    }

    /// Returns all entries of an indexed Description in order, each with its position in `spec.raw`. That is 0 for the index's.
    pub fn entries<'a>(&'a self, description: &'a Value) -> Vec<(usize, &'a Value)> {
        let mut own = Description::view(description)
            .spec()
            .raw()
            .iter()
            .enumerate()
            .skip(1);
        let filled = self
            .slots
            .iter()
            .filter_map(|slot| slot.as_ref().map(|it| (0, it)).or_else(|| own.next()));
        let mut all = Vec::from_iter(filled);
        all.extend(own);
        all
    }

    /// Converts a Description that names this index to the plain form.
    pub fn expand(&self, description: &mut Value) {
        let raw = self
            .entries(description)
            .into_iter()
            .map(|it| it.1.clone())
            .collect();
        description["spec"]["raw"] = raw;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The stored format, which every later release must read.
    const STORED: &str = concat!(
        r#"{"apiVersion":"apps.tombolo.io/v1alpha1","entries":[null,{"apiVersion":"apps.tombolo.io/v1alpha1","#,
        r#""digest":"sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855","kind":"PayloadReference","#,
        r#""object":{"apiVersion":"v1","kind":"ConfigMap","name":"b"},"size":7},null],"kind":"PayloadIndex"}"#,
    );

    #[test]
    fn an_index_fills_its_gaps_in_order_and_is_a_missing_payload_to_earlier_readers() {
        let own = |name| {
            Entry::Object(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}})).to_raw()
        };
        let index = Index::parse(STORED.as_bytes()).unwrap();
        let mut description =
            json!({"spec": {"raw": [to_entry(&index.digest, STORED.len()), own("a"), own("c")]}});
        assert_eq!(reference(&description).unwrap().digest, index.digest);
        assert_ne!(
            entry::references(&description).next().unwrap().digest,
            index.digest
        );
        assert_eq!(own_entries(&description).len(), 2);

        index.expand(&mut description);
        assert_eq!(
            String::from_iter(entry::entries(&description).map(|it| it.feed().name)),
            "abc"
        );
        assert_eq!(reference(&description), None);
        let slots = own_entries(&description)
            .iter()
            .map(|it| entry::is_reference(it).then_some(it));
        assert_eq!(document(slots).to_string(), STORED);
    }
}
