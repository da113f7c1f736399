//! Exchanges the long-lived token from registration for an expiring one and renews that in time, so that an old copy in
//! a backup or on a disk is useless.

use std::time::Duration;

use fleet_api::clusters::ClusterRegistrationRequest;
use fleet_api::{annotations, clusters, kubernetes, secret};
use jiff::{SignedDuration, Timestamp};
use k8s_client::{Cache, Client, Patch};
use machinery::json::text;
use machinery::meta;
use serde_json::{Value, json};

use crate::error::chain;
use crate::hub::{Credential, HubConnector};
use crate::registration::Membership;

/// The tolerance for token lifetimes, which API servers round.
const TOLERANCE: SignedDuration = SignedDuration::from_mins(1);
/// The shortest lifetime that is accepted from a hub that caps tokens. kube-apiserver allows no lower cap.
const MIN_CAPPED_LIFETIME: Duration = Duration::from_hours(1);
/// The delay before retrying to report the expiry.
const RETRY: Duration = Duration::from_mins(1);

/// The claims of a ServiceAccount token. They are not verified, because the token is the agent's own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Claims {
    namespace: String,
    account: String,
    issued_at: Timestamp,
    /// `None` if the token lasts as long as its Secret.
    pub(crate) expires_at: Option<Timestamp>,
}

impl Claims {
    /// Returns `None` unless the token is a ServiceAccount token.
    pub(crate) fn parse(token: &str) -> Option<Self> {
        let payload = token.split('.').nth(1)?;
        let mut base64: String = payload
            .chars()
            .map(|c| match c {
                '-' => '+',
                '_' => '/',
                other => other,
            })
            .collect();
        while !base64.len().is_multiple_of(4) {
            base64.push('=');
        }
        let claims: Value = serde_json::from_slice(&secret::decode(&json!(base64))?).ok()?;
        let (namespace, account) = claims["sub"]
            .as_str()?
            .strip_prefix("system:serviceaccount:")?
            .split_once(':')?;
        let time = |claim: &str| Timestamp::from_second(claims[claim].as_i64()?).ok();
        Some(Self {
            namespace: namespace.to_owned(),
            account: account.to_owned(),
            issued_at: time("iat").unwrap_or_default(),
            expires_at: time("exp"),
        })
    }

    /// Returns whether the token should be replaced: half its lifetime has passed, or it lasts longer than `lifetime`.
    pub(crate) fn is_due(&self, lifetime: Duration, now: Timestamp) -> bool {
        let Some(expires_at) = self.expires_at else {
            return true;
        };
        let duration = expires_at.duration_since(self.issued_at);
        let desired = SignedDuration::try_from(lifetime).unwrap_or(SignedDuration::MAX);
        let limit = desired.checked_add(TOLERANCE).unwrap_or(desired);
        duration > limit || now.duration_since(self.issued_at) >= duration / 2
    }

    /// Returns whether the token's total lifetime is at least `lifetime`.
    fn lasts(&self, lifetime: Duration) -> bool {
        let desired = SignedDuration::try_from(lifetime).unwrap_or(SignedDuration::MAX);
        self.expires_at
            .is_some_and(|expires_at| expires_at.duration_since(self.issued_at) >= desired - TOLERANCE)
    }
}

/// Returns the membership with a new token, or `None` if the token is not due or the hub issues none.
pub(crate) async fn exchange(
    hub: &Client,
    membership: &Membership,
    lifetime: Option<Duration>,
    now: Timestamp,
) -> Option<Membership> {
    let lifetime = lifetime?;
    let current = Claims::parse(&membership.credential.token)?;
    if !current.is_due(lifetime, now) {
        return None;
    }
    match request(hub, &current, lifetime).await {
        Ok(token)
            if Claims::parse(&token)
                .is_some_and(|claims| claims.lasts(lifetime.min(MIN_CAPPED_LIFETIME))) =>
        {
            Some(Membership {
                credential: Credential {
                    token,
                    ca: membership.credential.ca.clone(),
                },
                ..membership.clone()
            })
        }
        Ok(_) => {
            tracing::warn!(
                asked_s = lifetime.as_secs(),
                "the hub does not issue tokens with this lifetime, keeping the current token; lower \
                 --cluster-token-lifetime"
            );
            None
        }
        Err(error) => {
            tracing::info!(error = %chain(&error), "the hub did not issue an expiring token, keeping the current token");
            None
        }
    }
}

async fn request(hub: &Client, current: &Claims, lifetime: Duration) -> Result<String, k8s_client::Error> {
    let request = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
        "spec": {"audiences": [], "expirationSeconds": lifetime.as_secs()},
    });
    let response = hub
        .create_subresource(
            &kubernetes::SERVICE_ACCOUNTS,
            Some(&current.namespace),
            &current.account,
            "token",
            &request,
        )
        .await?;
    Ok(text(&response["status"]["token"]).to_owned())
}

