//! Authenticates service account, bootstrap and OIDC bearer tokens. A valid signature is not enough: the account and
//! the bound object must still exist with the same UID.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clock::RwLockExt as _;
use jiff::{SignedDuration, Timestamp};
use kube_http::authn::MAX_BEARER_BYTES;
use kube_http::user::UserInfo;
use machinery::meta;
use serde_json::Value;
use storage_api::{Key, Object, Resource};

use super::{AuthError, Authenticator, TokenIdentity, bootstrap};
use crate::audit;
use crate::tokens::{BoundObject, Claims, ObjectRef, TokenError, unverified_issuer};

/// The label of a Secret with the [`utc_date`] on which its token was last used.
pub(crate) const LAST_USED_LABEL: &str = "kubernetes.io/legacy-token-last-used";
/// The label that invalidates a Secret's legacy token while its value is non-empty.
const INVALID_SINCE_LABEL: &str = "kubernetes.io/legacy-token-invalid-since";
/// How long a token stays valid after the `deletionTimestamp` of its ServiceAccount or bound object. This matters when
/// finalizers keep that object from being removed.
const DELETION_GRACE: SignedDuration = SignedDuration::from_mins(1);

pub(crate) fn utc_date(time: Timestamp) -> String {
    time.strftime("%F").to_string()
}

fn deleted_at(object: &Object) -> Option<Timestamp> {
    let object: Value = object
        .metadata
        .deleting
        .then(|| serde_json::from_slice(&object.json))?
        .ok()?;
    object["metadata"]["deletionTimestamp"].as_str()?.parse().ok()
}

impl Authenticator {
    /// Returns a token's user, if the token is valid for one of the audiences.
    pub(crate) async fn authenticate_token(
        &self,
        token: &str,
        audiences: &[String],
    ) -> Result<TokenIdentity, AuthError> {
        if token.len() > MAX_BEARER_BYTES {
            return Err(AuthError::UnknownToken);
        }
        if let Some(bootstrap) = bootstrap::BootstrapToken::parse(token) {
            let user = self.bootstrap_user(&bootstrap).await?;
            return Ok(TokenIdentity {
                user,
                audiences: self.common_server_audiences(audiences)?,
            });
        }
        let claims = match self.tokens.verify(token, self.env.now().as_second()) {
            Ok(claims) => claims,
            Err(TokenError::Issuer | TokenError::TooLong(_)) => {
                return Box::pin(self.authenticate_id_token(token, audiences)).await;
            }
            Err(TokenError::Malformed(_)) => return Err(AuthError::UnknownToken),
            Err(error) => return Err(error.into()),
        };
        let audiences = if claims.is_legacy() {
            self.common_server_audiences(audiences)?
        } else {
            common_audiences(&claims.audiences, audiences)?
        };
        let user = self.authenticate_service_account(token, &claims).await?;
        Ok(TokenIdentity { user, audiences })
    }

    async fn authenticate_id_token(
        &self,
        token: &str,
        audiences: &[String],
    ) -> Result<TokenIdentity, AuthError> {
        let issuer = unverified_issuer(token);
        let oidc = self
            .oidc
            .as_ref()
            .filter(|oidc| issuer.as_deref() == Some(oidc.issuer()));
        Ok(TokenIdentity {
            user: oidc
                .ok_or(AuthError::UnknownToken)?
                .user(token, self.env.now())
                .await?,
            audiences: self.common_server_audiences(audiences)?,
        })
    }

    fn common_server_audiences(&self, requested: &[String]) -> Result<Vec<String>, TokenError> {
        common_audiences(self.tokens.audiences(), requested)
    }

