//! Service account tokens: claims, signing and `serviceaccounts/token`. `authn` checks that a token's account still
//! exists.

mod key;
mod request;

use machinery::meta;
use serde_json::{Map, Value, json};

pub use key::{TokenError, TokenKeys};
pub(crate) use key::{signed_claims, unverified_issuer};
pub(crate) use request::issue;
pub use request::secret_token;

/// The issuer of an embedded control plane's tokens, and the audience that its API server accepts.
pub const DEFAULT_ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
/// The issuer of legacy tokens, which are stored in Secrets.
pub const LEGACY_ISSUER: &str = "kubernetes/serviceaccount";

/// A named object with its uid.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ObjectRef {
    pub name: String,
    pub uid: String,
}

impl ObjectRef {
    pub(crate) fn from_object(object: &Value) -> Self {
        Self {
            name: meta::name(object).to_owned(),
            uid: meta::uid(object).to_owned(),
        }
    }
}

/// The object that a token is bound to besides its account. Deleting it invalidates the token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BoundObject {
    /// The token is bound only to its account.
    Nothing,
    /// A pod, and the node it was scheduled to if known.
    Pod(ObjectRef, Option<ObjectRef>),
    Secret(ObjectRef),
    Node(ObjectRef),
}

/// The claims of a verified token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claims {
    pub namespace: String,
    pub account: ObjectRef,
    pub bound: BoundObject,
    /// The audiences; empty for a legacy token, which is for the API server.
    pub audiences: Vec<String>,
    /// Seconds since the epoch before which the token is not valid.
    pub not_before: i64,
    /// Seconds since the epoch at which the token expires; `None` for a legacy token.
    pub expires: Option<i64>,
    /// The issue time, in seconds since the epoch.
    pub issued: i64,
    /// The token's unique ID, empty for a legacy token.
    pub id: String,
}

impl Claims {
    /// Whether this is a token of a `kubernetes.io/service-account-token` Secret, without an expiry.
    pub fn is_legacy(&self) -> bool {
        self.expires.is_none()
    }

    /// The JWT's payload.
    pub(crate) fn to_value(&self, issuer: &str) -> Value {
        let subject = format!("system:serviceaccount:{}:{}", self.namespace, self.account.name);
        if let (None, BoundObject::Secret(secret)) = (self.expires, &self.bound) {
            return json!({
                "iss": LEGACY_ISSUER,
                "kubernetes.io/serviceaccount/namespace": self.namespace,
                "kubernetes.io/serviceaccount/secret.name": secret.name,
                "kubernetes.io/serviceaccount/service-account.name": self.account.name,
                "kubernetes.io/serviceaccount/service-account.uid": self.account.uid,
                "sub": subject,
            });
        }
        let reference = |ObjectRef { name, uid }: &ObjectRef| match uid.as_str() {
            "" => json!({"name": name}),
            uid => json!({"name": name, "uid": uid}),
        };
        let mut private_claims = Map::new();
        private_claims.insert("namespace".into(), json!(self.namespace));
        private_claims.insert("serviceaccount".into(), reference(&self.account));
        match &self.bound {
            BoundObject::Nothing => {}
            BoundObject::Pod(pod, node) => {
                private_claims.insert("pod".into(), reference(pod));
                if let Some(node) = node {
                    private_claims.insert("node".into(), reference(node));
                }
            }
            BoundObject::Secret(secret) => {
                private_claims.insert("secret".into(), reference(secret));
            }
            BoundObject::Node(node) => {
                private_claims.insert("node".into(), reference(node));
            }
        }
        json!({
            "aud": self.audiences, "exp": self.expires, "iat": self.issued, "iss": issuer, "jti": self.id,
            "kubernetes.io": private_claims, "nbf": self.not_before, "sub": subject,
        })
    }

    /// Parses the payload of a verified JWT.
    pub(crate) fn from_value(value: &Value, issuer: &str) -> Result<Self, TokenError> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let claims = match value["iss"].as_str() {
            Some(LEGACY_ISSUER) => Self {
                namespace: text(&value["kubernetes.io/serviceaccount/namespace"]),
                account: ObjectRef {
                    name: text(&value["kubernetes.io/serviceaccount/service-account.name"]),
                    uid: text(&value["kubernetes.io/serviceaccount/service-account.uid"]),
                },
                bound: BoundObject::Secret(ObjectRef {
                    name: text(&value["kubernetes.io/serviceaccount/secret.name"]),
                    uid: String::new(),
                }),
                audiences: Vec::new(),
                not_before: 0,
                expires: None,
                issued: 0,
                id: String::new(),
            },
            Some(actual_issuer) if actual_issuer == issuer => {
                let private_claims = &value["kubernetes.io"];
                let reference = |key: &str| {
                    private_claims.get(key).map(|object| ObjectRef {
                        name: text(&object["name"]),
                        uid: text(&object["uid"]),
                    })
                };
                let node = reference("node");
                let bound = match (reference("pod"), reference("secret"), node) {
                    (Some(pod), _, node) => BoundObject::Pod(pod, node),
                    (None, Some(secret), _) => BoundObject::Secret(secret),
                    (None, None, Some(node)) => BoundObject::Node(node),
                    (None, None, None) => BoundObject::Nothing,
                };
                Self {
                    namespace: text(&private_claims["namespace"]),
                    account: reference("serviceaccount").unwrap_or_default(),
                    bound,
                    audiences: match value["aud"].as_array() {
                        Some(all) => all.iter().map(text).collect(),
                        None => value["aud"].as_str().map(str::to_owned).into_iter().collect(),
                    },
                    not_before: value["nbf"].as_i64().unwrap_or(0),
                    expires: Some(
                        value["exp"]
                            .as_i64()
                            .ok_or(TokenError::Malformed("it has no expiry"))?,
                    ),
                    issued: value["iat"].as_i64().unwrap_or(0),
                    id: text(&value["jti"]),
                }
            }
            _ => return Err(TokenError::Issuer),
        };
        if claims.namespace.is_empty() || claims.account.name.is_empty() || claims.account.uid.is_empty() {
            return Err(TokenError::Malformed("it names no service account"));
        }
        let subject = format!(
            "system:serviceaccount:{}:{}",
            claims.namespace, claims.account.name
        );
        if value["sub"] != subject {
            return Err(TokenError::Malformed("its subject is not its service account"));
        }
        Ok(claims)
    }
}

#[cfg(test)]
mod tests;
