//! TokenReviews and access reviews. The cloud's responses are stored, so that the kubelet and other servers on the node
//! can still authenticate and authorize their callers offline.

use std::sync::Arc;

use http::{HeaderValue, StatusCode};
use kube_http::negotiate::Form;
use kube_http::{Body, UserInfo};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::forward::BUFFER_LIMIT;
use super::identity::{Credential, fingerprint};
use super::tokens::{self, LocalTokenClaims, parse_service_account};
use super::wire::UpstreamError;
use super::{ApiCall, Proxy, ProxyResult};

const REVIEW_KEY_PREFIX: &str = "review/";
/// The maximum number of reviews stored for offline use.
const STORED_REVIEWS: usize = 1_000;

/// A stored review response.
#[derive(Serialize, Deserialize)]
struct CachedReview {
    status: Value,
    /// The day on which the cloud last returned this response. A finer time would cost a disk write for each review.
    day: i64,
}

fn permission_key(call: &ApiCall) -> String {
    format!("permission{}/{}", call.info.path, call.collection.principal)
}

/// Returns the cache key for a review spec and principal. Fields that identify only the reviewed user's token
/// are excluded.
fn review_key(call: &ApiCall, spec: &Value) -> String {
    let mut spec = spec.clone();
    if spec["user"].as_str().and_then(parse_service_account).is_some() {
        (spec["uid"], spec["extra"]) = (Value::Null, Value::Null);
        if let Some(groups) = spec["groups"].as_array_mut() {
            groups.sort_by_key(Value::to_string);
        }
    }
    let mut normalized_spec = json!([call.collection.principal, call.info.path, spec]);
    normalized_spec.sort_all_objects();
    format!(
        "{REVIEW_KEY_PREFIX}{}",
        fingerprint(normalized_spec.to_string().as_bytes())
    )
}

/// The status of a TokenReview of a service account's token.
fn authenticated_status(user: &str, spec: &Value) -> Option<Value> {
    let (namespace, name) = parse_service_account(user)?;
    let groups = UserInfo::service_account(namespace, name).groups;
    Some(
        json!({"authenticated": true, "user": {"username": user, "groups": groups}, "audiences": spec["audiences"]}),
    )
}

impl Proxy {
    /// Stores whether the cloud lets the caller's principal post to the request's path.
    pub(super) fn cache_authorization_decision(&self, call: &ApiCall, status: StatusCode) {
        if status.is_success() {
            self.mirror.cache_put(&permission_key(call), b"allowed");
        } else if matches!(status, StatusCode::FORBIDDEN | StatusCode::NOT_FOUND) {
            self.mirror.cache_remove(&permission_key(call));
        }
    }

    pub(super) fn was_request_allowed(&self, call: &ApiCall) -> bool {
        self.mirror.cache_get(&permission_key(call)).is_some()
    }

    pub(super) async fn forward_review(self: &Arc<Self>, call: &ApiCall, body: Body) -> ProxyResult {
        let renderer = self.renderer(call, false)?;
        let body = kube_http::read_body(body, &call.collection.principal).await?;
        let mut review = call.decode(&body)?;
        let spec = review["spec"].clone();
        let token = tokens::bearer_header(&spec["token"]).filter(|_| call.info.resource == "tokenreviews");
        let local_claims = token
            .as_ref()
            .and_then(|header| tokens::verify(&self.token_key, header.to_str().ok()?));
        // Forward the review even for a locally issued token. The cloud rejects such a token, but its response still
        // shows whether the caller may create reviews.
        let failure = match self
            .forward_buffered(call, call.outgoing_for_objects(body, Form::Object), BUFFER_LIMIT)
            .await
        {
            Ok(response) => {
                self.cache_authorization_decision(call, response.status());
                if !response.status().is_success() {
                    return renderer.forwarded_object(response);
                }
                review = serde_json::from_slice(response.body()).map_err(UpstreamError::unreachable)?;
                if local_claims.is_none() {
                    self.store_review(call, &spec, token.as_ref(), review["status"].take());
                    return renderer.forwarded_object(response);
                }
                UpstreamError::unreachable("the token is local")
            }
            Err(failure) if self.was_request_allowed(call) => failure,
            Err(failure) => return Err(failure.into()),
        };
        review["status"] = match local_claims {
            Some(claims) => {
                let status = self.review_local_token(claims, &spec).await;
                status.unwrap_or_else(|| json!({"authenticated": false}))
            }
            None => self.stored_review(call, &spec, token).ok_or(failure)?,
        };
        renderer.object(StatusCode::CREATED, review.to_string().into())
    }

    async fn review_local_token(&self, claims: LocalTokenClaims, spec: &Value) -> Option<Value> {
        let claims = Arc::new(claims);
        let is_valid = self.are_api_audiences(&spec["audiences"])
            && self.is_local_token_valid(&claims)
            && !matches!(
                self.exchange_local_token(&claims).await,
                Err(UpstreamError::Status(_))
            );
        authenticated_status(&claims.sub, spec).filter(|_| is_valid)
    }

    fn stored_review(&self, call: &ApiCall, spec: &Value, token: Option<HeaderValue>) -> Option<Value> {
        if token
            .clone()
            .is_some_and(|header| Credential::token(header).has_expired(self.env.now()))
        {
            return Some(json!({"authenticated": false, "error": "the token has expired"}));
        }
        match self.mirror.cache_get(&review_key(call, spec)) {
            Some(entry) => Some(serde_json::from_slice::<CachedReview>(&entry).ok()?.status),
            None if self.are_api_audiences(&spec["audiences"]) => {
                authenticated_status(&self.stored_principal(&token?)?, spec)
            }
            None => None,
        }
    }

    fn store_review(&self, call: &ApiCall, spec: &Value, token: Option<&HeaderValue>, status: Value) {
        let key = review_key(call, spec);
        // Any caller can invent tokens, so a rejection is not stored; it only removes the existing cache entry.
        if let Some(token) = token.filter(|_| status["authenticated"] != true) {
            self.mirror.cache_remove(&key);
            if self.are_api_audiences(&spec["audiences"])
                && let Some(principal) = self.stored_principal(token)
            {
                self.discard_credential(&principal, &Credential::token(token.clone()));
            }
            return;
        }
        if self.mirror.cache_get(&key).is_none() {
            let stored = self.mirror.cache_entries(REVIEW_KEY_PREFIX);
            // Evict the oldest entry first. Among entries from the same day, evict a denial first.
            let eviction_rank = |bytes: &[u8]| {
                let CachedReview { status, day } = serde_json::from_slice(bytes).ok()?;
                Some((day, status["allowed"] == true, status["authenticated"] == true))
            };
            if stored.len() >= STORED_REVIEWS
                && let Some((evicted_key, _)) = stored.iter().min_by_key(|(_, bytes)| eviction_rank(bytes))
            {
                self.mirror.cache_remove(evicted_key);
            }
        }
        let day = self.env.now().as_second() / 86_400;
        self.mirror
            .cache_put(&key, json!(CachedReview { status, day }).to_string().as_bytes());
    }
}
