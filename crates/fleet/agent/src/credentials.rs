//! Publishes the credential with which the hub accesses the member, as a Secret in the cluster namespace.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use clock::{Backoff, Env};
use fleet_api::{annotations, finalizers, kubernetes, labels, names, secret};
use jiff::Timestamp;
use k8s_client::Client;
use machinery::meta;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::config::Config;
use crate::error::chain;
use crate::metered::{self, Metered};

/// The requested token lifetime.
const TOKEN_SECONDS: i64 = 24 * 3_600;
/// The interval between checks of the credential in the member.
const POLL_PERIOD: Duration = Duration::from_mins(1);
/// The interval between checks of the published Secret.
const RESYNC_PERIOD: Duration = Duration::from_mins(10);

/// Publishes the credential for one session.
pub(crate) struct Publisher {
    pub(crate) config: Arc<Config>,
    pub(crate) metered: Metered,
    pub(crate) env: Env,
    pub(crate) member: Client,
    pub(crate) hub: Client,
    pub(crate) namespace: String,
    pub(crate) cluster_id: String,
}

/// A credential for the member's API server.
#[derive(Clone, PartialEq, Eq)]
struct Token {
    token: String,
    ca: Vec<u8>,
    account_uid: String,
    /// The period in which the token needs no renewal, or `None` if it lasts as long as its Secret. It has a start
    /// because the clock can be set back to before the token was issued.
    fresh: Option<Range<Timestamp>>,
}

impl Token {
    /// Returns whether the token can be reused.
    fn is_fresh(&self, account_uid: &str, now: Timestamp) -> bool {
        self.account_uid == account_uid && self.fresh.as_ref().is_some_and(|fresh| fresh.contains(&now))
    }
}

