//! Encrypts objects to the key of the component that applies them, and decrypts them there.
//!
//! It uses HPKE (RFC 9180) in base mode: DHKEM(X25519, HKDF-SHA256), HKDF-SHA256 and AES-256-GCM. The object's identity
//! is sent in the clear as associated data, so content opens only as the object that it was sealed as. Sealing is
//! randomized, so [`Fingerprints`] lets the sender, and nobody else, check whether a sealed object still has the same
//! content. This crate uses no files, clients or clocks, and takes randomness from the crypto provider only for
//! sealing.

pub mod signing;

use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Mutex};

use aws_lc_rs::{agreement, hmac};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clock::MutexExt as _;
use data_encoding::HEXLOWER;
use fleet_api::entry::Sealed;
use fleet_api::feed::Feed;
use fleet_api::secret;
use rustls::crypto::aws_lc_rs::hpke::DH_KEM_X25519_HKDF_SHA256_AES_256 as HPKE;
use rustls::crypto::hpke::{EncapsulatedSecret, Hpke as _, HpkePrivateKey, HpkePublicKey};
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};

/// The HPKE `info` parameter.
const INFO: &[u8] = b"apps.tombolo.io/v1alpha1 Sealed";
/// The length of a public or private key, in bytes.
const KEY_LENGTH: usize = 32;
/// The keys in a Secret's data that hold a key pair.
const PUBLIC_KEY_FIELD: &str = "publicKey";
const PRIVATE_KEY_FIELD: &str = "privateKey";
/// The length of a key id, in hexadecimal digits.
const ID_LENGTH: usize = 16;

/// Why sealing or opening failed. It never contains the object's content.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The key is malformed.
    #[error("invalid key: expected {KEY_LENGTH} bytes of X25519 in base64")]
    Key,
    #[error("cannot generate a key pair: {0}")]
    Generate(String),
    /// Encryption failed.
    #[error("it cannot be encrypted to key {key}: {message}")]
    Seal {
        /// The id of the recipient's key.
        key: String,
        /// The crypto provider's error.
        message: String,
    },
    /// The object is encrypted to another key.
    #[error(
        "it is encrypted to key {sealed}, but the current key is {current}; waiting for it to be re-encrypted"
    )]
    OtherKey {
        /// The id of the key that it is encrypted to.
        sealed: String,
        /// The id of the current key.
        current: String,
    },
    /// No decryption key is available.
    #[error("it is encrypted, and no decryption key is available")]
    NoKey,
    /// The object was modified in transit, or was sealed as another object.
    #[error("decryption failed: it was modified in transit")]
    Tampered,
}

/// A recipient's public key.
#[derive(Clone, PartialEq, Eq)]
pub struct PublicKey([u8; KEY_LENGTH]);

impl PublicKey {
    /// Returns the key's id: the first digits of its SHA-256.
    pub fn id(&self) -> String {
        let digits = HEXLOWER.encode(&Sha256::digest(self.0));
        digits[..ID_LENGTH].to_owned()
    }

    /// Encrypts an object's JSON, and fingerprints it with the sender's `fingerprints`.
    ///
    /// # Errors
    /// [`Error::Seal`].
    pub fn seal(&self, object: &Feed, json: &[u8], fingerprints: &Fingerprints) -> Result<Sealed, Error> {
        let recipient = HpkePublicKey(self.0.to_vec());
        let (enc, ciphertext) = HPKE
            .seal(INFO, &associated_data(object), json, &recipient)
            .map_err(|error| Error::Seal {
                key: self.id(),
                message: error.to_string(),
            })?;
        let mut sealed = Sealed {
            object: object.clone(),
            key: self.id(),
            fingerprint: String::new(),
            enc: enc.0,
            ciphertext,
        };
        sealed.fingerprint = fingerprints.compute(&sealed, json);
        Ok(sealed)
    }
}

impl FromStr for PublicKey {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let bytes = STANDARD.decode(text).map_err(|_| Error::Key)?;
        bytes.try_into().map(Self).map_err(|_| Error::Key)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.0))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey({})", self.id())
    }
}

/// A recipient's key pair. Its `Debug` output omits the private key.
pub struct KeyPair {
    public: PublicKey,
    private: HpkePrivateKey,
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyPair({})", self.public.id())
    }
}

impl KeyPair {
    /// Creates a key pair from the random bytes of its private key.
    ///
    /// # Errors
    /// [`Error::Generate`].
    pub fn from_random(private: [u8; KEY_LENGTH]) -> Result<Self, Error> {
        let generate_error = |error: aws_lc_rs::error::Unspecified| Error::Generate(error.to_string());
        let key = agreement::PrivateKey::from_private_key(&agreement::X25519, &private)
            .map_err(|error| Error::Generate(error.to_string()))?;
        let public = key.compute_public_key().map_err(generate_error)?;
        Self::from_parts(public.as_ref(), private.to_vec())
    }

