//! Encryption at rest: which resources are written with which key, and the cipher. Where keys come from is not known
//! here; none is ever written to the store's disk. The entry type is [`Encryption`].
//!
//! The cipher is AES-256-GCM-SIV (RFC 8452) with the revision as its nonce, so a key does not wear out as it does with
//! random nonces. A revision can be given twice (after a crash, or by two stores with one key): this mode then gives
//! away only whether both records are equal.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use source::{Resource, Revision};

/// Bytes that encryption adds to a text.
const TAG: usize = 16;

/// How the objects of each resource lie on disk; by default all in plain text. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Encryption(Arc<[Rule]>);

/// How the objects of some resources lie on disk.
#[derive(Debug, Clone)]
pub struct Rule {
    /// Whose objects.
    pub resources: Resources,
    /// The first writes, all of them read. What another one reads is written anew when the store is opened.
    pub providers: Arc<[Provider]>,
}

/// Some resources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resources {
    /// All that there are.
    All,
    /// Those of an API group; the core group's name is empty.
    Group(String),
    /// This one.
    One(Resource),
}

/// One way to write and read objects.
#[derive(Debug)]
pub enum Provider {
    /// In plain text.
    Identity,
    /// Encrypted and authenticated.
    Key(NamedKey),
}

/// A key, and the name by which records refer to it.
pub struct NamedKey {
    name: String,
    key: LessSafeKey,
}

impl Encryption {
    /// For each resource the first rule that includes it counts.
    pub fn new(rules: Vec<Rule>) -> Self {
        Self(rules.into())
    }

    pub(crate) fn providers(&self, resource: &Resource) -> &[Provider] {
        let rule = self.0.iter().find(|rule| rule.resources.include(resource));
        rule.map_or(&[Provider::Identity], |rule| &rule.providers)
    }

    /// The key that a resource's objects are written with, if any.
    pub fn key(&self, resource: &Resource) -> Option<&NamedKey> {
        self.providers(resource).first()?.key()
    }

    /// At most how many bytes longer than in plain text a record is.
    pub(crate) fn overhead(&self) -> u64 {
        /// Those of the name and of the ciphertext.
        const LENGTHS: usize = 8;
        let keys = self.0.iter().filter_map(|rule| rule.providers.first()?.key());
        keys.map(|key| key.name.len() + TAG + LENGTHS).max().unwrap_or(0) as u64
    }
}

impl Resources {
    /// Whether a resource is one of them.
    pub fn include(&self, resource: &Resource) -> bool {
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
    /// Derives the key from a random secret, which so may also serve another cipher elsewhere.
    pub fn new(name: &str, secret: &[u8]) -> Self {
        let extracted = Salt::new(HKDF_SHA256, b"tombolo store").extract(secret);
        let derived = extracted.expand(&[b"records"], &AES_256_GCM_SIV);
        Self {
            name: name.to_owned(),
            key: LessSafeKey::new(derived.expect("HKDF yields 32 bytes").into()),
        }
    }

    /// Its name, which is no secret.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Encrypts a text in its place, bound to a context.
    pub fn encrypt(&self, revision: Revision, context: &[u8], text: &mut Vec<u8>) {
        self.key
            .seal_in_place_append_tag(nonce(revision), Aad::from(context), text)
            .expect("objects are far shorter than what the cipher takes");
    }

    /// `None` unless this key encrypted exactly these bytes in this context.
    pub fn decrypt(&self, revision: Revision, context: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        let mut text = encrypted.to_vec();
        let plain = self
            .key
            .open_in_place(nonce(revision), Aad::from(context), &mut text);
        let length = plain.ok()?.len();
        text.truncate(length);
        Some(text)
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
