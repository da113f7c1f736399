//! Issues the token with which a member cluster registers: a bootstrap token, or a ServiceAccount token if the hub
//! accepts or stores no bootstrap tokens.

use std::time::Duration;

use clock::Env;
use fleet_api::install::join_account;
use fleet_api::kubernetes::{CLUSTER_ROLE_BINDINGS, SECRETS, SERVICE_ACCOUNTS, TOKEN_REVIEWS};
use fleet_api::labels::CLUSTER_NAME;
use fleet_api::names::{self, JOIN_GROUP, SYSTEM_NAMESPACE, join_group};
use k8s_client::{DeleteOptions, ListOptions, Patch};
use machinery::meta;
use serde_json::{Value, json};

use super::JoinOptions;
use crate::Error;
use fleet_client::Hub;

/// The type of a bootstrap token's Secret.
pub(crate) const TOKEN_TYPE: &str = "bootstrap.kubernetes.io/token";
const NAMESPACE: Option<&str> = Some("kube-system");
/// kube-apiserver reads bootstrap tokens from a cache, so it accepts a new one only after a moment.
const REVIEW_PAUSES_MS: [u64; 7] = [0, 50, 100, 250, 500, 1_000, 2_000];

pub(super) struct Token {
    pub(super) text: String,
    /// The name of the Secret, if one was created for this token.
    created: Option<String>,
}

impl Token {
    /// Creates a token, or extends the bootstrap token that the cluster has.
    pub(super) async fn issue(hub: &Hub, env: &Env, options: &JoinOptions) -> Result<Self, Error> {
        let cause = match bootstrap_token(hub, env, options).await {
            Ok(token) if is_accepted(hub, &token.text).await => return Ok(token),
            Ok(token) => {
                token.revoke(hub).await?;
                "the hub does not accept bootstrap tokens"
            }
            // GKE Autopilot lets nobody write to kube-system.
            Err(Error::Client(fleet_client::Error::Hub { source, .. })) if source.is_forbidden() => {
                "the hub does not let you store a bootstrap token in kube-system"
            }
            Err(error) => return Err(error),
        };
        hub.warn(&format!(
            "{cause}, so the agent gets a token of the ServiceAccount {SYSTEM_NAMESPACE}/{}",
            names::join_account(&options.name)
        ));
        let text = account_token(hub, options).await;
        Ok(Self {
            text: text.map_err(Error::hub("cannot create a ServiceAccount token on the hub"))?,
            created: None,
        })
    }

    /// Deletes a newly created bootstrap token that was never handed out.
    pub(super) async fn revoke(&self, hub: &Hub) -> Result<(), Error> {
        let Some(name) = &self.created else { return Ok(()) };
        let deleted = hub
            .client
            .delete(&SECRETS, NAMESPACE, name, &DeleteOptions::background())
            .await;
        deleted.map_err(Error::hub(format!(
            "cannot delete the unused Secret kube-system/{name}"
        )))
    }
}

async fn bootstrap_token(hub: &Hub, env: &Env, options: &JoinOptions) -> Result<Token, Error> {
    let (name, lifetime) = (&options.name, options.token_lifetime);
    let expiration = env
        .now()
        .checked_add(lifetime)
        .map_err(|error| Error::Usage(format!("a token cannot last {lifetime}: {error}")))?
        .to_string();
    let selector = ListOptions::labels(format!("{CLUSTER_NAME}={name}"));
    let tokens = hub.client.list_all(&SECRETS, NAMESPACE, &selector).await;
    let tokens = tokens.map_err(Error::hub("cannot list the bootstrap tokens on the hub"))?;
    let existing = tokens
        .items
        .iter()
        .find_map(|secret| Some((meta::name(secret), usable_token(secret, name)?)));
    if let Some((secret, text)) = existing {
        let patch = json!({"stringData": {"expiration": expiration}});
        let patched = hub
            .client
            .patch(&SECRETS, NAMESPACE, secret, None, Patch::Merge, &patch)
            .await;
        patched.map_err(Error::hub("cannot extend the bootstrap token on the hub"))?;
        return Ok(Token { text, created: None });
    }
    let (id, secret) = (env.suffix(6), env.suffix(16));
    let object = json!({
        "apiVersion": "v1", "kind": "Secret", "type": TOKEN_TYPE,
        "metadata": {"name": format!("bootstrap-token-{id}"), "namespace": NAMESPACE, "labels": {CLUSTER_NAME: name}},
        "stringData": {
            "token-id": id, "token-secret": secret, "usage-bootstrap-authentication": "true",
            "auth-extra-groups": groups(name), "expiration": expiration,
            "description": format!("lets cluster {name} join"),
        },
    });
    let created = hub.client.create(&SECRETS, NAMESPACE, &object).await;
    created.map_err(Error::hub("cannot create a bootstrap token on the hub"))?;
    Ok(Token {
        text: format!("{id}.{secret}"),
        created: Some(meta::name(&object).to_owned()),
    })
}