    /// Loads a key pair from a Secret.
    ///
    /// # Errors
    /// [`Error::Key`].
    pub fn from_secret(object: &Value) -> Result<Self, Error> {
        let bytes = |key: &str| secret::bytes(object, key).unwrap_or_default();
        Self::from_parts(&bytes(PUBLIC_KEY_FIELD), bytes(PRIVATE_KEY_FIELD))
    }

    /// Returns both keys as the data of a Secret.
    pub fn to_secret_data(&self) -> Map<String, Value> {
        let data = [
            (PUBLIC_KEY_FIELD, secret::encode(self.public.0)),
            (PRIVATE_KEY_FIELD, secret::encode(self.private.secret_bytes())),
        ];
        data.into_iter()
            .map(|(key, value)| (key.to_owned(), Value::String(value)))
            .collect()
    }

    fn from_parts(public: &[u8], private: Vec<u8>) -> Result<Self, Error> {
        if private.len() != KEY_LENGTH {
            return Err(Error::Key);
        }
        Ok(Self {
            public: PublicKey(public.try_into().map_err(|_| Error::Key)?),
            private: HpkePrivateKey::from(private),
        })
    }

    pub fn public(&self) -> &PublicKey {
        &self.public
    }

    /// Decrypts a sealed object and returns its JSON.
    ///
    /// # Errors
    /// [`Error::OtherKey`] or [`Error::Tampered`].
    pub fn open(&self, sealed: &Sealed) -> Result<Vec<u8>, Error> {
        if sealed.key != self.public.id() {
            return Err(Error::OtherKey {
                sealed: sealed.key.clone(),
                current: self.public.id(),
            });
        }
        let enc = EncapsulatedSecret(sealed.enc.clone());
        HPKE.open(
            &enc,
            INFO,
            &associated_data(&sealed.object),
            &sealed.ciphertext,
            &self.private,
        )
        .map_err(|_| Error::Tampered)
    }
}

/// A recipient's keys: the published one and the previous one, to which objects in flight may still be encrypted.
#[derive(Debug, Default)]
pub struct KeyRing(Mutex<Vec<Arc<KeyPair>>>);

impl KeyRing {
    /// Creates a ring with one key.
    pub fn new(pair: KeyPair) -> Self {
        Self(Mutex::new(vec![Arc::new(pair)]))
    }

    /// Makes `pair` the published key, unless it already is.
    pub fn rotate(&self, pair: KeyPair) {
        let mut pairs = self.0.locked();
        if pairs.first().is_none_or(|first| first.public != pair.public) {
            pairs.insert(0, Arc::new(pair));
            pairs.truncate(2);
        }
    }

    /// Returns the published key.
    pub fn public(&self) -> Option<PublicKey> {
        let pairs = self.0.locked();
        pairs.first().map(|pair| pair.public.clone())
    }

    /// Decrypts an object that was sealed to one of the keys, and returns its JSON.
    ///
    /// # Errors
    /// As [`KeyPair::open`], and [`Error::NoKey`].
    pub fn open(&self, sealed: &Sealed) -> Result<Vec<u8>, Error> {
        let pairs = self.0.locked().clone();
        let matching = pairs.iter().find(|pair| pair.public.id() == sealed.key);
        matching.or(pairs.first()).ok_or(Error::NoKey)?.open(sealed)
    }
}

/// An HMAC key with which a sender checks that a sealed object is unmodified and has the expected content.
pub struct Fingerprints(hmac::Key);

impl fmt::Debug for Fingerprints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Fingerprints")
    }
}

impl Fingerprints {
    /// Creates fingerprints with a key of at least 32 random bytes.
    ///
    /// # Errors
    /// [`Error::Key`] if the key is shorter.
    pub fn new(key: &[u8]) -> Result<Self, Error> {
        if key.len() < KEY_LENGTH {
            return Err(Error::Key);
        }
        Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, key)))
    }

    /// Returns whether a sealed object is unmodified and has this content.
    pub fn verify(&self, sealed: &Sealed, json: &[u8]) -> bool {
        self.compute(sealed, json) == sealed.fingerprint
    }

    /// Returns a digest from which nobody without the key can guess the bytes. It never equals a sealed object's fingerprint.
    pub fn digest(&self, bytes: &[u8]) -> String {
        let mut context = hmac::Context::with_key(&self.0);
        context.update(&u64::MAX.to_be_bytes());
        context.update(bytes);
        STANDARD.encode(&context.sign().as_ref()[..18])
    }

    fn compute(&self, sealed: &Sealed, json: &[u8]) -> String {
        let mut context = hmac::Context::with_key(&self.0);
        for part in [
            sealed.key.as_bytes(),
            &associated_data(&sealed.object),
            &sealed.enc,
            &sealed.ciphertext,
            json,
        ] {
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part);
        }
        STANDARD.encode(context.sign())
    }
}

