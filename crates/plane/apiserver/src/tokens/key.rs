//! Signs and verifies JSON Web Tokens. The key determines the algorithm, never the token.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clock::{Env, MutexExt as _};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use kube_http::authn::MAX_TOKEN_BYTES;
use kube_http::pki::{Pki, PkiError};
use rcgen::{KeyPair, PublicKeyData as _};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{Claims, LEGACY_ISSUER};

/// The number of verified tokens in each of the cache's two generations. It is large because every cluster of a fleet
/// has its own token.
const CACHE_SIZE: usize = 6_000;

const DER_INTEGER: u8 = 0x02;
const DER_OCTET_STRING: u8 = 0x04;
const DER_SEQUENCE: u8 = 0x30;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token is longer than any real token.
    #[error("the token has {0} bytes, the limit is {MAX_TOKEN_BYTES}")]
    TooLong(usize),
    /// The token has another issuer.
    #[error("the token has a different issuer")]
    Issuer,
    /// The token is not signed by a known key with that key's algorithm.
    #[error("the token's signature is not valid")]
    Signature,
    /// The token lacks a required part or claim.
    #[error("the token is malformed: {0}")]
    Malformed(&'static str),
    #[error("service account token has expired")]
    Expired,
    #[error("service account token is not valid yet")]
    NotYetValid,
    /// The token is for another audience.
    #[error("token audiences {actual:?} is invalid for the target audiences {expected:?}")]
    Audience {
        /// The token's audiences.
        actual: Vec<String>,
        /// The accepted audiences.
        expected: Vec<String>,
    },
    /// The bound object was deleted or recreated.
    #[error("service account token has been invalidated")]
    Invalidated,
}

struct VerifyingKey {
    algorithm: Algorithm,
    key: DecodingKey,
    jwk: Value,
}

/// A token issuer's signing key and verification keys.
pub struct TokenKeys {
    issuer: String,
    audiences: Vec<String>,
    algorithm: Algorithm,
    signing_key: EncodingKey,
    signing_key_id: String,
    /// Verification keys by key id.
    verifying_keys: BTreeMap<String, VerifyingKey>,
    verified_cache: Mutex<VerifiedTokenCache>,
}

impl fmt::Debug for TokenKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenKeys")
            .field("issuer", &self.issuer)
            .field("audiences", &self.audiences)
            .field("signing_key_id", &self.signing_key_id)
            .finish_non_exhaustive()
    }
}

/// Two generations of a cache: when the current one is full, it replaces the previous one.
#[derive(Default)]
struct VerifiedTokenCache {
    current: BTreeMap<[u8; 32], Arc<Claims>>,
    previous: BTreeMap<[u8; 32], Arc<Claims>>,
}

impl VerifiedTokenCache {
    fn get(&mut self, hash: &[u8; 32]) -> Option<Arc<Claims>> {
        if let Some(claims) = self.current.get(hash) {
            return Some(claims.clone());
        }
        let claims = self.previous.remove(hash)?;
        self.insert(*hash, claims.clone());
        Some(claims)
    }

    fn insert(&mut self, hash: [u8; 32], claims: Arc<Claims>) {
        if self.current.len() >= CACHE_SIZE {
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.insert(hash, claims);
    }
}

impl TokenKeys {
    /// Loads a control plane's service account token keys.
    ///
    /// # Errors
    /// [`PkiError::Pem`] for a key that cannot be used.
    pub fn from_pki(pki: &Pki) -> Result<Self, PkiError> {
        let audiences = [super::DEFAULT_ISSUER.to_owned()];
        let mut keys = Self::from_pem(
            pki.service_account_key.expose(),
            super::DEFAULT_ISSUER,
            &audiences,
        )?;
        pki.retired_keys
            .iter()
            .try_for_each(|key| keys.add_verifying_key(key.expose()))?;
        Ok(keys)
    }

    /// Signs and verifies with the key of a PEM: P-256 (ES256), RSA (RS256) or Ed25519 (EdDSA).
    ///
    /// # Errors
    /// [`PkiError::Pem`] for a key that is none of these.
    pub fn from_pem(pem: &str, issuer: &str, audiences: &[String]) -> Result<Self, PkiError> {
        let key = KeyPair::from_pem(pem).map_err(|error| invalid_key(error.to_string()))?;
        Self::from_key(&key, issuer, audiences)
    }

