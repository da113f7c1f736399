//! Resolves the referenced and sealed entries of a Description into objects.
//!
//! Every payload is verified against its digest, whatever its source. Recently used payloads are cached in memory,
//! because a Description is reconciled more often than it changes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use fleet_api::entry::{Digest, Entry, Reference};
use fleet_api::feed::Feed;
use fleet_api::payloads::{self, PAYLOADS};
use futures::future::BoxFuture;
use k8s_client::{Client, ObjectKey};
use runtime::Chain;
use sealing::KeyRing;
use serde_json::Value;

/// The capacity of the payload cache.
const CACHE_BYTES: usize = 16 << 20;
/// The size limit of a fetched payload. No object is larger.
pub const MAX_PAYLOAD_BYTES: u64 = 8 << 20;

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

/// A source of payloads.
pub trait Source: Send + Sync {
    /// Fetches a payload that a Description refers to. The caller verifies the bytes.
    ///
    /// # Errors
    /// A human-readable message if the payload cannot be fetched.
    fn fetch<'a>(
        &'a self,
        description: &'a ObjectKey,
        reference: &'a Reference,
    ) -> BoxFuture<'a, Result<Vec<u8>, String>>;
}

/// Resolves entries into objects. Clones share the payload cache.
#[derive(Clone)]
pub struct Contents {
    source: Arc<dyn Source>,
    keys: Arc<KeyRing>,
    cache: Arc<Mutex<PayloadCache>>,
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
            cache: Arc::default(),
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
        let cached = self.cache.locked().get(&reference.digest);
        if let Some(bytes) = cached {
            return parse(&bytes, &reference.object);
        }
        if reference.size > MAX_PAYLOAD_BYTES {
            let message = format!("too large: {} bytes (limit {MAX_PAYLOAD_BYTES})", reference.size);
            return Err(ContentError::Mismatch(message));
        }
        let fetched = self.source.fetch(description, reference).await;
        let bytes = fetched.map_err(ContentError::Payload)?;
        let actual = Digest::from_bytes(&bytes);
        if actual != reference.digest {
            return Err(ContentError::Mismatch(format!(
                "expected {}, got {actual}",
                reference.digest
            )));
        }
        let object = parse(&bytes, &reference.object)?;
        self.cache.locked().put(actual, Arc::from(bytes));
        Ok(object)
    }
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

/// An LRU cache of payloads.
#[derive(Default)]
struct PayloadCache {
    payloads: BTreeMap<Digest, (u64, Arc<[u8]>)>,
    bytes: usize,
    clock: u64,
}

impl PayloadCache {
    fn get(&mut self, digest: &Digest) -> Option<Arc<[u8]>> {
        self.clock += 1;
        let (last_used, bytes) = self.payloads.get_mut(digest)?;
        *last_used = self.clock;
        Some(Arc::clone(bytes))
    }

    fn put(&mut self, digest: Digest, bytes: Arc<[u8]>) {
        self.clock += 1;
        self.bytes += bytes.len();
        if let Some((_, old)) = self.payloads.insert(digest, (self.clock, bytes)) {
            self.bytes -= old.len();
        }
        while self.bytes > CACHE_BYTES {
            let oldest = self.payloads.iter().min_by_key(|(_, (last_used, _))| *last_used);
            let Some(oldest) = oldest.map(|(digest, _)| digest.clone()) else {
                return;
            };
            if let Some((_, evicted)) = self.payloads.remove(&oldest) {
                self.bytes -= evicted.len();
            }
        }
    }
}

/// Reads payloads from the hub's Payload objects.
#[derive(Debug, Clone)]
pub struct Store(pub Client);

impl Source for Store {
    fn fetch<'a>(
        &'a self,
        _: &'a ObjectKey,
        reference: &'a Reference,
    ) -> BoxFuture<'a, Result<Vec<u8>, String>> {
        Box::pin(async move {
            let mut bytes = Vec::new();
            for index in 0..payloads::count(reference.size) {
                let name = payloads::name(&reference.digest, index);
                let chunk = self.0.get(&PAYLOADS, Some(payloads::NAMESPACE), &name).await;
                let chunk = chunk.map_err(|error| Chain(&error).to_string())?;
                let data = payloads::data(&chunk)
                    .ok_or_else(|| format!("Payload {name}: spec.data is not valid base64"))?;
                bytes.extend(data);
            }
            Ok(bytes)
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    struct FakeSource(Mutex<Vec<Result<Vec<u8>, String>>>);

    impl Source for FakeSource {
        fn fetch<'a>(&'a self, _: &'a ObjectKey, _: &'a Reference) -> BoxFuture<'a, Result<Vec<u8>, String>> {
            let response = self
                .0
                .lock()
                .unwrap()
                .pop()
                .unwrap_or_else(|| Err("asked again".to_owned()));
            Box::pin(async move { response })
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
                Some(", got sha256:"),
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

    #[test]
    fn cache_evicts_the_least_recently_used_payload() {
        let mut cache = PayloadCache::default();
        let digest = |index: usize| Digest::from_bytes(&index.to_be_bytes());
        for index in 0..40 {
            cache.put(digest(index), vec![0; 1 << 20].into());
            cache.get(&digest(0));
            assert!(cache.bytes <= CACHE_BYTES);
        }
        assert!(cache.get(&digest(0)).is_some() && cache.get(&digest(39)).is_some());
        assert!(cache.get(&digest(1)).is_none());
        assert_eq!(cache.payloads.len(), 16);
    }
}
