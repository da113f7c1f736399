//! The key that Secrets delivered to this cluster are encrypted to. It is stored in a Secret in the agent's namespace
//! and created on demand. Deleting that Secret rotates the key, and the next report publishes the new one.

use std::sync::Arc;

use clock::Env;
use fleet_api::{kubernetes, labels, names};
use k8s_client::Client;
use runtime::Chain;
use sealing::{KeyPair, KeyRing};
use serde_json::{Value, json};

/// Returns a key ring that holds the stored key.
pub(crate) async fn ring(member: &Client, namespace: &str, env: &Env) -> Arc<KeyRing> {
    let ring = Arc::new(KeyRing::default());
    refresh(member, namespace, &ring, env).await;
    ring
}

/// Loads the stored key into `ring`, creating it if needed. A failure changes nothing, and the next report retries.
pub(crate) async fn refresh(member: &Client, namespace: &str, ring: &KeyRing, env: &Env) {
    match load_or_create(member, namespace, env).await {
        Ok(pair) => ring.rotate(pair),
        Err(error) => tracing::warn!(
            namespace,
            name = names::AGENT_KEY_SECRET,
            error = error,
            "cannot get the cluster's encryption key; Secrets arrive encrypted to the previous key, or unencrypted"
        ),
    }
}

async fn load_or_create(member: &Client, namespace: &str, env: &Env) -> Result<KeyPair, String> {
    let (secrets, name) = (&kubernetes::SECRETS, names::AGENT_KEY_SECRET);
    let describe = |error: k8s_client::Error| Chain(&error).to_string();
    let existing = member.get_opt(secrets, Some(namespace), name).await;
    let object = match existing.map_err(describe)? {
        Some(existing) => existing,
        None => {
            let new = new_secret(namespace, env).map_err(|error| error.to_string())?;
            let created = member.create_or_get(secrets, Some(namespace), &new).await;
            created.map_err(describe)?
        }
    };
    pair(&object)
}

fn pair(object: &Value) -> Result<KeyPair, String> {
    KeyPair::from_secret(object).map_err(|error| {
        format!("the Secret's content is invalid; delete the Secret to have it regenerated: {error}")
    })
}

fn new_secret(namespace: &str, env: &Env) -> Result<Value, sealing::Error> {
    let mut private = [0; 32];
    env.random.fill(&mut private);
    let pair = KeyPair::from_random(private)?;
    Ok(json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": {
            "name": names::AGENT_KEY_SECRET, "namespace": namespace,
            "labels": {labels::CREATED_BY: labels::CREATED_BY_AGENT},
        },
        "data": pair.to_secret_data(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_a_stored_key_and_rejects_an_invalid_one() {
        let mut stored = new_secret("ns", &Env::system()).unwrap();
        assert!(pair(&stored).is_ok());
        stored["data"]["privateKey"] = json!("AAAA");
        assert!(pair(&stored).unwrap_err().contains("delete the Secret"));
    }
}
