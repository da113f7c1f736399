//! The entries of a Description's `spec.raw`: an object or, for agents that support them, one of two wrapper documents.
//!
//! A [`Reference`] names an object by the digest of its JSON, which is stored elsewhere. A [`Sealed`] holds the object
//! encrypted to the key of the component that applies it. Both identify the object, so only applying it requires the
//! content. All code that reads `raw` uses this module, after expanding an [index](crate::index).

use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use data_encoding::HEXLOWER;
use machinery::meta;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use crate::apps::Description;
use crate::feed::Feed;
use crate::payloads::{GROUP, VERSION};

/// Kind of a [`Reference`].
const REFERENCE: &str = "PayloadReference";
/// Kind of a [`Sealed`].
const SEALED: &str = "Sealed";

/// The SHA-256 digest of a payload: `sha256:` and 64 lower-case hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(String);

/// The error for text that is not a valid digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidDigest(String);

impl fmt::Display for InvalidDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} is not a digest: expected sha256: and 64 lower-case hexadecimal digits",
            self.0
        )
    }
}

impl std::error::Error for InvalidDigest {}

impl Digest {
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self(format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(bytes))))
    }

    /// Returns the digits without the `sha256:` prefix.
    pub fn hex(&self) -> &str {
        self.0.strip_prefix("sha256:").expect("validated on construction")
    }
}

impl FromStr for Digest {
    type Err = InvalidDigest;

    fn from_str(text: &str) -> Result<Self, InvalidDigest> {
        let is_hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
        text.strip_prefix("sha256:")
            .filter(|hex| hex.len() == 64 && hex.bytes().all(is_hex))
            .map(|_| Self(text.to_owned()))
            .ok_or_else(|| InvalidDigest(text.to_owned()))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An object whose JSON is stored elsewhere.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// The digest of its JSON.
    pub digest: Digest,
    /// The size of its JSON in bytes.
    pub size: u64,
    pub object: Feed,
    /// See [`crate::outline`].
    pub outline: Map<String, Value>,
}

/// An object that only its recipient can read (HPKE, RFC 9180).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sealed {
    pub object: Feed,
    /// The id of the key that it is encrypted to.
    pub key: String,
    /// Lets the sender detect whether the content has changed. It reveals nothing to others.
    pub fingerprint: String,
    /// The encapsulated key.
    pub enc: Vec<u8>,
    /// The encrypted JSON of the object.
    pub ciphertext: Vec<u8>,
}

/// An entry of `spec.raw`.
#[derive(Debug, Clone, PartialEq)]
pub enum Entry {
    Object(Value),
    Reference(Reference),
    Sealed(Sealed),
}

impl Entry {
    /// Decodes an entry of `spec.raw`.
    ///
    /// # Errors
    /// A human-readable reason why the entry is invalid.
    pub fn read(raw: &Value) -> Result<Self, String> {
        let text = raw.as_str().ok_or("it is not a string")?;
        let bytes = STANDARD.decode(text).map_err(|error| error.to_string())?;
        let object: Value = serde_json::from_slice(&bytes).map_err(|error| error.to_string())?;
        let entry = Self::from_object(object)?;
        let feed = entry.feed();
        for (field, value) in [
            ("apiVersion", &feed.api_version),
            ("kind", &feed.kind),
            ("metadata.name", &feed.name),
        ] {
            if value.is_empty() {
                return Err(format!("it has no {field}"));
            }
        }
        Ok(entry)
    }

    /// Classifies an object that is already decoded.
    ///
    /// # Errors
    /// A human-readable reason why the entry is invalid.
    pub fn from_object(object: Value) -> Result<Self, String> {
        if !is_document(&Feed::from_object(&object)) {
            return Ok(Self::Object(object));
        }
        let text = |field: &str| {
            let text = object[field].as_str().filter(|text| !text.is_empty());
            text.map(str::to_owned)
                .ok_or_else(|| format!("it has no {field}"))
        };
        let bytes = |field: &str| {
            STANDARD
                .decode(text(field)?)
                .map_err(|error| format!("its {field} is not valid base64: {error}"))
        };
        let feed = Feed::from_value(&object["object"]);
        if meta::kind(&object) == REFERENCE {
            return Ok(Self::Reference(Reference {
                digest: text("digest")?
                    .parse()
                    .map_err(|error: InvalidDigest| error.to_string())?,
                size: object["size"].as_u64().ok_or("it has no size")?,
                object: feed,
                outline: object["outline"].as_object().cloned().unwrap_or_default(),
            }));
        }
        Ok(Self::Sealed(Sealed {
            object: feed,
            key: text("key")?,
            fingerprint: text("fingerprint")?,
            enc: bytes("enc")?,
            ciphertext: bytes("ciphertext")?,
        }))
    }

