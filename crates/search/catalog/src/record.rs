//! An object as it is written: its JSON and the columns that are indexed.

use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use query::{timestamp_micros, without_nul};
use serde_json::Value;

use crate::{Batch, Change, Error, ResourceStream};

/// The size limit of a key column. Three of them fit in one PostgreSQL or MySQL index entry.
const MAX_KEY_BYTES: usize = 800;

/// An object, ready to be stored.
#[derive(Clone)]
pub struct ObjectRecord {
    pub(crate) columns: Box<ObjectColumns>,
}

#[derive(Clone)]
pub(crate) struct ObjectColumns {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: Option<String>,
    pub(crate) owner_uid: Option<String>,
    pub(crate) resource_version: String,
    pub(crate) created_at: Option<i64>,
    pub(crate) deleted_at: Option<i64>,
    /// The [`label_term`] of each label.
    pub(crate) label_terms: Vec<i64>,
    /// The images, one per line.
    pub(crate) images: Option<String>,
    pub(crate) status: Option<String>,
    pub(crate) unhealthy: bool,
    pub(crate) digest: i64,
    pub(crate) json: String,
    /// A copy of `json` for searching, with NULs replaced; `None` if `json` contains no NUL.
    pub(crate) searchable: Option<String>,
}

impl ObjectRecord {
    /// Serializes an object and extracts its indexed columns.
    ///
    /// # Errors
    /// [`Error::Unstorable`] without a name, or if the name, the namespace or a UID holds a NUL or exceeds 800 bytes.
    pub fn new(object: &Value) -> Result<Self, Error> {
        let metadata = &object["metadata"];
        let name = metadata["name"].as_str().filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| Error::Unstorable("an object without metadata.name".into()))?;
        let key = |field: &str, value: &Value| {
            let text = value.as_str().filter(|text| !text.is_empty());
            let checked = text.map(|text| check_key(name, field, text).map(|()| text.to_owned()));
            checked.transpose()
        };
        let mut owners = metadata["ownerReferences"].as_array().into_iter().flatten();
        let owner = owners
            .find(|owner| owner["controller"] == true)
            .unwrap_or(&Value::Null);
        let labels = metadata["labels"].as_object().into_iter().flatten();
        let mut json =
            serde_json::to_string(object).map_err(|error| Error::Unstorable(format!("{name:?}: {error}")))?;
        json.shrink_to_fit();
        let columns = Box::new(ObjectColumns {
            name: key("metadata.name", &metadata["name"])?.unwrap_or_default(),
            namespace: key("metadata.namespace", &metadata["namespace"])?.unwrap_or_default(),
            uid: key("metadata.uid", &metadata["uid"])?,
            owner_uid: key("the controller's uid", &owner["uid"])?,
            resource_version: without_nul(metadata["resourceVersion"].as_str().unwrap_or_default()).into(),
            created_at: timestamp_micros(&metadata["creationTimestamp"]),
            deleted_at: timestamp_micros(&metadata["deletionTimestamp"]),
            label_terms: labels
                .filter_map(|(key, value)| Some(label_term(key, value.as_str()?)))
                .collect(),
            images: Some(query::images(object).join("\n")).filter(|images| !images.is_empty()),
            status: query::status(object).map(|status| without_nul(&status).into()),
            unhealthy: query::is_unhealthy(object),
            digest: hash(&json),
            searchable: searchable_copy(&json),
            json,
        });
        Ok(Self { columns })
    }

    /// The length of the JSON in bytes.
    #[expect(clippy::len_without_is_empty, reason = "JSON is never empty")]
    pub fn len(&self) -> usize {
        self.columns.json.len()
    }
}

impl ObjectColumns {
    /// The columns of a stored object, for a backfill; `None` if this release cannot read it.
    pub(crate) fn from_stored(json: &str) -> Option<Self> {
        Some(*ObjectRecord::new(&serde_json::from_str(json).ok()?).ok()?.columns)
    }