impl Publisher {
    /// Runs until the future is dropped.
    pub(crate) async fn run(self) {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));
        let mut cached: Option<Token> = None;
        let mut published: Option<(Instant, Token)> = None;
        loop {
            let result = async {
                let token = self.current(cached.as_ref()).await?;
                let period = if *self.metered.borrow() {
                    metered::POLL_INTERVAL
                } else {
                    RESYNC_PERIOD
                };
                let is_published = published
                    .as_ref()
                    .is_some_and(|(at, last)| *last == token && at.elapsed() < period);
                if !is_published {
                    self.publish(&token).await?;
                    published = Some((Instant::now(), token.clone()));
                }
                Ok::<_, k8s_client::Error>(token)
            };
            let delay = match result.await {
                Ok(token) => {
                    cached = Some(token);
                    backoff.reset();
                    POLL_PERIOD
                }
                Err(error) => {
                    tracing::warn!(error = %chain(&error), "cannot publish the member cluster's credential to the hub");
                    backoff.next_delay(self.env.random_u64())
                }
            };
            tokio::time::sleep(delay).await;
        }
    }

    /// Returns a token of the deployer's ServiceAccount: the one in its Secret if that exists, or else a short-lived
    /// one that is cached until renewal.
    async fn current(&self, cached: Option<&Token>) -> Result<Token, k8s_client::Error> {
        let account_uid = meta::uid(&self.account().await?).to_owned();
        if let Some(long_lived) = self.long_lived(&account_uid).await? {
            return Ok(long_lived);
        }
        match cached.filter(|cached| cached.is_fresh(&account_uid, self.env.now())) {
            Some(cached) => Ok(cached.clone()),
            None => self.request(account_uid).await,
        }
    }

    async fn long_lived(&self, account_uid: &str) -> Result<Option<Token>, k8s_client::Error> {
        let namespace = Some(self.config.namespace.as_str());
        let found = self
            .member
            .get_opt(&kubernetes::SECRETS, namespace, names::APP_DEPLOYER)
            .await?;
        Ok(found.and_then(|found| {
            let account = meta::annotation(&found, annotations::SERVICE_ACCOUNT_NAME);
            let token = secret::text(&found, "token").filter(|_| account == Some(names::APP_DEPLOYER))?;
            Some(Token {
                token,
                ca: secret::bytes(&found, "ca.crt").unwrap_or_default(),
                account_uid: account_uid.to_owned(),
                fresh: None,
            })
        }))
    }

    async fn request(&self, account_uid: String) -> Result<Token, k8s_client::Error> {
        let request = json!({
            "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
            "spec": {"audiences": [], "expirationSeconds": TOKEN_SECONDS},
        });
        let issued = self.env.now();
        let response = self
            .member
            .create_subresource(
                &kubernetes::SERVICE_ACCOUNTS,
                Some(&self.config.namespace),
                names::APP_DEPLOYER,
                "token",
                &request,
            )
            .await?;
        let status = &response["status"];
        Ok(Token {
            token: status["token"].as_str().unwrap_or_default().to_owned(),
            ca: self.ca().await?,
            account_uid,
            fresh: Some(issued..renewal_time(issued, status["expirationTimestamp"].as_str())),
        })
    }

    async fn account(&self) -> Result<Value, k8s_client::Error> {
        let namespace = Some(self.config.namespace.as_str());
        let found = self
            .member
            .get_opt(&kubernetes::SERVICE_ACCOUNTS, namespace, names::APP_DEPLOYER)
            .await?;
        if let Some(account) = found {
            return Ok(account);
        }
        let account = json!({
            "apiVersion": "v1", "kind": "ServiceAccount",
            "metadata": {
                "name": names::APP_DEPLOYER,
                "namespace": self.config.namespace,
                "labels": {labels::CREATED_BY: labels::CREATED_BY_AGENT},
            },
        });
        self.member
            .create(&kubernetes::SERVICE_ACCOUNTS, namespace, &account)
            .await
    }

    async fn ca(&self) -> Result<Vec<u8>, k8s_client::Error> {
        if !self.config.member_ca.is_empty() {
            return Ok(self.config.member_ca.clone());
        }
        let map = self
            .member
            .get_opt(
                &kubernetes::CONFIG_MAPS,
                Some(&self.config.namespace),
                "kube-root-ca.crt",
            )
            .await?;
        let pem = map.as_ref().and_then(|map| map["data"]["ca.crt"].as_str());
        // A new namespace gets this ConfigMap a moment later. The credential is unusable without the CA.
        let missing = || k8s_client::Error::InvalidResponse {
            request: format!("GET ConfigMap {}/kube-root-ca.crt", self.config.namespace),
            problem: "the member cluster's CA is not published in it yet".to_owned(),
        };
        Ok(pem
            .filter(|pem| !pem.is_empty())
            .ok_or_else(missing)?
            .as_bytes()
            .to_vec())
    }

    async fn publish(&self, token: &Token) -> Result<(), k8s_client::Error> {
        let namespace = Some(self.namespace.as_str());
        let name = names::CHILD_DEPLOYER_SECRET;
        let desired = published_secret(&self.config, &self.cluster_id, &self.namespace, token);
        let Some(current) = self.hub.get_opt(&kubernetes::SECRETS, namespace, name).await? else {
            self.hub.create(&kubernetes::SECRETS, namespace, &desired).await?;
            return Ok(());
        };
        match update(&current, desired) {
            Some(changed) => self
                .hub
                .replace(&kubernetes::SECRETS, namespace, name, &changed)
                .await
                .map(drop),
            None => Ok(()),
        }
    }
}

fn published_secret(config: &Config, cluster_id: &str, namespace: &str, token: &Token) -> Value {
    let Token {
        token,
        ca,
        account_uid,
        fresh: _,
    } = token;
    json!({
        "apiVersion": "v1", "kind": "Secret", "type": "Opaque",
        "metadata": {
            "name": names::CHILD_DEPLOYER_SECRET,
            "namespace": namespace,
            "finalizers": [finalizers::APP],
            "labels": {
                labels::CREATED_BY: labels::CREATED_BY_AGENT,
                labels::BOOTSTRAPPING: labels::CREDENTIALS_AUTO,
                labels::CLUSTER_ID: cluster_id,
            },
            "annotations": {annotations::AUTO_UPDATE: "true"},
        },
        "data": {
            "ca.crt": secret::encode(ca),
            "token": secret::encode(token),
            "service-account.name": secret::encode(names::APP_DEPLOYER),
            "service-account.uid": secret::encode(account_uid),
            names::ADVERTISE_URL_KEY: secret::encode(&config.member_url),
        },
    })
}