    /// Encodes the entry for `spec.raw`.
    pub fn to_raw(&self) -> Value {
        let document = |kind: &str, feed: &Feed| json!({"apiVersion": api_version(), "kind": kind, "object": feed.to_value()});
        let value = match self {
            Self::Object(object) => return json!(STANDARD.encode(object.to_string())),
            Self::Reference(reference) => {
                let mut value = document(REFERENCE, &reference.object);
                value["digest"] = json!(reference.digest.to_string());
                value["size"] = json!(reference.size);
                if !reference.outline.is_empty() {
                    value["outline"] = reference.outline.clone().into();
                }
                value
            }
            Self::Sealed(sealed) => {
                let mut value = document(SEALED, &sealed.object);
                value["key"] = json!(sealed.key);
                value["fingerprint"] = json!(sealed.fingerprint);
                value["enc"] = json!(STANDARD.encode(&sealed.enc));
                value["ciphertext"] = json!(STANDARD.encode(&sealed.ciphertext));
                value
            }
        };
        json!(STANDARD.encode(value.to_string()))
    }

    /// Returns the object, or only its [outline](crate::outline) if it is a reference. A sealed object has none.
    pub fn into_visible(self) -> Option<Value> {
        match self {
            Self::Object(object) => Some(object),
            Self::Reference(reference) => {
                Some(crate::outline::to_object(&reference.object, reference.outline))
            }
            Self::Sealed(_) => None,
        }
    }

    /// Returns the feed that identifies the object.
    pub fn feed(&self) -> Feed {
        match self {
            Self::Object(object) => Feed::from_object(object),
            Self::Reference(reference) => reference.object.clone(),
            Self::Sealed(sealed) => sealed.object.clone(),
        }
    }
}

/// Returns the base64 prefix of the wrapper documents whose second field is `field`. Fields are sorted, so `apiVersion`
/// comes first; the text is cut to a multiple of three bytes, which encode to four characters.
fn document_prefix(field: &str) -> String {
    let text = format!("{{\"apiVersion\":\"{}\",\"{field}\"", api_version());
    STANDARD.encode(&text[..text.len() / 3 * 3])
}

/// Returns whether an entry starts as the controllers write a [`Reference`], without decoding it.
pub fn is_reference(raw: &Value) -> bool {
    static PREFIX: LazyLock<String> = LazyLock::new(|| document_prefix("digest"));
    raw.as_str().is_some_and(|text| text.starts_with(&*PREFIX))
}

/// The same for a [`Sealed`].
pub fn is_sealed(raw: &Value) -> bool {
    static PREFIX: LazyLock<String> = LazyLock::new(|| document_prefix("ciphertext"));
    raw.as_str().is_some_and(|text| text.starts_with(&*PREFIX))
}

fn api_version() -> String {
    format!("{GROUP}/{VERSION}")
}

/// Returns whether an object would be mistaken for a wrapper document. Such objects cannot be delivered.
pub fn is_document(object: &Feed) -> bool {
    object.api_version == api_version() && [REFERENCE, SEALED].contains(&object.kind.as_str())
}

/// Returns the valid entries of a Description, in order.
pub fn entries(description: &Value) -> impl Iterator<Item = Entry> {
    Description::view(description)
        .spec()
        .raw()
        .iter()
        .filter_map(|entry| Entry::read(entry).ok())
}

/// Returns the entries that refer to the archives of a Helm Description's charts.
pub fn archive_entries(description: &Value) -> Vec<Value> {
    let listed = meta::annotation(description, crate::chart_archive::CHART_ARCHIVES);
    listed
        .into_iter()
        .flat_map(|it| it.split(','))
        .map(Value::from)
        .collect()
}

