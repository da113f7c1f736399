//! Encryption at rest: the key for each resource, and the cipher. Keys come from the caller and are never written to
//! the store's disk. The entry type is [`Encryption`].
//!
//! The cipher is AES-256-GCM-SIV (RFC 8452), and the nonce is the revision. Random nonces would limit how many records
//! one key may encrypt; revisions do not. A revision can repeat after a crash, or in two stores that share a key. With
//! this cipher, a repeated nonce reveals only whether the two records are equal.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use storage_api::{Resource, Revision};

const AUTH_TAG_BYTES: usize = 16;

/// The encryption of each resource; by default none. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Encryption(Arc<[Rule]>);

/// The providers for a set of resources.
#[derive(Debug, Clone)]
pub struct Rule {
    pub resources: Resources,
    /// The first provider is used for writing, and all are used for reading. Records written with any other provider
    /// are rewritten when the store opens.
    pub providers: Arc<[Provider]>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resources {
    All,
    /// The core group's name is empty.
    Group(String),
    One(Resource),
}

#[derive(Debug)]
pub enum Provider {
    /// Plain text.
    Identity,
    /// Encrypted and authenticated.
    Key(NamedKey),
}

/// A key and the name by which records refer to it.
pub struct NamedKey {
    name: String,
    key: LessSafeKey,
}

impl Encryption {
    /// The first rule that matches a resource applies.
    pub fn new(rules: Vec<Rule>) -> Self {
        Self(rules.into())
    }

    pub(crate) fn providers(&self, resource: &Resource) -> &[Provider] {
        let rule = self.0.iter().find(|rule| rule.resources.contains(resource));
        rule.map_or(&[Provider::Identity], |rule| &rule.providers)
    }

    /// Returns the key that encrypts a resource's objects, if any.
    pub fn key(&self, resource: &Resource) -> Option<&NamedKey> {
        self.providers(resource).first()?.key()
    }

    /// Returns the maximum number of bytes that encryption adds to a record.
    pub(crate) fn overhead(&self) -> u64 {
        /// The length prefixes of the name and the ciphertext.
        const LENGTH_PREFIX_BYTES: usize = 8;
        let keys = self.0.iter().filter_map(|rule| rule.providers.first()?.key());
        keys.map(|key| key.name.len() + AUTH_TAG_BYTES + LENGTH_PREFIX_BYTES)
            .max()
            .unwrap_or(0) as u64
    }
}

impl Resources {
    pub fn contains(&self, resource: &Resource) -> bool {
        match self {
            Self::All => true,
            Self::Group(name) => resource.as_str().split_once('/').map_or("", |(group, _)| group) == name,
            Self::One(one) => one == resource,
        }
    }
}

impl Provider {
    pub(crate) fn key(&self) -> Option<&NamedKey> {
        match self {
            Self::Identity => None,
            Self::Key(key) => Some(key),
        }
    }
}

impl NamedKey {
    /// Derives the key from a random secret, so that another cipher may share the secret.
    pub fn new(name: &str, secret: &[u8]) -> Self {
        let extracted = Salt::new(HKDF_SHA256, b"tombolo store").extract(secret);
        let derived = extracted.expand(&[b"records"], &AES_256_GCM_SIV);
        Self {
            name: name.to_owned(),
            key: LessSafeKey::new(derived.expect("HKDF yields 32 bytes").into()),
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Encrypts `data` in place, and authenticates `associated_data` with it.
    pub fn encrypt(&self, revision: Revision, associated_data: &[u8], data: &mut Vec<u8>) {
        self.key
            .seal_in_place_append_tag(nonce(revision), Aad::from(associated_data), data)
            .expect("objects are far below the cipher's size limit");
    }

    /// Returns `None` unless this key encrypted exactly these bytes with this associated data.
    pub fn decrypt(&self, revision: Revision, associated_data: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        let mut data = encrypted.to_vec();
        let plain = self
            .key
            .open_in_place(nonce(revision), Aad::from(associated_data), &mut data);
        let length = plain.ok()?.len();
        data.truncate(length);
        Some(data)
    }
}

fn nonce(revision: Revision) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[..8].copy_from_slice(&revision.0.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}

impl fmt::Debug for NamedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NamedKey")
            .field(&self.name)
            .finish_non_exhaustive()
    }
}