/// Returns the membership with the hub's current CA, if that has changed and verifies the hub.
pub(crate) async fn with_rotated_ca(
    connector: &dyn HubConnector,
    current: &Membership,
    request: &Value,
) -> Result<Option<Membership>, k8s_client::Error> {
    let published = secret::decode(
        ClusterRegistrationRequest::view(request)
            .status()
            .ca_certificate(),
    )
    .filter(|pem| !pem.is_empty());
    if published.is_none() || published == current.credential.ca {
        return Ok(None);
    }
    let membership = Membership {
        credential: Credential {
            token: current.credential.token.clone(),
            ca: published,
        },
        ..current.clone()
    };
    let client = connector.connect(&membership.credential)?;
    let found = client
        .get(&clusters::REGISTRATION_REQUESTS, None, meta::name(request))
        .await;
    found.map(|_| Some(membership))
}

/// Keeps the token's expiry annotation on the ManagedCluster up to date, and removes it if the token does not expire.
/// Until that time the hub may revoke the long-lived token. Never returns.
pub(crate) async fn report_expiry(
    hub: &Client,
    managed: &Cache,
    lifetime: Option<Duration>,
    current: &Membership,
) {
    let expires_at = lifetime.and_then(|_| Claims::parse(&current.credential.token)?.expires_at);
    managed.ready().await;
    let mut changes = managed.subscribe();
    loop {
        let patch = managed
            .list()
            .first()
            .and_then(|cluster| Some((cluster.clone(), expiry_patch(cluster, expires_at)?)));
        if let Some((cluster, patch)) = patch {
            let (namespace, name) = (Some(meta::namespace(&cluster)), meta::name(&cluster));
            let resource = &clusters::MANAGED_CLUSTERS;
            let patched = hub
                .patch(resource, namespace, name, None, Patch::Merge, &patch)
                .await;
            match patched {
                Ok(cluster) => managed.put(cluster),
                Err(error) => {
                    tracing::debug!(error = %chain(&error), "cannot record the credential's expiry");
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
            }
        }
        changes.next().await;
    }
}

/// Returns the patch that updates a ManagedCluster's expiry annotation, or `None` if it is up to date.
fn expiry_patch(cluster: &Value, expires_at: Option<Timestamp>) -> Option<Value> {
    let desired = expires_at.map(|expires_at| expires_at.to_string());
    let current = meta::annotation(cluster, annotations::CREDENTIAL_EXPIRY);
    (current != desired.as_deref())
        .then(|| json!({"metadata": {"annotations": {annotations::CREDENTIAL_EXPIRY: desired}}}))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(claims: &Value) -> String {
        let payload = secret::encode(claims.to_string());
        let payload = payload.trim_end_matches('=').replace('+', "-").replace('/', "_");
        format!("e30.{payload}.c2ln")
    }

    #[test]
    fn parses_the_subject_and_expiry() {
        let subject = "system:serviceaccount:clusternet-x:clusternet-y";
        let claims = Claims::parse(&token(
            &json!({"sub": subject, "iat": 100, "exp": 200, "a": "???>>>"}),
        ))
        .unwrap();
        assert_eq!(
            (claims.namespace.as_str(), claims.account.as_str()),
            ("clusternet-x", "clusternet-y")
        );
        assert_eq!(claims.expires_at.map(Timestamp::as_second), Some(200));
        assert_eq!(
            Claims::parse(&token(&json!({"sub": subject})))
                .unwrap()
                .expires_at,
            None
        );
        for other in [
            "token-1".to_owned(),
            "abcdef.0123456789abcdef".to_owned(),
            "a.?.c".to_owned(),
            "..".to_owned(),
            token(&json!({"sub": "jane"})),
            token(&json!({"sub": "system:serviceaccount:x"})),
            token(&json!([])),
        ] {
            assert_eq!(Claims::parse(&other), None, "{other}");
        }
    }

    #[test]
    fn renews_a_token_at_half_its_lifetime() {
        let at = |second| Timestamp::from_second(second).unwrap();
        for (issued_at, expires_at, lifetime, now, expected) in [
            (0, None, 3_600, 0, true),
            (0, Some(3_600), 3_600, 0, false),
            (0, Some(3_600), 3_600, 1_799, false),
            (0, Some(3_600), 3_600, 1_800, true),
            (0, Some(3_600), 3_600, 9_999, true),
            // The clock was set back.
            (5_000, Some(8_600), 3_600, 0, false),
            // The token was requested with a different flag value.
            (0, Some(36_000), 3_600, 1, true),
            (0, Some(3_600), 36_000, 1, false),
            (0, Some(3_607), 3_600, 1, false),
        ] {
            let claims = Claims {
                namespace: String::new(),
                account: String::new(),
                issued_at: at(issued_at),
                expires_at: expires_at.map(at),
            };
            let due = claims.is_due(Duration::from_secs(lifetime), at(now));
            assert_eq!(due, expected, "{issued_at} {expires_at:?} {lifetime} {now}");
        }
    }

    #[test]
    fn reports_the_expiry_once() {
        let expires_at = Some(Timestamp::from_second(1_800_000_000).unwrap());
        let mut cluster = json!({"metadata": {"name": "edge-7"}});
        assert_eq!(expiry_patch(&cluster, None), None);
        let patch = expiry_patch(&cluster, expires_at).unwrap();
        machinery::patch::merge_patch(&mut cluster, &patch);
        assert_eq!(expiry_patch(&cluster, expires_at), None);
        let patch = expiry_patch(&cluster, None).unwrap();
        machinery::patch::merge_patch(&mut cluster, &patch);
        assert_eq!(expiry_patch(&cluster, None), None);
    }
}
