//! Resolves the referenced and sealed entries of a Description into objects.
//!
//! Every payload is verified against its digest, whatever its source. It stays in memory for as long as its
//! Description references it, so that drift is repaired while the hub is unreachable.

mod indexes;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use fleet_api::entry::{Digest, Entry, Reference};
use fleet_api::feed::Feed;

use futures::future::BoxFuture;
use k8s_client::ObjectKey;
use sealing::KeyRing;
use serde_json::Value;

pub use self::store::{ReadError, Store, expand_all, read};

/// The most payloads in one request, which keeps its URL below 8 KiB.
const BATCH_LENGTH: usize = 400;
/// The size limit of a fetched payload. No object is larger.
pub const MAX_PAYLOAD_BYTES: u64 = 8 << 20;

const MISSING: &str = "its Payload is missing or damaged on the hub, or was not rendered for this cluster";

/// An error from resolving an entry into an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContentError {
    /// The payload could not be fetched.
    Payload(String),
    /// The sealed entry could not be decrypted.
    Sealed(sealing::Error),
    /// The content does not match the Description's entry.
    Mismatch(String),
}

impl ContentError {
    /// Returns the CamelCase reason for a condition.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Payload(_) => "PayloadUnavailable",
            Self::Sealed(_) => "NotOpened",
            Self::Mismatch(_) => "PayloadWrong",
        }
    }
}

impl fmt::Display for ContentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Payload(message) => write!(f, "its content cannot be fetched: {message}"),
            Self::Sealed(message) => write!(f, "its content cannot be read: {message}"),
            Self::Mismatch(message) => write!(f, "its content does not match the Description: {message}"),
        }
    }
}

/// Payloads, in any order.
pub type Fetched = Vec<Arc<[u8]>>;

/// A source of payloads.
pub trait Source: Send + Sync {
    /// Fetches payloads that a Description refers to, and omits those that the hub does not have for it. The caller
    /// verifies the bytes.
    ///
    /// # Errors
    /// A human-readable message if the request fails.
    fn fetch<'a>(
        &'a self,
        description: &'a ObjectKey,
        references: &'a [&'a Reference],
    ) -> BoxFuture<'a, Result<Fetched, String>>;
}

/// A Description's payloads, or why the last request for one failed.
type Held = BTreeMap<Digest, Result<Arc<[u8]>, ContentError>>;

/// Resolves the entries of one cluster's Descriptions into objects. Clones share the payloads.
#[derive(Clone)]
pub struct Contents {
    source: Arc<dyn Source>,
    keys: Arc<KeyRing>,
    held: Arc<Mutex<BTreeMap<ObjectKey, Held>>>,
    indexes: Arc<Mutex<BTreeMap<ObjectKey, Arc<fleet_api::index::Index>>>>,
}

impl fmt::Debug for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Contents")
    }
}

impl Contents {
    /// Creates a resolver that fetches payloads from `source` and decrypts sealed entries with `keys`.
    pub fn new(source: Arc<dyn Source>, keys: Arc<KeyRing>) -> Self {
        Self {
            source,
            keys,
            held: Arc::default(),
            indexes: Arc::default(),
        }
    }

    /// Forgets the payloads of a Description that are not among these, and all failures.
    pub(crate) fn retain(&self, description: &ObjectKey, references: &[&Reference]) {
        let (mut all, wanted) = (
            self.held.locked(),
            BTreeSet::from_iter(references.iter().map(|it| &it.digest)),
        );
        let mut held = all.remove(description).unwrap_or_default();
        held.retain(|digest, it| it.is_ok() && wanted.contains(digest));
        if !held.is_empty() {
            all.insert(description.clone(), held);
        }
    }

