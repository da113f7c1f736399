//! Issues tokens for TokenRequests and for Secrets.

use jiff::Timestamp;
use machinery::{ApiError, meta};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{BoundObject, Claims, ObjectRef, TokenKeys};
use crate::audit;
use crate::handlers::timestamp;

/// Handles a valid TokenRequest for an account.
pub(crate) fn issue(
    keys: &TokenKeys,
    env: &clock::Env,
    account: &Value,
    mut request: Value,
    bound: BoundObject,
) -> Result<Value, ApiError> {
    let now = env.now();
    let lifetime = request["spec"]["expirationSeconds"].as_i64().unwrap_or_default();
    let expires = now.as_second().saturating_add(lifetime);
    let requested = Vec::deserialize(&request["spec"]["audiences"])
        .ok()
        .filter(|requested: &Vec<String>| !requested.is_empty());
    let claims = Claims {
        audiences: requested.unwrap_or_else(|| keys.audiences().to_vec()),
        not_before: now.as_second(),
        expires: Some(expires),
        issued: now.as_second(),
        id: env.uuid(),
        ..base_claims(account, bound)
    };
    for field in ["name", "namespace", "uid"] {
        request["metadata"][field] = account["metadata"][field].clone();
    }
    request["metadata"]["creationTimestamp"] = timestamp(now).into();
    request["spec"] = json!({
        "audiences": claims.audiences, "expirationSeconds": lifetime,
        "boundObjectRef": request["spec"]["boundObjectRef"],
    });
    let expires_at = timestamp(Timestamp::from_second(expires).unwrap_or(Timestamp::MAX));
    request["status"] = json!({"token": sign(keys, &claims)?, "expirationTimestamp": expires_at});
    audit::annotate(
        "authentication.kubernetes.io/issued-credential-id",
        &format!("JTI={}", claims.id),
    );
    Ok(request)
}

/// The token of a `kubernetes.io/service-account-token` Secret.
///
/// # Errors
/// 500 if it cannot be signed.
pub fn secret_token(keys: &TokenKeys, account: &Value, secret_name: &str) -> Result<String, ApiError> {
    let secret = ObjectRef {
        name: secret_name.to_owned(),
        uid: String::new(),
    };
    sign(keys, &base_claims(account, BoundObject::Secret(secret)))
}

/// The claims of a token without times and audiences.
fn base_claims(account: &Value, bound: BoundObject) -> Claims {
    Claims {
        namespace: meta::namespace(account).to_owned(),
        account: ObjectRef::from_object(account),
        bound,
        audiences: Vec::new(),
        not_before: 0,
        expires: None,
        issued: 0,
        id: String::new(),
    }
}

fn sign(keys: &TokenKeys, claims: &Claims) -> Result<String, ApiError> {
    keys.sign(claims)
        .map_err(|error| ApiError::internal(format!("failed to generate token: {error}")))
}
