//! Fuzz targets for unauthenticated input. Each takes any bytes and must neither panic nor authenticate them.

use std::sync::OnceLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clock::{Clock, Env, Random};
use http::{HeaderMap, HeaderName, HeaderValue};
use jiff::Timestamp;
use kube_http::authn::FrontProxyHeaders;
use kube_http::pki::Pki;
use rustls_pki_types::CertificateDer;
use serde_json::json;

use super::bootstrap::BootstrapToken;
use super::{CertificateVerifier, take_token};
use crate::tokens::TokenKeys;

#[derive(Debug)]
struct FixedEnv;

impl Clock for FixedEnv {
    fn now(&self) -> Timestamp {
        Timestamp::UNIX_EPOCH
    }
}

impl Random for FixedEnv {
    fn fill(&self, buffer: &mut [u8]) {
        buffer.fill(7);
    }
}

fn env() -> Env {
    Env {
        clock: std::sync::Arc::new(FixedEnv),
        random: std::sync::Arc::new(FixedEnv),
    }
}

fn keys() -> &'static TokenKeys {
    static KEYS: OnceLock<TokenKeys> = OnceLock::new();
    KEYS.get_or_init(|| {
        TokenKeys::seeded(&env(), "us", &["api".to_owned()]).expect("any seed yields a valid key")
    })
}

fn verifier() -> &'static CertificateVerifier {
    static VERIFIER: OnceLock<CertificateVerifier> = OnceLock::new();
    VERIFIER.get_or_init(|| {
        let pki = Pki::ephemeral(&[], &env()).expect("key generation succeeds");
        CertificateVerifier::new(pki.ca.certificate_pem()).expect("the generated CA certificate is valid")
    })
}

/// Fuzzes a bearer token.
///
/// # Panics
/// If unsigned input is accepted.
pub fn fuzz_token(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    assert!(
        keys().verify(&text, 1_000).is_err(),
        "an unsigned token was accepted"
    );
    if let Some(token) = BootstrapToken::parse(&text) {
        // Build a Secret that matches the token in everything except `token-secret`.
        let id = text.split('.').next().unwrap_or_default();
        let secret = json!({"type": "bootstrap.kubernetes.io/token", "data": {
            "token-id": STANDARD.encode(id),
            "token-secret": STANDARD.encode("zzzzzzzzzzzzzzzz"),
            "usage-bootstrap-authentication": STANDARD.encode("true"),
        }});
        assert!(token.user(&secret, Timestamp::UNIX_EPOCH).is_err());
    }
}

/// Fuzzes a client certificate in DER.
///
/// # Panics
/// If unsigned input is accepted.
pub fn fuzz_certificate(bytes: &[u8]) {
    let chain = [CertificateDer::from(bytes.to_vec())];
    assert!(verifier().user(&chain, Timestamp::UNIX_EPOCH).is_err());
}

/// Fuzzes request headers, one per line.
pub fn fuzz_headers(bytes: &[u8]) {
    let mut headers = HeaderMap::new();
    for line in bytes.split(|byte| *byte == b'\n').take(1_000) {
        let colon = line.iter().position(|byte| *byte == b':').unwrap_or(line.len());
        let (name, value) = line.split_at(colon);
        let value = value.strip_prefix(b":").unwrap_or(value);
        if let (Ok(name), Ok(value)) = (HeaderName::from_bytes(name), HeaderValue::from_bytes(value)) {
            headers.append(name, value);
        }
    }
    let token = take_token(&mut headers);
    assert!(token.is_none_or(|token| !token.is_empty()));
    let user = FrontProxyHeaders::default().take(&mut headers);
    assert!(user.map_or(!bytes.is_ascii(), |user| {
        user.is_none_or(|user| !user.name.is_empty())
    }));
    assert!(
        !headers
            .keys()
            .any(|name| name.as_str().starts_with("x-remote-extra-") && name.as_str().len() > 15)
    );
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Replays the committed corpus, then mutations of it.
    fn replay(name: &str, fuzz_target: fn(&[u8])) {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("fuzz/corpus")
            .join(name);
        let mut inputs: Vec<Vec<u8>> = std::fs::read_dir(&folder)
            .unwrap()
            .map(|entry| std::fs::read(entry.unwrap().path()).unwrap())
            .collect();
        inputs.sort();
        assert!(!inputs.is_empty(), "{}", folder.display());
        let mut state = 0x9e37_79b9_7f4a_7c15_u64;
        let mut random = move || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            usize::try_from(state >> 33).unwrap()
        };
        for input in &inputs {
            fuzz_target(input);
            for _ in 0..1_000 {
                let mut bytes = input.clone();
                for _ in 0..=random() % 4 {
                    let at = random() % bytes.len().max(1);
                    match random() % 3 {
                        0 if !bytes.is_empty() => bytes[at] = u8::try_from(random() % 256).unwrap(),
                        1 if !bytes.is_empty() => drop(bytes.remove(at)),
                        _ => bytes.insert(at.min(bytes.len()), u8::try_from(random() % 256).unwrap()),
                    }
                }
                if bytes != *input {
                    fuzz_target(&bytes);
                }
            }
        }
    }

    #[test]
    fn tokens() {
        replay("token", fuzz_token);
    }

    #[test]
    fn certificates() {
        replay("certificate", fuzz_certificate);
    }

    #[test]
    fn headers() {
        replay("headers", fuzz_headers);
    }
}