    /// Fetches those of a Description's payloads that were not asked for yet, in as few requests as possible.
    pub(crate) async fn load(&self, description: &ObjectKey, references: &[&Reference]) {
        let mut lacking = references.to_vec();
        if let Some(held) = self.held.locked().get(description) {
            lacking.retain(|it| !held.contains_key(&it.digest));
        }
        lacking.retain(|it| it.size <= MAX_PAYLOAD_BYTES);
        let mut rest = &lacking[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |it: &&&Reference| {
                bytes += it.size;
                bytes <= MAX_PAYLOAD_BYTES
            };
            let (batch, others) = rest.split_at(rest.iter().take(BATCH_LENGTH).take_while(fits).count());
            let fetched = self.source.fetch(description, batch).await;
            let by_digest = |all: Fetched| BTreeMap::from_iter(all.into_iter().map(intern));
            let fetched = fetched.map(by_digest).map_err(ContentError::Payload);
            let result = |digest: &Digest| {
                let found = fetched.as_ref().map_err(Clone::clone)?.get(digest).cloned();
                found.ok_or_else(|| ContentError::Payload(MISSING.to_owned()))
            };
            let results = batch.iter().map(|it| (it.digest.clone(), result(&it.digest)));
            self.held
                .locked()
                .entry(description.clone())
                .or_default()
                .extend(results);
            rest = others;
        }
    }

    /// Returns the object for an entry of a Description.
    ///
    /// # Errors
    /// See [`ContentError`].
    pub async fn object(&self, description: &ObjectKey, entry: Entry) -> Result<Value, ContentError> {
        match entry {
            Entry::Object(object) => Ok(object),
            Entry::Reference(reference) => self.payload(description, &reference).await,
            Entry::Sealed(sealed) => self.open(&sealed),
        }
    }

    /// Returns the object of a reference, and does not keep its payload.
    ///
    /// # Errors
    /// See [`ContentError`].
    pub async fn fetch_once(
        &self,
        description: &ObjectKey,
        reference: &Reference,
    ) -> Result<Value, ContentError> {
        let once = Self {
            held: Arc::default(),
            ..self.clone()
        };
        once.payload(description, reference).await
    }

    /// Decrypts an entry.
    ///
    /// # Errors
    /// See [`ContentError`].
    pub fn open(&self, sealed: &fleet_api::entry::Sealed) -> Result<Value, ContentError> {
        parse(
            &self.keys.open(sealed).map_err(ContentError::Sealed)?,
            &sealed.object,
        )
    }

    async fn payload(&self, description: &ObjectKey, reference: &Reference) -> Result<Value, ContentError> {
        if reference.size > MAX_PAYLOAD_BYTES {
            let message = format!("too large: {} bytes (limit {MAX_PAYLOAD_BYTES})", reference.size);
            return Err(ContentError::Mismatch(message));
        }
        self.load(description, &[reference]).await;
        let held = self
            .held
            .locked()
            .get(description)
            .and_then(|it| it.get(&reference.digest).cloned());
        let bytes =
            held.unwrap_or_else(|| Err(ContentError::Payload("the Description has changed".to_owned())))?;
        parse(&bytes, &reference.object)
    }
}

/// Returns a payload's digest, and the copy that the deployers of all clusters in this process share.
fn intern(payload: Arc<[u8]>) -> (Digest, Arc<[u8]>) {
    /// The payloads, and their number after the last purge.
    type Copies = (BTreeMap<Digest, Arc<[u8]>>, usize);
    static COPIES: Mutex<Copies> = Mutex::new((BTreeMap::new(), 0));
    let digest = Digest::from_bytes(&payload);
    let (copies, purged_at) = &mut *COPIES.locked();
    if copies.len() > *purged_at + *purged_at / 8 {
        copies.retain(|_, it| Arc::strong_count(it) > 1);
        *purged_at = copies.len();
    }
    (
        digest.clone(),
        Arc::clone(copies.entry(digest).or_insert(payload)),
    )
}

