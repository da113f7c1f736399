//! The controllers' key pair, and the fingerprint key that shows whether a sealed entry is still current.
//!
//! Both are in a Secret on the hub that the first controller process creates. Deleting it causes everything to be
//! sealed again.

use std::sync::Arc;
use std::time::Duration;

use clock::Env;
use distribution::render::pack::Seal;
use fleet_api::entry::Sealed;
use fleet_api::feed::Feed;
use fleet_api::{kubernetes, labels, names, secret};
use k8s_client::Client;
use runtime::Chain;
use sealing::{Fingerprints, KeyPair, KeyRing, PublicKey};
use serde_json::{Value, json};

const FINGERPRINT: &str = "fingerprintKey";
/// The maximum delay between attempts to get the Secret.
const MAX_BACKOFF: Duration = Duration::from_secs(4);

/// Encrypts for clusters, and decrypts what the controllers themselves apply.
#[derive(Debug)]
pub(crate) struct Sealer {
    fingerprints: Fingerprints,
    hub_key: PublicKey,
    /// The keys that open entries sealed to the hub.
    pub(crate) ring: Arc<KeyRing>,
}

impl Sealer {
    /// Loads the keys from the Secret, creating it if needed. Retries until it succeeds, because nothing is delivered
    /// without them.
    pub(crate) async fn load(client: &Client, env: &Env) -> Self {
        k8s_client::poll_until_some("the controllers' key", MAX_BACKOFF, env, || async {
            let sealer = Self::try_load(client, env).await.inspect_err(|error| {
                tracing::warn!(
                    namespace = names::SYSTEM_NAMESPACE,
                    name = names::CONTROLLERS_KEY_SECRET,
                    error = error,
                    "cannot get the encryption key; nothing is delivered without it"
                );
            });
            Ok(sealer.ok())
        })
        .await
    }

    /// Returns a keyed digest, which changes with either key.
    pub(crate) fn digest(&self, bytes: &[u8]) -> String {
        self.fingerprints
            .digest(&[self.hub_key().as_bytes(), bytes].concat())
    }

    async fn try_load(client: &Client, env: &Env) -> Result<Self, String> {
        let (secrets, namespace) = (&kubernetes::SECRETS, Some(names::SYSTEM_NAMESPACE));
        let describe = |error: k8s_client::Error| Chain(&error).to_string();
        let existing = client.get_opt(secrets, namespace, names::CONTROLLERS_KEY_SECRET);
        let object = match existing.await.map_err(describe)? {
            Some(existing) => existing,
            None => {
                let new = new_secret(env).map_err(|error| error.to_string())?;
                let created = client.create_or_get(secrets, namespace, &new).await;
                created.map_err(describe)?
            }
        };
        Self::from_secret(&object)
    }

    fn from_secret(object: &Value) -> Result<Self, String> {
        let invalid = |error: sealing::Error| {
            format!("the Secret's content is invalid; delete the Secret to have it regenerated: {error}")
        };
        let fingerprint = secret::bytes(object, FINGERPRINT).unwrap_or_default();
        let pair = KeyPair::from_secret(object).map_err(invalid)?;
        Ok(Self {
            fingerprints: Fingerprints::new(&fingerprint).map_err(invalid)?,
            hub_key: pair.public().clone(),
            ring: Arc::new(KeyRing::new(pair)),
        })
    }
}

fn new_secret(env: &Env) -> Result<Value, sealing::Error> {
    let (mut private, mut fingerprint) = ([0; 32], [0_u8; 32]);
    env.random.fill(&mut private);
    env.random.fill(&mut fingerprint);
    let mut data = KeyPair::from_random(private)?.to_secret_data();
    data.insert(FINGERPRINT.to_owned(), json!(secret::encode(fingerprint)));
    Ok(json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": {
            "name": names::CONTROLLERS_KEY_SECRET, "namespace": names::SYSTEM_NAMESPACE,
            "labels": {labels::CREATED_BY: labels::CREATED_BY_CONTROLLERS},
        },
        "data": data,
    }))
}

impl Seal for Sealer {
    fn hub_key(&self) -> String {
        self.hub_key.to_string()
    }

    fn seal(&self, key: &str, object: &Feed, json: &[u8]) -> Result<Sealed, String> {
        let key: PublicKey = key
            .parse()
            .map_err(|error| format!("status.encryptionKey of its ManagedCluster: {error}"))?;
        key.seal(object, json, &self.fingerprints)
            .map_err(|error| error.to_string())
    }

    fn matches(&self, sealed: &Sealed, key: &str, json: &[u8]) -> bool {
        let has_same_key = key.parse::<PublicKey>().is_ok_and(|key| key.id() == sealed.key);
        has_same_key && self.fingerprints.verify(sealed, json)
    }
}