    /// Signs and verifies with an Ed25519 key made from `env`'s randomness. Its signatures are deterministic too, so a
    /// seeded simulation issues the same tokens each time.
    ///
    /// # Errors
    /// [`PkiError::Pem`] if the cryptography library refuses the key.
    pub fn seeded(env: &Env, issuer: &str, audiences: &[String]) -> Result<Self, PkiError> {
        // RFC 8410: a PKCS #8 version 1 envelope around the 32 bytes of an Ed25519 seed.
        let mut der = vec![
            0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
        ];
        let mut seed = [0; 32];
        env.random.fill(&mut seed);
        der.extend_from_slice(&seed);
        let key = KeyPair::try_from(der.as_slice()).map_err(|error| invalid_key(error.to_string()))?;
        Self::from_key(&key, issuer, audiences)
    }

    fn from_key(key: &KeyPair, issuer: &str, audiences: &[String]) -> Result<Self, PkiError> {
        let der = key.serialized_der();
        let (algorithm, signing_key) = if key.is_compatible(&rcgen::PKCS_ECDSA_P256_SHA256) {
            (Algorithm::ES256, EncodingKey::from_ec_der(&pkcs8_from_sec1(der)))
        } else if key.is_compatible(&rcgen::PKCS_RSA_SHA256) {
            let inner = pkcs1_from_pkcs8(der).unwrap_or(der);
            (Algorithm::RS256, EncodingKey::from_rsa_der(inner))
        } else if key.is_compatible(&rcgen::PKCS_ED25519) {
            (Algorithm::EdDSA, EncodingKey::from_ed_der(der))
        } else {
            return Err(invalid_key(
                "only P-256, RSA and Ed25519 keys are supported".to_owned(),
            ));
        };
        let (id, verifying) = verifying_key(algorithm, key.public_key_raw(), &key.subject_public_key_info());
        Ok(Self {
            issuer: issuer.to_owned(),
            audiences: audiences.to_vec(),
            algorithm,
            signing_key,
            signing_key_id: id.clone(),
            verifying_keys: BTreeMap::from([(id, verifying)]),
            verified_cache: Mutex::default(),
        })
    }

    /// Adds a retired key, whose tokens remain valid.
    ///
    /// # Errors
    /// As [`TokenKeys::from_pem`].
    pub fn add_verifying_key(&mut self, pem: &str) -> Result<(), PkiError> {
        self.verifying_keys
            .extend(Self::from_pem(pem, &self.issuer, &[])?.verifying_keys);
        Ok(())
    }

    pub fn issuer(&self) -> &str {
        &self.issuer
    }

    /// The API server's own audiences, which are the default for new tokens.
    pub fn audiences(&self) -> &[String] {
        &self.audiences
    }

    /// Signs a token.
    ///
    /// # Errors
    /// [`TokenError::Signature`] if the cryptography library fails.
    pub fn sign(&self, claims: &Claims) -> Result<String, TokenError> {
        let mut header = Header::new(self.algorithm);
        // As in Kubernetes, the header has `alg` and `kid` but no `typ`.
        header.typ = None;
        header.kid = Some(self.signing_key_id.clone());
        jsonwebtoken::encode(&header, &claims.to_value(&self.issuer), &self.signing_key)
            .map_err(|_| TokenError::Signature)
    }

    /// Returns a token's claims, if it is signed by one of our keys and valid at `now` (seconds since the epoch).
    ///
    /// # Errors
    /// The failed check as a [`TokenError`]; [`TokenError::Issuer`] for another issuer's token.
    pub fn verify(&self, token: &str, now: i64) -> Result<Arc<Claims>, TokenError> {
        if token.len() > MAX_TOKEN_BYTES {
            return Err(TokenError::TooLong(token.len()));
        }
        let hash: [u8; 32] = Sha256::digest(token.as_bytes()).into();
        let cached = self.with_cache(|cache| cache.get(&hash));
        let claims = match cached {
            Some(claims) => claims,
            None => {
                let claims = Arc::new(self.verify_signature(token)?);
                self.with_cache(|cache| cache.insert(hash, claims.clone()));
                claims
            }
        };
        if claims.expires.is_some_and(|expires| now >= expires) {
            return Err(TokenError::Expired);
        }
        if now < claims.not_before {
            return Err(TokenError::NotYetValid);
        }
        Ok(claims)
    }