/// Parses an object and checks that it is the expected one.
fn parse(bytes: &[u8], expected: &Feed) -> Result<Value, ContentError> {
    // Drop the parse error, which could quote a Secret's content.
    let object: Value = serde_json::from_slice(bytes)
        .map_err(|_| ContentError::Mismatch("it is not valid JSON".to_owned()))?;
    let actual = Feed::from_object(&object);
    if actual == *expected {
        Ok(object)
    } else {
        Err(ContentError::Mismatch(format!(
            "it is {actual} in {}",
            actual.api_version
        )))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    struct FakeSource(Mutex<Vec<Result<Vec<u8>, String>>>);

    impl Source for FakeSource {
        fn fetch<'a>(
            &'a self,
            _: &'a ObjectKey,
            _: &'a [&'a Reference],
        ) -> BoxFuture<'a, Result<Fetched, String>> {
            let response = self
                .0
                .lock()
                .unwrap()
                .pop()
                .unwrap_or_else(|| Err("asked again".to_owned()));
            Box::pin(async move { Ok(vec![response?.into()]) })
        }
    }

    fn config_map(name: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}})
    }

    fn reference(bytes: &[u8], size: u64) -> Entry {
        Entry::Reference(Reference {
            digest: Digest::from_bytes(bytes),
            size,
            object: Feed::from_object(&config_map("a")),
            outline: serde_json::Map::new(),
        })
    }

    #[tokio::test]
    async fn verifies_payloads_against_their_digest() {
        let key = ObjectKey::new("ns", "d");
        let (good, other) = (
            config_map("a").to_string().into_bytes(),
            config_map("b").to_string().into_bytes(),
        );
        for (case, entry, response, expected) in [
            ("good", reference(&good, 9), Ok(good.clone()), None),
            (
                "fetch fails",
                reference(&good, 9),
                Err("the hub is away".to_owned()),
                Some("cannot be fetched: the hub is away"),
            ),
            (
                "wrong digest",
                reference(&good, 9),
                Ok(other.clone()),
                Some("is missing or damaged"),
            ),
            (
                "wrong object",
                reference(&other, 9),
                Ok(other.clone()),
                Some("it is ConfigMap b"),
            ),
            (
                "invalid JSON",
                reference(b"x", 1),
                Ok(b"x".to_vec()),
                Some("it is not valid JSON"),
            ),
            (
                "too large",
                reference(&good, MAX_PAYLOAD_BYTES + 1),
                Ok(good.clone()),
                Some("too large"),
            ),
        ] {
            let contents = Contents::new(Arc::new(FakeSource(Mutex::new(vec![response]))), Arc::default());
            let actual = contents.object(&key, entry.clone()).await;
            match expected {
                None => {
                    assert_eq!(actual, Ok(config_map("a")), "{case}");
                    assert_eq!(
                        contents.object(&key, entry).await,
                        Ok(config_map("a")),
                        "the second read is cached"
                    );
                }
                Some(substring) => {
                    let message = actual.unwrap_err().to_string();
                    assert!(message.contains(substring), "{case}: {message}");
                }
            }
        }
    }

    #[tokio::test]
    async fn opens_sealed_entries_only_with_the_right_key() {
        let key = ObjectKey::new("ns", "d");
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "data": {"a": "aHVudGVyMg=="}});
        let fingerprints = sealing::Fingerprints::new(&[7; 32]).unwrap();
        let pair = sealing::KeyPair::from_random([1; 32]).unwrap();
        let sealed = |json: &str| {
            let sealed = pair
                .public()
                .seal(&Feed::from_object(&secret), json.as_bytes(), &fingerprints);
            Entry::Sealed(sealed.unwrap())
        };
        let (good, wrong) = (sealed(&secret.to_string()), sealed("hunter2"));
        let contents = |ring: KeyRing| Contents::new(Arc::new(FakeSource(Mutex::default())), Arc::new(ring));
        let none = contents(KeyRing::default())
            .object(&key, good.clone())
            .await
            .unwrap_err();
        let other = sealing::KeyPair::from_random([2; 32]).unwrap();
        let other = contents(KeyRing::new(other))
            .object(&key, good.clone())
            .await
            .unwrap_err();
        let ours = contents(KeyRing::new(pair));
        assert_eq!(ours.object(&key, good).await, Ok(secret));
        let wrong = ours.object(&key, wrong).await.unwrap_err();
        for (error, reason) in [
            (&none, "NotOpened"),
            (&other, "NotOpened"),
            (&wrong, "PayloadWrong"),
        ] {
            assert_eq!(error.reason(), reason);
            assert!(!format!("{error} {error:?}").contains("hunter2"), "{error}");
        }
    }
}