/// Returns the object's identity as associated data.
fn associated_data(object: &Feed) -> Vec<u8> {
    object.to_value().to_string().into_bytes()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const JSON: &[u8] = br#"{"kind":"Secret"}"#;

    fn pair(random: u8) -> KeyPair {
        KeyPair::from_random([random; KEY_LENGTH]).unwrap()
    }

    /// Stores a key pair in a Secret and loads it again.
    fn round_trip(pair: &KeyPair) -> KeyPair {
        KeyPair::from_secret(&json!({"data": pair.to_secret_data()})).unwrap()
    }

    fn feed(name: &str) -> Feed {
        Feed {
            api_version: "v1".to_owned(),
            kind: "Secret".to_owned(),
            namespace: "shop".to_owned(),
            name: name.to_owned(),
        }
    }

    #[test]
    fn only_the_recipient_opens_an_unmodified_object() {
        let (recipient, other) = (pair(1), pair(2));
        let fingerprints = Fingerprints::new(&[7; 32]).unwrap();
        let sealed = recipient.public().seal(&feed("a"), JSON, &fingerprints).unwrap();
        let changed = |change: fn(&mut Sealed)| {
            let mut sealed = sealed.clone();
            change(&mut sealed);
            sealed
        };
        assert!(!sealed.ciphertext.windows(JSON.len()).any(|part| part == JSON));
        for (case, opener, sealed, expected) in [
            ("unmodified", &recipient, sealed.clone(), Ok(JSON.to_vec())),
            (
                "wrong key",
                &other,
                sealed.clone(),
                Err(Error::OtherKey {
                    sealed: recipient.public().id(),
                    current: other.public().id(),
                }),
            ),
            (
                "as another object",
                &recipient,
                changed(|it| it.object = feed("b")),
                Err(Error::Tampered),
            ),
            (
                "flipped bit",
                &recipient,
                changed(|it| it.ciphertext[0] ^= 1),
                Err(Error::Tampered),
            ),
            (
                "empty ciphertext",
                &recipient,
                changed(|it| it.ciphertext.clear()),
                Err(Error::Tampered),
            ),
            (
                "empty encapsulated key",
                &recipient,
                changed(|it| it.enc.clear()),
                Err(Error::Tampered),
            ),
        ] {
            assert_eq!(opener.open(&sealed), expected, "{case}");
            assert_eq!(
                fingerprints.verify(&sealed, JSON),
                ["unmodified", "wrong key"].contains(&case),
                "{case}"
            );
        }
        assert!(!fingerprints.verify(&sealed, b"{}"));
        assert!(!Fingerprints::new(&[8; 32]).unwrap().verify(&sealed, JSON));
    }

    #[test]
    fn a_ring_also_opens_with_the_previous_key() {
        let ring = KeyRing::default();
        let fingerprints = Fingerprints::new(&[9; 32]).unwrap();
        let mut sealed = Vec::new();
        for round in 1..=3 {
            let pair = pair(round);
            sealed.push(pair.public().seal(&feed("a"), JSON, &fingerprints).unwrap());
            if sealed.len() == 1 {
                assert_eq!(ring.open(&sealed[0]), Err(Error::NoKey));
            }
            let again = round_trip(&pair);
            ring.rotate(pair);
            ring.rotate(again);
        }
        assert!(matches!(ring.open(&sealed[0]), Err(Error::OtherKey { .. })));
        assert_eq!(ring.open(&sealed[1]).unwrap(), JSON);
        assert_eq!(ring.open(&sealed[2]).unwrap(), JSON);
        assert_eq!(ring.public().unwrap().id(), sealed[2].key);
    }

    #[test]
    fn keys_round_trip() {
        let pair = pair(1);
        let again = round_trip(&pair);
        let published: PublicKey = pair.public().to_string().parse().unwrap();
        assert_eq!(&published, pair.public());
        let fingerprints = Fingerprints::new(&[7; 32]).unwrap();
        let sealed = published.seal(&feed("a"), JSON, &fingerprints).unwrap();
        assert_eq!(again.open(&sealed).unwrap(), JSON);
        let debug = format!("{pair:?} {fingerprints:?} {published:?}");
        assert!(debug.len() < 100 && debug.contains(&published.id()), "{debug}");
        for text in ["", "?", "AAAA"] {
            assert_eq!(text.parse::<PublicKey>(), Err(Error::Key), "{text}");
        }
        assert!(KeyPair::from_parts(&pair.public().0, vec![1]).is_err() && Fingerprints::new(&[1]).is_err());
    }

    #[test]
    fn key_generation_is_deterministic() {
        let pair = || KeyPair::from_random([7; KEY_LENGTH]).unwrap();
        assert_eq!(pair().to_secret_data(), pair().to_secret_data());
        let fingerprints = Fingerprints::new(&[9; 32]).unwrap();
        let sealed = pair().public().seal(&feed("a"), JSON, &fingerprints).unwrap();
        assert_eq!(pair().open(&sealed).unwrap(), JSON);
    }
}
