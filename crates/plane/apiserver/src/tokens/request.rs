//! New tokens: for a TokenRequest, and for a Secret.

use jiff::Timestamp;
use machinery::{ApiError, meta};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{Bound, Claims, ObjectRef, TokenKeys};
use crate::audit;
use crate::handlers::timestamp;

/// Answers a valid TokenRequest for an account.
pub(crate) fn issue(
    keys: &TokenKeys,
    env: &clock::Env,
    account: &Value,
    mut request: Value,
    bound: Bound,
) -> Result<Value, ApiError> {
    let now = env.now();
    let lifetime = request["spec"]["expirationSeconds"].as_i64().unwrap_or_default();
    let expires = now.as_second().saturating_add(lifetime);
    let wanted = Vec::deserialize(&request["spec"]["audiences"])
        .ok()
        .filter(|wanted: &Vec<String>| !wanted.is_empty());
    let claims = Claims {
        audiences: wanted.unwrap_or_else(|| keys.audiences().to_vec()),
        not_before: now.as_second(),
        expires: Some(expires),
        issued: now.as_second(),
        id: env.uuid(),
        ..lasting(account, bound)
    };
    for field in ["name", "namespace", "uid"] {
        request["metadata"][field] = account["metadata"][field].clone();
    }
    request["metadata"]["creationTimestamp"] = timestamp(now).into();
    request["spec"] = json!({
        "audiences": claims.audiences, "expirationSeconds": lifetime,
        "boundObjectRef": request["spec"]["boundObjectRef"],
    });
    let end = timestamp(Timestamp::from_second(expires).unwrap_or(Timestamp::MAX));
    request["status"] = json!({"token": sign(keys, &claims)?, "expirationTimestamp": end});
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
    sign(keys, &lasting(account, Bound::Secret(secret)))
}

/// The claims of a token without times and audiences.
fn lasting(account: &Value, bound: Bound) -> Claims {
    Claims {
        namespace: meta::namespace(account).to_owned(),
        account: ObjectRef::of(account),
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
