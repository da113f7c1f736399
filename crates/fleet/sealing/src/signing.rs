//! The Ed25519 keys with which a hub and its agents sign the messages of a [recovery](fleet_api::recovery).

use std::fmt;

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use clock::Env;
use fleet_api::names::SYSTEM_NAMESPACE;
use fleet_api::recovery::{IDENTITY_SECRET, Message, Proof, Record, Signed};
use fleet_api::secret;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

/// The key in a Secret's data that holds a [`SigningKey`].
pub const SEED_FIELD: &str = "signingKey";

pub struct SigningKey([u8; 32]);

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey({})", self.public())
    }
}

impl SigningKey {
    pub fn generate(env: &Env) -> Self {
        let mut seed = [0; 32];
        env.random.fill(&mut seed);
        Self(seed)
    }

    pub fn from_secret(object: &Value) -> Option<Self> {
        secret::bytes(object, SEED_FIELD)?.try_into().ok().map(Self)
    }

    /// Returns the value of [`SEED_FIELD`].
    pub fn encode(&self) -> String {
        secret::encode(self.0)
    }

    /// Returns the Secret that makes it a hub's identity.
    pub fn to_identity(&self) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Secret", "data": {SEED_FIELD: self.encode()},
            "metadata": {"namespace": SYSTEM_NAMESPACE, "name": IDENTITY_SECRET},
        })
    }

    fn pair(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&self.0).expect("any 32 bytes are a seed")
    }

    /// Returns the public key in base64.
    pub fn public(&self) -> String {
        secret::encode(self.pair().public_key())
    }

    pub fn sign<M: Message>(&self, message: &M) -> Signed {
        let text = json!(message).to_string();
        Signed {
            signature: secret::encode(self.pair().sign(&signed_bytes::<M>(&text))),
            text,
        }
    }

    /// Returns the ID and the secret of the bootstrap token that is derived from a hub's identity.
    pub fn recovery_token(&self) -> (String, String) {
        const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
        let digest = Sha256::new()
            .chain_update("tombolo recovery token v1")
            .chain_update(self.0)
            .finalize();
        let text = String::from_iter(digest.iter().map(|it| char::from(ALPHABET[usize::from(it % 32)])));
        (text[..6].to_owned(), text[6..22].to_owned())
    }

    /// Returns the record in a [`Proof`], if this key has signed it, and its agent has signed the proof for this recovery.
    pub fn admit(&self, proof: &Signed, recovery: &str) -> Option<Record> {
        let unverified: Proof = serde_json::from_str(&proof.text).ok()?;
        let record: Record = verify(&unverified.record, &self.public())?;
        (verify::<Proof>(proof, &record.agent_key)?.recovery == recovery).then_some(record)
    }
}

fn signed_bytes<M: Message>(text: &str) -> Vec<u8> {
    format!("{}\n{text}", M::PURPOSE).into_bytes()
}

/// Returns a message if the holder of a public key has signed it.
pub fn verify<M: Message>(signed: &Signed, public: &str) -> Option<M> {
    let [public, signature] = [public, &signed.signature].map(|it| secret::decode(&json!(it)));
    let verified =
        UnparsedPublicKey::new(&ED25519, public?).verify(&signed_bytes::<M>(&signed.text), &signature?);
    verified
        .ok()
        .and_then(|()| serde_json::from_str(&signed.text).ok())
}

#[cfg(test)]
mod tests {
    use fleet_api::recovery::Cluster;

    use super::*;

    #[test]
    fn a_record_is_admitted_only_from_its_agent_by_its_hub_in_one_recovery() {
        let [hub, agent, other] = [1, 2, 3].map(|it| SigningKey([it; 32]));
        let record = Record {
            cluster: Cluster::of(
                &json!({"metadata": {"labels": {"env": "test"}}, "spec": {"clusterId": "id"}}),
            ),
            agent_key: agent.public(),
            issued_at: Env::system().now(),
        };
        let present = |key: &SigningKey, record: Signed| {
            key.sign(&Proof {
                record,
                recovery: "this".to_owned(),
            })
        };
        let genuine = present(&agent, hub.sign(&record));
        assert_eq!(hub.admit(&genuine, "this").as_ref(), Some(&record));
        assert_eq!(hub.admit(&genuine, "next"), None);
        let mut edited = hub.sign(&record);
        edited.text = edited.text.replace("test", "prod");
        for forged in [
            present(&other, hub.sign(&record)),
            present(&agent, other.sign(&record)),
            present(&agent, edited),
            hub.sign(&record),
        ] {
            assert_eq!(hub.admit(&forged, "this"), None);
        }
    }

    /// Agents keep the token and the public key for years.
    #[test]
    fn an_identity_file_keeps_its_key_and_token() {
        let stored = json!({"data": {"signingKey": "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE="}});
        let key = SigningKey::from_secret(&stored).unwrap();
        assert_eq!(key.public(), "iojj3XQJ8ZX9UtstPLpdcspnCb8dlBIb83SIAbQPb1w=");
        assert_eq!(
            key.recovery_token(),
            ("rg4e5q".to_owned(), "yucngm2mgv7b66op".to_owned())
        );
    }
}