/// Whether the hub authenticates a token. Also true if the user may not create TokenReviews.
pub(crate) async fn is_accepted(hub: &Hub, token: &str) -> bool {
    let review =
        json!({"apiVersion": TOKEN_REVIEWS.api_version(), "kind": "TokenReview", "spec": {"token": token}});
    for pause in REVIEW_PAUSES_MS {
        tokio::time::sleep(Duration::from_millis(pause)).await;
        match hub.client.create(&TOKEN_REVIEWS, None, &review).await {
            Ok(response) if response["status"]["authenticated"] == true => return true,
            Ok(_) => {}
            Err(error) => {
                hub.warn(&format!(
                    "cannot check that the hub accepts bootstrap tokens: {error}"
                ));
                return true;
            }
        }
    }
    false
}

async fn account_token(hub: &Hub, options: &JoinOptions) -> Result<String, k8s_client::Error> {
    let [account, binding] = join_account(&options.name);
    let namespace = Some(SYSTEM_NAMESPACE);
    for (resource, namespace, object) in [
        (&SERVICE_ACCOUNTS, namespace, &account),
        (&CLUSTER_ROLE_BINDINGS, None, &binding),
    ] {
        hub.client.create_or_get(resource, namespace, object).await?;
    }
    let request = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
        "spec": {"audiences": [], "expirationSeconds": options.token_lifetime.as_secs()},
    });
    let response = hub
        .client
        .create_subresource(
            &SERVICE_ACCOUNTS,
            namespace,
            meta::name(&account),
            "token",
            &request,
        )
        .await?;
    Ok(machinery::json::text(&response["status"]["token"]).to_owned())
}

/// Returns the groups of a cluster's token. They allow it to create a registration request, and to read the one for
/// that cluster's name.
fn groups(cluster_name: &str) -> String {
    format!("{JOIN_GROUP},{}", join_group(cluster_name))
}

/// Returns the token in a Secret if the named cluster can join with it.
fn usable_token(secret: &Value, cluster_name: &str) -> Option<String> {
    let text = |key: &str| fleet_api::secret::text(secret, key);
    let can_join = secret["type"] == TOKEN_TYPE
        && !meta::is_deleting(secret)
        && text("usage-bootstrap-authentication").as_deref() == Some("true")
        && text("auth-extra-groups") == Some(groups(cluster_name));
    can_join
        .then(|| Some(format!("{}.{}", text("token-id")?, text("token-secret")?)))
        .flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reuses_a_token_that_the_cluster_can_join_with() {
        let data = |pairs: &[(&str, &str)]| -> Value {
            let encoded = pairs
                .iter()
                .map(|(key, value)| ((*key).to_owned(), json!(fleet_api::secret::encode(value))));
            Value::Object(encoded.collect())
        };
        let (own, others) = (groups("edge-7"), groups("edge-8"));
        let with = |groups| {
            [
                ("token-id", "abcdef"),
                ("token-secret", "0123456789abcdef"),
                ("usage-bootstrap-authentication", "true"),
                ("auth-extra-groups", groups),
            ]
        };
        let secret = |data: Value| json!({"type": TOKEN_TYPE, "data": data});
        for (groups, expected) in [
            (own.as_str(), Some("abcdef.0123456789abcdef")),
            (names::BOOTSTRAP_GROUP, None),
            (others.as_str(), None),
            (JOIN_GROUP, None),
        ] {
            let found = usable_token(&secret(data(&with(groups))), "edge-7");
            assert_eq!(found.as_deref(), expected, "{groups}");
        }
        let complete = with(&own);
        for missing in 0..complete.len() {
            let mut partial = complete.to_vec();
            partial.remove(missing);
            let found = usable_token(&secret(data(&partial)), "edge-7");
            assert_eq!(found, None, "without {}", complete[missing].0);
        }
        let mut other = secret(data(&complete));
        other["type"] = json!("Opaque");
        assert_eq!(usable_token(&other, "edge-7"), None);
    }
}