    fn with_cache<T>(&self, f: impl FnOnce(&mut VerifiedTokenCache) -> T) -> T {
        f(&mut self.verified_cache.locked())
    }

    #[cfg(test)]
    pub(super) fn cached_count(&self) -> usize {
        self.with_cache(|cache| cache.current.len() + cache.previous.len())
    }

    fn verify_signature(&self, token: &str) -> Result<Claims, TokenError> {
        // Check the issuer before the signature. A token from another issuer is normal, and must not be reported as
        // having a bad signature.
        let claimed_issuer =
            unverified_issuer(token).ok_or(TokenError::Malformed("it is not a JSON Web Token"))?;
        if claimed_issuer != self.issuer && claimed_issuer != LEGACY_ISSUER {
            return Err(TokenError::Issuer);
        }
        let header = jsonwebtoken::decode_header(token).map_err(|_| TokenError::Signature)?;
        let candidates: Vec<&VerifyingKey> = match &header.kid {
            Some(id) => self.verifying_keys.get(id).into_iter().collect(),
            None => self.verifying_keys.values().collect(),
        };
        let signed = candidates
            .iter()
            .find_map(|candidate| signed_claims(token, &candidate.key, candidate.algorithm));
        Claims::from_value(&signed.ok_or(TokenError::Signature)?, &self.issuer)
    }

    /// The public keys (`/openid/v1/jwks`).
    pub fn jwks(&self) -> Value {
        let keys: Vec<&Value> = self.verifying_keys.values().map(|key| &key.jwk).collect();
        json!({ "keys": keys })
    }