    async fn read_object(
        &self,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, AuthError> {
        let key = Key::new(&Resource::from(resource), namespace, name);
        let object = self
            .source
            .get(&key)
            .await
            .map_err(|error| AuthError::Source(error.to_string()))?;
        let Some(object) = object else { return Ok(None) };
        serde_json::from_slice(&object.json)
            .map(Some)
            .map_err(|error| AuthError::Source(error.to_string()))
    }

    /// Returns whether an object exists and has the expected UID, if one is given. An object counts as gone once its
    /// `deletionTimestamp` is more than `DELETION_GRACE` in the past. Only a terminating object's JSON is parsed.
    async fn object_exists(
        &self,
        resource: &str,
        namespace: &str,
        object: &ObjectRef,
    ) -> Result<bool, AuthError> {
        let key = Key::new(&Resource::from(resource), namespace, &object.name);
        let found = self
            .source
            .get(&key)
            .await
            .map_err(|error| AuthError::Source(error.to_string()))?;
        let matching = found.filter(|found| object.uid.is_empty() || found.metadata.uid() == object.uid);
        let is_recent = |deletion| self.env.now().duration_since(deletion) <= DELETION_GRACE;
        Ok(matching.is_some_and(|matching| deleted_at(&matching).is_none_or(is_recent)))
    }

    async fn authenticate_service_account(
        &self,
        token: &str,
        claims: &Arc<Claims>,
    ) -> Result<UserInfo, AuthError> {
        let namespace = &claims.namespace;
        if !self
            .object_exists("serviceaccounts", namespace, &claims.account)
            .await?
        {
            return Err(TokenError::Invalidated.into());
        }
        let mut user = UserInfo::service_account(namespace, &claims.account.name);
        user.uid.clone_from(&claims.account.uid);
        let mut add_extra = |key: &str, value: &str| {
            if !value.is_empty() {
                user.extra.insert(
                    format!("authentication.kubernetes.io/{key}"),
                    vec![value.to_owned()],
                );
            }
        };
        match &claims.bound {
            BoundObject::Nothing => {}
            BoundObject::Pod(pod, node) => {
                if !self.object_exists("pods", namespace, pod).await? {
                    return Err(TokenError::Invalidated.into());
                }
                add_extra("pod-name", &pod.name);
                add_extra("pod-uid", &pod.uid);
                if let Some(node) = node {
                    add_extra("node-name", &node.name);
                    add_extra("node-uid", &node.uid);
                }
            }
            BoundObject::Secret(secret) if claims.is_legacy() => {
                if !self.is_legacy_secret_valid(token, claims, secret).await? {
                    return Err(TokenError::Invalidated.into());
                }
            }
            BoundObject::Secret(secret) => {
                if !self.object_exists("secrets", namespace, secret).await? {
                    return Err(TokenError::Invalidated.into());
                }
            }
            BoundObject::Node(node) => {
                if !self.object_exists("nodes", "", node).await? {
                    return Err(TokenError::Invalidated.into());
                }
                add_extra("node-name", &node.name);
                add_extra("node-uid", &node.uid);
            }
        }
        user.set_token_id(&claims.id);
        Ok(user)
    }

    /// Returns whether a legacy token is still backed by its Secret. The token becomes invalid as soon as the Secret
    /// changes its type, its account or its token, is being deleted, or has a non-empty [`INVALID_SINCE_LABEL`].
    async fn is_legacy_secret_valid(
        &self,
        token: &str,
        claims: &Claims,
        secret: &ObjectRef,
    ) -> Result<bool, AuthError> {
        let Some(stored) = self
            .read_object("secrets", &claims.namespace, &secret.name)
            .await?
        else {
            return Ok(false);
        };
        let annotations = &stored["metadata"]["annotations"];
        let has_token = stored["type"] == "kubernetes.io/service-account-token"
            && stored["data"]["token"] == STANDARD.encode(token)
            && annotations["kubernetes.io/service-account.name"] == claims.account.name.as_str()
            && annotations["kubernetes.io/service-account.uid"]
                .as_str()
                .is_none_or(|uid| uid == claims.account.uid);
        if !has_token || meta::is_deleting(&stored) {
            return Ok(false);
        }
        self.record_legacy_token_use(claims, &stored);
        Ok(meta::label(&stored, INVALID_SINCE_LABEL).is_none_or(str::is_empty))
    }

    fn record_legacy_token_use(&self, claims: &Claims, secret: &Value) {
        let Claims {
            namespace, account, ..
        } = claims;
        audit::annotate(
            "authentication.k8s.io/legacy-token",
            &format!("system:serviceaccount:{namespace}:{}", account.name),
        );
        if let Some(sender) = &*self.token_use_sender.read_locked()
            && meta::label(secret, LAST_USED_LABEL) != Some(&utc_date(self.env.now()))
            && let Ok(permit) = sender.try_reserve()
        {
            permit.send(Key::new(
                &Resource::from("secrets"),
                namespace,
                meta::name(secret),
            ));
        }
    }

    async fn bootstrap_user(&self, token: &bootstrap::BootstrapToken<'_>) -> Result<UserInfo, AuthError> {
        let secret = self
            .read_object("secrets", bootstrap::NAMESPACE, &token.secret_name())
            .await?;
        let Some(secret) = secret else {
            return Err(AuthError::Bootstrap("is unknown"));
        };
        token.user(&secret, self.env.now()).map_err(AuthError::Bootstrap)
    }
}

fn common_audiences(token_audiences: &[String], requested: &[String]) -> Result<Vec<String>, TokenError> {
    let common: Vec<String> = requested
        .iter()
        .filter(|audience| token_audiences.contains(audience))
        .cloned()
        .collect();
    if common.is_empty() {
        return Err(TokenError::Audience {
            actual: token_audiences.to_vec(),
            expected: requested.to_vec(),
        });
    }
    Ok(common)
}