/// Returns the updated Secret, or `None` if it is up to date, terminating or has opted out of auto-update.
fn update(current: &Value, desired: Value) -> Option<Value> {
    let frozen = meta::annotation(current, annotations::AUTO_UPDATE) != Some("true");
    if frozen || meta::is_deleting(current) || current["data"] == desired["data"] {
        return None;
    }
    let mut changed = current.clone();
    changed["data"] = desired["data"].clone();
    Some(changed)
}

/// Returns the time at which four fifths of a token's lifetime have passed.
fn renewal_time(issued: Timestamp, expires: Option<&str>) -> Timestamp {
    let expires = expires.and_then(|text| text.parse::<Timestamp>().ok());
    let seconds = expires.map_or(TOKEN_SECONDS, |expires| {
        (expires.as_second() - issued.as_second()).max(0)
    });
    issued
        .checked_add(jiff::SignedDuration::from_secs(seconds / 5 * 4))
        .unwrap_or(issued)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(text: &str) -> Token {
        Token {
            token: text.to_owned(),
            ca: b"pem".to_vec(),
            account_uid: "u".to_owned(),
            fresh: None,
        }
    }

    #[test]
    fn the_secret_has_all_keys_and_is_left_alone_when_frozen() {
        let mut config = Config::new("https://p", "abcdef.0123456789abcdef", "host_1");
        config.member_url = "https://10.0.0.1:6443".to_owned();
        let first = published_secret(&config, "id-1", "clusternet-x", &token("a"));
        let keys: Vec<&String> = first["data"].as_object().unwrap().keys().collect();
        assert_eq!(
            keys,
            [
                "apiserver-advertise-url",
                "ca.crt",
                "service-account.name",
                "service-account.uid",
                "token"
            ]
        );
        assert!(meta::has_finalizer(&first, finalizers::APP));
        let second = published_secret(&config, "id-1", "clusternet-x", &token("b"));
        assert_eq!(update(&first, first.clone()), None);
        assert_eq!(update(&first, second.clone()).unwrap()["data"], second["data"]);
        let mut frozen = first;
        meta::set_annotation(&mut frozen, annotations::AUTO_UPDATE, "false");
        assert_eq!(update(&frozen, second), None);
    }

    #[test]
    fn reuses_a_token_until_renewal_or_an_account_change() {
        let at = |text: &str| -> Timestamp { text.parse().unwrap() };
        for (renew_at, account, now, expected) in [
            (Some("2026-01-01T12:00:00Z"), "u", "2026-01-01T11:59:59Z", true),
            (Some("2026-01-01T12:00:00Z"), "u", "2026-01-01T12:00:00Z", false),
            (Some("2026-01-01T12:00:00Z"), "u", "2025-12-31T23:00:00Z", false),
            (
                Some("2026-01-01T12:00:00Z"),
                "other",
                "2026-01-01T00:00:00Z",
                false,
            ),
            (None, "u", "2026-01-01T00:00:00Z", false),
        ] {
            let token = Token {
                fresh: renew_at.map(|end| at("2026-01-01T00:00:00Z")..at(end)),
                ..token("a")
            };
            assert_eq!(
                token.is_fresh(account, at(now)),
                expected,
                "{renew_at:?} {account} {now}"
            );
        }
    }

    #[test]
    fn tokens_are_renewed_before_they_expire() {
        let issued: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        assert_eq!(
            renewal_time(issued, Some("2026-01-01T01:00:00Z")).to_string(),
            "2026-01-01T00:48:00Z"
        );
        assert_eq!(renewal_time(issued, None).to_string(), "2026-01-01T19:12:00Z");
    }
}