    /// `/.well-known/openid-configuration`.
    pub fn openid_configuration(&self, jwks_uri: &str) -> Value {
        let algorithms: BTreeSet<_> = self
            .verifying_keys
            .values()
            .map(|key| key.jwk["alg"].as_str())
            .collect();
        json!({
            "issuer": self.issuer, "jwks_uri": jwks_uri, "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": algorithms,
        })
    }
}

fn algorithm_name(algorithm: Algorithm) -> Value {
    serde_json::to_value(algorithm).unwrap_or(Value::Null)
}

/// The payload of a token that a key signed with an algorithm. The caller must check its times and audiences.
pub(crate) fn signed_claims(token: &str, key: &DecodingKey, algorithm: Algorithm) -> Option<Value> {
    let mut validation = Validation::new(algorithm);
    validation.required_spec_claims.clear();
    validation.validate_exp = false;
    validation.validate_nbf = false;
    validation.validate_aud = false;
    Some(jsonwebtoken::decode(token, key, &validation).ok()?.claims)
}

/// A token's unverified issuer. Use it only to choose a verifier.
pub(crate) fn unverified_issuer(token: &str) -> Option<String> {
    let mut parts = token.split('.');
    let (_, payload, _, None) = (parts.next()?, parts.next()?, parts.next()?, parts.next()) else {
        return None;
    };
    let payload = URL_SAFE_NO_PAD.decode(payload).ok()?;
    let payload: Value = serde_json::from_slice(&payload).ok()?;
    Some(payload["iss"].as_str()?.to_owned())
}

fn verifying_key(algorithm: Algorithm, raw: &[u8], spki: &[u8]) -> (String, VerifyingKey) {
    let id = URL_SAFE_NO_PAD.encode(Sha256::digest(spki));
    let encoded = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    let mut jwk = json!({"use": "sig", "kid": id, "alg": algorithm_name(algorithm)});
    let key = if algorithm == Algorithm::RS256 {
        if let Some((modulus, exponent)) = rsa_components(raw) {
            jwk["kty"] = json!("RSA");
            jwk["n"] = json!(encoded(modulus));
            jwk["e"] = json!(encoded(exponent));
        }
        DecodingKey::from_rsa_der(raw)
    } else if algorithm == Algorithm::EdDSA {
        jwk["kty"] = json!("OKP");
        jwk["crv"] = json!("Ed25519");
        jwk["x"] = json!(encoded(raw));
        DecodingKey::from_ed_der(raw)
    } else {
        // `from_key` chooses among three algorithms; this is ES256.
        jwk["kty"] = json!("EC");
        jwk["crv"] = json!("P-256");
        // SEC 1: an uncompressed point is 0x04, x, y.
        if raw.len() == 65 {
            jwk["x"] = json!(encoded(&raw[1..33]));
            jwk["y"] = json!(encoded(&raw[33..]));
        }
        DecodingKey::from_ec_der(raw)
    };
    (id, VerifyingKey { algorithm, key, jwk })
}

/// The content of a DER element with an expected tag, and what follows it.
fn read_der(der: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let (&actual_tag, rest) = der.split_first()?;
    let (&first, rest) = rest.split_first()?;
    if actual_tag != tag {
        return None;
    }
    let (length, rest) = if first < 0x80 {
        (usize::from(first), rest)
    } else {
        let count = usize::from(first & 0x7f);
        if count > 4 || rest.len() < count {
            return None;
        }
        let length = rest[..count]
            .iter()
            .fold(0_usize, |sum, byte| sum * 256 + usize::from(*byte));
        (length, &rest[count..])
    };
    (rest.len() >= length).then(|| rest.split_at(length))
}

/// Modulus and exponent of a PKCS #1 `RSAPublicKey`, without leading zeros.
fn rsa_components(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (sequence, _) = read_der(der, DER_SEQUENCE)?;
    let (modulus, rest) = read_der(sequence, DER_INTEGER)?;
    let (exponent, _) = read_der(rest, DER_INTEGER)?;
    Some((modulus.strip_prefix(&[0]).unwrap_or(modulus), exponent))
}

/// The `RSAPrivateKey` inside a PKCS #8 envelope.
fn pkcs1_from_pkcs8(der: &[u8]) -> Option<&[u8]> {
    let (sequence, _) = read_der(der, DER_SEQUENCE)?;
    let (_version, rest) = read_der(sequence, DER_INTEGER)?;
    let (_algorithm, rest) = read_der(rest, DER_SEQUENCE)?;
    Some(read_der(rest, DER_OCTET_STRING)?.0)
}

/// Wraps a P-256 key in the PKCS #8 envelope that the signer requires. openssl writes such keys in the bare SEC 1
/// form.
fn pkcs8_from_sec1(der: &[u8]) -> Cow<'_, [u8]> {
    let is_sec1 = || {
        let (sequence, _) = read_der(der, DER_SEQUENCE)?;
        let (_version, rest) = read_der(sequence, DER_INTEGER)?;
        read_der(rest, DER_OCTET_STRING)
    };
    if is_sec1().is_none() {
        return Cow::Borrowed(der);
    }
    // RFC 5208: version 0, then id-ecPublicKey with prime256v1.
    const PKCS8_PREFIX: [u8; 24] = [
        0x02, 0x01, 0x00, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a,
        0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07,
    ];
    let content = [PKCS8_PREFIX.as_slice(), &encode_der(DER_OCTET_STRING, der)].concat();
    Cow::Owned(encode_der(DER_SEQUENCE, &content))
}

fn encode_der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len();
    let mut der = vec![tag];
    if let Ok(short) = u8::try_from(length)
        && short < 0x80
    {
        der.push(short);
    } else {
        let bytes = length.to_be_bytes();
        let digits = &bytes[bytes.iter().take_while(|byte| **byte == 0).count()..];
        der.push(0x80 | u8::try_from(digits.len()).expect("a length has at most eight bytes"));
        der.extend_from_slice(digits);
    }
    der.extend_from_slice(content);
    der
}

fn invalid_key(why: String) -> PkiError {
    PkiError::Pem {
        what: "a service-account key",
        why,
    }
}