    /// Returns the index terms that PostgreSQL and MySQL store in the `labels` column. There is one term for each
    /// label, and one [`status_term`] for each word of the status.
    pub(crate) fn terms(&self) -> Vec<i64> {
        let words = self.status.iter().flat_map(|status| query::status_words(status));
        let mut terms: Vec<i64> = words
            .map(status_term)
            .chain(self.label_terms.iter().copied())
            .collect();
        terms.sort_unstable();
        terms.dedup();
        terms
    }
}

/// Shows no content: the object may be a Secret.
impl fmt::Debug for ObjectRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Record({}/{}, {} bytes)",
            self.columns.namespace,
            self.columns.name,
            self.len()
        )
    }
}

impl Change {
    pub(crate) fn key(&self) -> (&str, &str) {
        match self {
            Self::Put(record) => (&record.columns.namespace, &record.columns.name),
            Self::Delete { namespace, name } => (namespace, name),
        }
    }
}

impl ResourceStream {
    fn check_keys(&self) -> Result<(), Error> {
        let gvr = &self.gvr;
        let parts = [
            ("cluster", &self.cluster),
            ("group", &gvr.group),
            ("version", &gvr.version),
            ("resource", &gvr.resource),
        ];
        parts
            .iter()
            .try_for_each(|(field, text)| check_key(&gvr.resource, field, text))
    }
}

impl Batch {
    /// Validates the batch up front, since a database error would fail every batch that shares its commit.
    pub(crate) fn validate(mut self) -> Result<Self, Error> {
        self.stream.check_keys()?;
        self.kind = without_nul(&self.kind).into();
        self.changes.retain(|change| {
            let (namespace, name) = change.key();
            !namespace.contains('\0') && !name.contains('\0')
        });
        Ok(self)
    }
}

fn check_key(object: &str, field: &str, text: &str) -> Result<(), Error> {
    let problem = match text.len() {
        length if length > MAX_KEY_BYTES => format!("has {length} bytes, the limit is {MAX_KEY_BYTES}"),
        _ if text.contains('\0') => "holds a NUL character".into(),
        _ => return Ok(()),
    };
    Err(Error::Unstorable(format!(
        "{:?}: {field} {problem}",
        &object[..object.floor_char_boundary(253)]
    )))
}

/// Returns a copy of `json` for searching, with NULs replaced; `None` if `json` contains no NUL.
pub(crate) fn searchable_copy(json: &str) -> Option<String> {
    json.contains("\\u0000").then(|| replace_nul(json))
}

/// Replaces each escaped NUL in JSON text, and leaves an escaped backslash before `u0000` alone.
fn replace_nul(json: &str) -> String {
    let parts: Vec<String> = json
        .split("\\\\")
        .map(|part| part.replace("\\u0000", "\u{fffd}"))
        .collect();
    parts.join("\\\\")
}

/// 64 bits of SHA-256, to resist deliberate collisions. It is part of the stored format.
pub(crate) fn hash(text: &str) -> i64 {
    let sum = digest(&SHA256, text.as_bytes());
    i64::from_be_bytes(*sum.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

/// Returns the index term of a label. The hashed text includes the key's length, so that the boundary between key and
/// value is unambiguous.
pub(crate) fn label_term(key: &str, value: &str) -> i64 {
    hash(&format!("\0{}:{key}={value}", key.len()))
}

/// The term in the label index of PostgreSQL and MySQL for one of the [`query::status_words`].
pub(crate) fn status_term(word: &str) -> i64 {
    hash(&format!("\0status:{word}"))
}

/// The value of [`query::Operand::Field`].
pub(crate) fn field_text(steps: &[query::Step], root: &Value) -> Option<String> {
    let value = query::select(steps, root)
        .into_iter()
        .next()
        .filter(|value| !value.is_null())?;
    Some(query::text_of(value).map_or_else(|| value.to_string(), Into::into))
}
