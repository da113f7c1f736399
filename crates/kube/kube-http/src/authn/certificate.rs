//! Client certificate authentication. The chain must lead to a trusted CA and be valid now; the subject is the user.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use data_encoding::HEXLOWER;
use jiff::Timestamp;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};
use sha2::{Digest as _, Sha256};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::AuthnError;
use crate::pki::{PkiError, provider, roots};
use crate::user::{AUTHENTICATED, UserInfo};

/// The maximum number of cached chains.
const CACHE_SIZE: usize = 1_024;
/// Longer chains are rejected without being verified.
const MAX_CHAIN_LENGTH: usize = 8;

/// Verifies client certificates and extracts their users.
#[derive(Debug)]
pub struct CertificateVerifier {
    verifier: Arc<dyn ClientCertVerifier>,
    /// Keyed by the hash of the chain. The validity period is checked on every use.
    cache: Mutex<BTreeMap<[u8; 32], Arc<VerifiedChain>>>,
}

#[derive(Debug)]
struct VerifiedChain {
    user: UserInfo,
    not_before: Timestamp,
    not_after: Timestamp,
}

impl CertificateVerifier {
    /// Trusts the CAs in a PEM bundle.
    ///
    /// # Errors
    /// [`PkiError`] if it has no certificate.
    pub fn new(ca_pem: &str) -> Result<Self, PkiError> {
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(ca_pem)?), provider())
            .build()
            .map_err(|error| PkiError::Pem {
                what: "client CAs",
                why: error.to_string(),
            })?;
        Ok(Self {
            verifier,
            cache: Mutex::default(),
        })
    }

    /// Returns the user of a chain (leaf first). The peer must have proved that it holds the leaf's key.
    pub fn user(&self, chain: &[CertificateDer<'static>], now: Timestamp) -> Result<UserInfo, AuthnError> {
        let verified = self.verify(chain, now)?;
        if now < verified.not_before || now > verified.not_after {
            return Err(AuthnError::Certificate("has expired".to_owned()));
        }
        if verified.user.name.is_empty() {
            return Err(AuthnError::Certificate("has no common name".to_owned()));
        }
        Ok(verified.user.clone())
    }

    fn verify(
        &self,
        chain: &[CertificateDer<'static>],
        now: Timestamp,
    ) -> Result<Arc<VerifiedChain>, AuthnError> {
        let (end_entity, intermediates) = match chain {
            [] => return Err(AuthnError::Certificate("is missing".to_owned())),
            chain if chain.len() > MAX_CHAIN_LENGTH => {
                let why = format!(
                    "comes with {} certificates, the limit is {MAX_CHAIN_LENGTH}",
                    chain.len()
                );
                return Err(AuthnError::Certificate(why));
            }
            [end_entity, intermediates @ ..] => (end_entity, intermediates),
        };
        let mut hash = Sha256::new();
        for certificate in chain {
            hash.update((certificate.len() as u64).to_be_bytes());
            hash.update(certificate);
        }
        let hash: [u8; 32] = hash.finalize().into();
        if let Some(verified) = self.cache.locked().get(&hash) {
            return Ok(verified.clone());
        }
        let seconds = u64::try_from(now.as_second()).unwrap_or(0);
        let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        self.verifier
            .verify_client_cert(end_entity, intermediates, time)
            .map_err(|error| AuthnError::Certificate(format!("is not trusted: {error}")))?;
        let verified = Arc::new(parse_chain(end_entity, chain)?);
        let mut cache = self.cache.locked();
        if cache.len() >= CACHE_SIZE {
            cache.clear();
        }
        cache.insert(hash, verified.clone());
        Ok(verified)
    }
}

fn parse_chain(
    end_entity: &CertificateDer<'_>,
    chain: &[CertificateDer<'static>],
) -> Result<VerifiedChain, AuthnError> {
    let malformed = |error: &dyn std::fmt::Display| AuthnError::Certificate(format!("is malformed: {error}"));
    let (_, certificate) = X509Certificate::from_der(end_entity).map_err(|error| malformed(&error))?;
    let text = |value: &x509_parser::x509::AttributeTypeAndValue<'_>| {
        value.as_str().map(str::to_owned).unwrap_or_default()
    };
    let name = certificate
        .subject()
        .iter_common_name()
        .next()
        .map(text)
        .unwrap_or_default();
    let mut groups: Vec<String> = certificate.subject().iter_organization().map(text).collect();
    groups.push(AUTHENTICATED.to_owned());
    // The chain is valid only while all its certificates are.
    let mut not_before = Timestamp::MIN;
    let mut not_after = Timestamp::MAX;
    for link in chain {
        let (_, link) = X509Certificate::from_der(link).map_err(|error| malformed(&error))?;
        let to_timestamp = |time: x509_parser::time::ASN1Time, fallback| {
            Timestamp::from_second(time.timestamp()).unwrap_or(fallback)
        };
        not_before = not_before.max(to_timestamp(link.validity().not_before, Timestamp::MAX));
        not_after = not_after.min(to_timestamp(link.validity().not_after, Timestamp::MIN));
    }
    let credential = format!("X509SHA256={}", HEXLOWER.encode(&Sha256::digest(end_entity)));
    let extra = BTreeMap::from([(
        "authentication.kubernetes.io/credential-id".to_owned(),
        vec![credential],
    )]);
    Ok(VerifiedChain {
        user: UserInfo {
            name,
            uid: String::new(),
            groups,
            extra,
        },
        not_before,
        not_after,
    })
}