/// Returns a Description's references, in order. It decodes no other entries.
pub fn references(description: &Value) -> impl Iterator<Item = Reference> {
    let read = |raw: &Value| match is_reference(raw).then(|| Entry::read(raw))? {
        Ok(Entry::Reference(reference)) => Some(reference),
        Ok(Entry::Object(_) | Entry::Sealed(_)) | Err(_) => None,
    };
    let archives = archive_entries(description).into_iter();
    let raw = Description::view(description).spec().raw().iter();
    raw.filter_map(read)
        .chain(archives.filter_map(move |it| read(&it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn feed() -> Feed {
        Feed {
            api_version: "v1".to_owned(),
            kind: "ConfigMap".to_owned(),
            namespace: "shop".to_owned(),
            name: "big".to_owned(),
        }
    }

    #[test]
    fn entries_round_trip() {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "big", "namespace": "shop"}});
        let reference = Reference {
            digest: Digest::from_bytes(b"x"),
            size: 1,
            object: feed(),
            outline: Map::from_iter([("spec".to_owned(), json!({"replicas": 2}))]),
        };
        let sealed = Sealed {
            object: feed(),
            key: "k".to_owned(),
            fingerprint: "f".to_owned(),
            enc: vec![1, 2],
            ciphertext: vec![3],
        };
        for entry in [
            Entry::Object(object),
            Entry::Reference(reference),
            Entry::Sealed(sealed),
        ] {
            assert_eq!(entry.feed(), feed());
            assert_eq!(Entry::read(&entry.to_raw()).unwrap(), entry);
            assert_eq!(
                is_reference(&entry.to_raw()),
                matches!(entry, Entry::Reference(_))
            );
            assert_eq!(is_sealed(&entry.to_raw()), matches!(entry, Entry::Sealed(_)));
        }
    }

    #[test]
    fn rejects_an_invalid_entry() {
        let document = |kind: &str, fields: Value| {
            let mut value = json!({"apiVersion": "apps.tombolo.io/v1alpha1", "kind": kind,
                "object": {"apiVersion": "v1", "kind": "Secret", "name": "s"}});
            for (field, content) in fields.as_object().unwrap() {
                value[field] = content.clone();
            }
            json!(STANDARD.encode(value.to_string()))
        };
        let encode = |object: Value| json!(STANDARD.encode(object.to_string()));
        for (raw, expected) in [
            (json!(1), "it is not a string"),
            (json!("%"), "Invalid symbol"),
            (json!("e30"), "Invalid padding"),
            (json!("e30="), "it has no apiVersion"),
            (encode(json!({"apiVersion": "v1"})), "it has no kind"),
            (
                encode(json!({"apiVersion": "v1", "kind": "Pod"})),
                "it has no metadata.name",
            ),
            (document("PayloadReference", json!({})), "it has no digest"),
            (
                document("PayloadReference", json!({"digest": "md5:1", "size": 1})),
                "is not a digest",
            ),
            (
                document(
                    "PayloadReference",
                    json!({"digest": Digest::from_bytes(b"").to_string()}),
                ),
                "it has no size",
            ),
            (document("Sealed", json!({})), "it has no key"),
            (
                document(
                    "Sealed",
                    json!({"key": "k", "fingerprint": "f", "enc": "?", "ciphertext": "AA=="}),
                ),
                "its enc is not valid base64",
            ),
        ] {
            let error = Entry::read(&raw).unwrap_err();
            assert!(error.contains(expected), "{raw}: {error}");
        }
    }

    #[test]
    fn parses_only_valid_digests() {
        let empty = Digest::from_bytes(b"");
        assert_eq!(
            empty.to_string(),
            "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
        );
        assert_eq!(empty.to_string().parse(), Ok(empty.clone()));
        for text in [
            "",
            "sha256:",
            "sha256:E3",
            &empty.to_string().to_uppercase(),
            empty.hex(),
        ] {
            assert!(text.parse::<Digest>().is_err(), "{text}");
        }
    }

    #[test]
    fn lists_the_payloads_of_a_description() {
        let reference = |name: &str| {
            let mut object = feed();
            object.name = name.to_owned();
            Entry::Reference(Reference {
                digest: Digest::from_bytes(name.as_bytes()),
                size: 1,
                object,
                outline: Map::new(),
            })
            .to_raw()
        };
        let long = "x".repeat(253);
        let description = json!({"spec": {"raw": ["?", reference("a"), Entry::Object(json!({})).to_raw(), reference(&long)]}});
        let found: Vec<Digest> = references(&description).map(|it| it.digest).collect();
        assert_eq!(
            found,
            [Digest::from_bytes(b"a"), Digest::from_bytes(long.as_bytes())]
        );
    }
}
