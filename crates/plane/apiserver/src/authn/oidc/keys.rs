//! A provider's public keys: found by discovery, refetched for an unknown key, and kept through an outage.

use std::fmt;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use clock::{MutexExt as _, RwLockExt as _};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use jsonwebtoken::{DecodingKey, Header};
use serde_json::Value;
use storage_api::ObjectSource;
use tokio::time::Instant;

use super::OidcConfig;
use crate::outbound::{self, Address, HttpsClient};
use crate::tokens::signed_claims;

/// The minimum interval between fetches, even for tokens with unknown keys. It exceeds the fetch timeout.
pub(super) const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(10);
/// Keys are refetched after this long, so that revoked keys stop being accepted.
pub(super) const MAX_KEY_AGE: Duration = Duration::from_mins(5);
/// The timeout and size limit for each of the provider's two documents.
const TIMEOUT: Duration = Duration::from_secs(4);
const DOCUMENT_LIMIT: usize = 1 << 20;
/// The maximum number of keys. A token without a key ID is tried against all of them.
const KEYS_LIMIT: usize = 100;

/// The OIDC provider that publishes the keys.
pub(super) struct Provider {
    issuer: String,
    source: Arc<dyn ObjectSource>,
    tls: rustls::ClientConfig,
}

impl Provider {
    pub(super) fn new(config: &OidcConfig, source: Arc<dyn ObjectSource>) -> Result<Self, outbound::Error> {
        Address::from_url(&config.issuer)?;
        let tls = outbound::tls_config(config.ca_pem.as_deref(), None)?;
        Ok(Self {
            issuer: config.issuer.clone(),
            source,
            tls,
        })
    }

    /// Fetches the JWK set. Logs the error and returns `None` on failure.
    pub(super) async fn fetch_jwks(self: Arc<Self>) -> Option<Value> {
        let base = self.issuer.trim_end_matches('/');
        let discovery = self
            .get(&format!("{base}/.well-known/openid-configuration"))
            .await?;
        if discovery["issuer"] != self.issuer {
            tracing::warn!(issuer = self.issuer, found = %discovery["issuer"], "OIDC issuer mismatch");
            return None;
        }
        self.get(discovery["jwks_uri"].as_str().unwrap_or_default()).await
    }

    async fn get(&self, url: &str) -> Option<Value> {
        let document = async {
            let (address, path) = Address::from_url(url)?;
            let client = HttpsClient::new(self.source.clone(), address, self.tls.clone())?;
            client.call_json(&path, None, TIMEOUT, DOCUMENT_LIMIT).await
        };
        let log_error = |error: &outbound::Error| {
            tracing::warn!(
                url,
                error = error.with_causes(),
                "cannot fetch a document from the OIDC provider"
            )
        };
        document.await.inspect_err(log_error).ok()
    }
}

struct Key {
    id: Option<String>,
    public: DecodingKey,
}

impl Key {
    /// Returns `None` unless the JWK is a public signing key (RFC 7517).
    fn from_jwk(jwk: &Value) -> Option<Self> {
        let text = |field: &str| jwk[field].as_str();
        let public = match (text("use").unwrap_or("sig"), text("kty")?) {
            ("sig", "RSA") => DecodingKey::from_rsa_components(text("n")?, text("e")?).ok()?,
            ("sig", "EC") => DecodingKey::from_ec_components(text("x")?, text("y")?).ok()?,
            _ => return None,
        };
        Some(Self {
            id: text("kid").map(str::to_owned),
            public,
        })
    }
}

/// A shared future that resolves when a fetch completes.
type Fetch = Shared<BoxFuture<'static, ()>>;

/// The most recently fetched keys.
pub(super) struct KeySet {
    fetch: Box<dyn Fn() -> BoxFuture<'static, Option<Value>> + Send + Sync>,
    keys: Arc<RwLock<Vec<Key>>>,
    latest_fetch: Mutex<Option<(Instant, Fetch)>>,
}

impl fmt::Debug for KeySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeySet").finish_non_exhaustive()
    }
}

impl KeySet {
    pub(super) fn new(fetch: impl Fn() -> BoxFuture<'static, Option<Value>> + Send + Sync + 'static) -> Self {
        Self {
            fetch: Box::new(fetch),
            keys: Arc::default(),
            latest_fetch: Mutex::default(),
        }
    }

    /// The claims of a token that the provider signed. Waits for a fetch only if no cached key verifies it.
    pub(super) async fn verify(&self, token: &str, header: &Header) -> Option<Value> {
        if let Some(claims) = self.verify_with_cached_keys(token, header) {
            drop(self.fetch_if_older_than(MAX_KEY_AGE));
            return Some(claims);
        }
        self.fetch_if_older_than(MIN_FETCH_INTERVAL).await;
        self.verify_with_cached_keys(token, header)
    }

    fn verify_with_cached_keys(&self, token: &str, header: &Header) -> Option<Value> {
        let keys = self.keys.read_locked();
        let mut candidates = keys
            .iter()
            .filter(|key| header.kid.is_none() || key.id == header.kid);
        candidates.find_map(|key| signed_claims(token, &key.public, header.alg))
    }

    /// Starts a fetch of the keys, unless the latest fetch started less than `age` ago. Returns the latest fetch in
    /// either case. The fetch runs as its own task, so a client disconnect does not cancel it.
    fn fetch_if_older_than(&self, age: Duration) -> Fetch {
        let mut latest_fetch = self.latest_fetch.locked();
        latest_fetch.take_if(|(started, _)| started.elapsed() >= age);
        let (_, fetch) = latest_fetch.get_or_insert_with(|| {
            let (jwks, keys) = ((self.fetch)(), self.keys.clone());
            let task = tokio::spawn(async move {
                if let Some(published) = jwks.await.as_ref().and_then(|jwks| jwks["keys"].as_array()) {
                    let fetched_keys = published
                        .iter()
                        .filter_map(Key::from_jwk)
                        .take(KEYS_LIMIT)
                        .collect();
                    *keys.write_locked() = fetched_keys;
                }
            });
            (Instant::now(), task.map(drop).boxed().shared())
        });
        fetch.clone()
    }
}
