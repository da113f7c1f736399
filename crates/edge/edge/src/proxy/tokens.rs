//! Service account tokens. Offline, the proxy issues local tokens so that the kubelet can start pods. They are signed
//! with a local key, and only this proxy accepts them. Back online, the proxy exchanges a local token for a real one
//! until the kubelet has replaced the pod's token.
//!
//! No other service would accept a local token. For any audience other than the API server, the proxy therefore returns
//! the last token that the cloud issued.

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use clock::MutexExt as _;
use http::{HeaderValue, StatusCode};
use jiff::Timestamp;
use kube_http::Body;
use kube_http::negotiate::Form;
use machinery::json::{items, text};
use machinery::{ApiError, Reason};
use mirror::NODE_PRINCIPAL;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::forward::{BUFFER_LIMIT, percent_encode};
use super::identity::{Credential, SERVICE_ACCOUNT_PREFIX, fingerprint};
use super::streams::collection_key;
use super::wire::{UpstreamError, unavailable};
use super::{ApiCall, Proxy, ProxyResult};

/// `{"alg":"HS256","typ":"JWT"}`
const JWT_HEADER: &str = "eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9";
/// The issuer claim of YurtHub's offline tokens.
const ISSUER: &str = "openyurt";
/// The cache key of the audiences that the API server accepts.
const API_AUDIENCES_KEY: &str = "api-audiences";
/// The cache key prefix of stored TokenRequest responses for audiences other than the API server.
const PROJECTED_KEY_PREFIX: &str = "projected-token/";
/// The lifetime of a local token as reported to the kubelet, in seconds. It is short, so that the kubelet requests a
/// new token at its next pod sync and gets a real one soon after the outage.
const REPORTED_LIFETIME: i64 = 60;
/// The lifetime of the real token for which a local token is exchanged. It is the shortest that kube-apiserver grants.
const EXCHANGE_LIFETIME: Duration = Duration::from_secs(600);

/// The claims of a local token. The token never expires, because a client may read its token file only once, and the
/// node's clock may jump. A token with any other claim, such as `aud`, is refused.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LocalTokenClaims {
    iss: String,
    pub sub: String,
    iat: i64,
    /// The pod that the token is bound to.
    pod: String,
    pod_uid: String,
    /// The pod's own service account, if the pod itself requested the token. `None` if the kubelet requested it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    requester: Option<String>,
}

/// The namespace and name of a service account's user name.
pub(super) fn parse_service_account(user: &str) -> Option<(&str, &str)> {
    user.strip_prefix(SERVICE_ACCOUNT_PREFIX)?.split_once(':')
}

fn projected_key(namespace: &str, pod: &str, uid: &str, audiences: &Value) -> String {
    format!(
        "{PROJECTED_KEY_PREFIX}{namespace}/{pod}/{uid}/{}",
        fingerprint(audiences.to_string().as_bytes())
    )
}

/// The token in an `Authorization` header.
pub(super) fn bearer(header: &str) -> &str {
    match header.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
        _ => "",
    }
}

/// Decodes the claims of a JWT without verifying its signature. Trust them only if the cloud accepts the token.
/// Returns null if the token is not a JWT.
pub(super) fn unverified_claims(header: &HeaderValue) -> Value {
    let payload = bearer(header.to_str().unwrap_or_default()).split('.').nth(1);
    let json = payload.and_then(|payload| URL_SAFE_NO_PAD.decode(payload).ok());
    json.and_then(|json| serde_json::from_slice(&json).ok())
        .unwrap_or_default()
}

fn sign(key: &hmac::Key, claims: &LocalTokenClaims) -> String {
    let signed = format!(
        "{JWT_HEADER}.{}",
        URL_SAFE_NO_PAD.encode(json!(claims).to_string())
    );
    format!(
        "{signed}.{}",
        URL_SAFE_NO_PAD.encode(hmac::sign(key, signed.as_bytes()))
    )
}

/// The claims of the token in an `Authorization` header, if this key signed it.
pub(super) fn verify(key: &hmac::Key, header: &str) -> Option<LocalTokenClaims> {
    let (signed, signature) = bearer(header).rsplit_once('.')?;
    let payload = signed.strip_prefix(JWT_HEADER)?.strip_prefix('.')?;
    hmac::verify(key, signed.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).ok()?).ok()?;
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).ok()?).ok()
}

/// The `Authorization` header for a token.
pub(super) fn bearer_header(token: &Value) -> Option<HeaderValue> {
    let mut header = HeaderValue::try_from(format!("Bearer {}", token.as_str()?)).ok()?;
    header.set_sensitive(true);
    Some(header)
}

impl Proxy {
    pub(super) async fn token_request(self: &Arc<Self>, call: &ApiCall, body: Body) -> ProxyResult {
        let renderer = self.renderer(call, false)?;
        let body = kube_http::read_body(body, &call.collection.principal).await?;
        let spec = call.decode(&body)?["spec"].take();
        let (namespace, account) = (call.info.namespace.as_str(), call.info.name.as_str());
        let subject = format!("{SERVICE_ACCOUNT_PREFIX}{namespace}:{account}");
        let failure = match self
            .forward_buffered(call, call.outgoing_for_objects(body, Form::Object), BUFFER_LIMIT)
            .await
        {
            Ok(response) => {
                self.cache_authorization_decision(call, response.status());
                if response.status().is_success() {
                    self.store_issued_token(call, &spec, &subject, response.body());
                }
                return renderer.forwarded_object(response);
            }
            Err(failure) => failure,
        };
        let (is_node, bound_object) = (
            call.collection.principal == NODE_PRINCIPAL,
            &spec["boundObjectRef"],
        );
        let are_api_audiences = self.are_api_audiences(&spec["audiences"]);
        let (pod, pod_uid) = if is_node {
            // As in the cloud, the node gets tokens only for the pods that are bound to it.
            let name = text(&bound_object["name"]);
            let uid = self.pod_uid(&subject, name).filter(|uid| {
                bound_object["kind"] == "Pod" && ["", uid].contains(&text(&bound_object["uid"]))
            });
            let uid = uid.ok_or_else(|| unavailable(&format!(
                "the API server is unreachable, and spec.boundObjectRef matches no pod on this node that uses the service account {account:?}"
            )))?;
            (name.to_owned(), uid)
        } else {
            let is_allowed = are_api_audiences && bound_object.is_null() && self.was_request_allowed(call);
            self.calling_pod(call).filter(|_| is_allowed).ok_or(failure)?
        };
        if !are_api_audiences {
            let stored = self
                .mirror
                .cache_get(&projected_key(namespace, &pod, &pod_uid, &spec["audiences"]));
            let stored = stored.ok_or_else(|| {
                unavailable(&format!(
                    "the API server is unreachable, and no token is stored for spec.audiences {}",
                    spec["audiences"]
                ))
            })?;
            return renderer.object(StatusCode::CREATED, stored);
        }
        let claims = LocalTokenClaims {
            iss: ISSUER.to_owned(),
            sub: subject,
            iat: self.env.now().as_second(),
            pod,
            pod_uid,
            requester: (!is_node).then(|| call.collection.principal.clone()),
        };
        let expires = Timestamp::from_second(claims.iat + REPORTED_LIFETIME).unwrap_or_default();
        let token_response = json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "metadata": {"name": account, "namespace": namespace},
            "spec": spec,
            "status": {"token": sign(&self.token_key, &claims), "expirationTimestamp": expires.to_string()},
        });
        renderer.object(StatusCode::CREATED, Bytes::from(token_response.to_string()))
    }

    /// Stores the data needed offline about a token that the cloud has issued.
    fn store_issued_token(&self, call: &ApiCall, spec: &Value, subject: &str, body: &[u8]) {
        let token_response: Value = serde_json::from_slice(body).unwrap_or_default();
        let (audiences, bound_object) = (&spec["audiences"], &spec["boundObjectRef"]);
        if items(audiences).next().is_none() && token_response["spec"]["audiences"].is_array() {
            self.mirror.cache_put(
                API_AUDIENCES_KEY,
                token_response["spec"]["audiences"].to_string().as_bytes(),
            );
        }
        if self.are_api_audiences(audiences) {
            // The pod may first use this token while the node is offline.
            if let Some(header) = bearer_header(&token_response["status"]["token"]) {
                self.store_token_principal(&header, subject);
            }
        } else if call.collection.principal == NODE_PRINCIPAL && bound_object["kind"] == "Pod" {
            let (pod, uid) = (text(&bound_object["name"]), text(&bound_object["uid"]));
            if let Some(pods) = self.node_pods() {
                for (key, _) in self.mirror.cache_entries(PROJECTED_KEY_PREFIX) {
                    if !pods.iter().any(|pod| key.split('/').nth(3) == Some(&pod.uid)) {
                        self.mirror.cache_remove(&key);
                    }
                }
            }
            self.mirror
                .cache_put(&projected_key(&call.info.namespace, pod, uid, audiences), body);
        }
    }

    /// Whether all the audiences are API server audiences.
    pub(super) fn are_api_audiences(&self, audiences: &Value) -> bool {
        let api_audiences = self.mirror.cache_get(API_AUDIENCES_KEY).unwrap_or_default();
        let api_audiences: Vec<Value> = serde_json::from_slice(&api_audiences).unwrap_or_default();
        items(audiences).all(|audience| api_audiences.contains(audience))
    }

    /// Returns (pod, missing token) pairs: the tokens that a pod mounts but the mirror has not stored. The pod is
    /// given as `NAMESPACE/POD`. Tokens for the API server are never missing, because the proxy can issue them
    /// offline.
    pub fn missing_tokens(&self) -> Vec<(String, String)> {
        let mut missing = Vec::new();
        for pod in self.node_pods().unwrap_or_default() {
            let object: Value = serde_json::from_slice(&pod.bytes).unwrap_or_default();
            if matches!(text(&object["status"]["phase"]), "Succeeded" | "Failed") {
                continue;
            }
            let sources =
                items(&object["spec"]["volumes"]).flat_map(|volume| items(&volume["projected"]["sources"]));
            for audience in sources
                .map(|source| text(&source["serviceAccountToken"]["audience"]))
                .filter(|audience| !audience.is_empty())
            {
                let audiences = json!([audience]);
                let key = projected_key(&pod.namespace, &pod.name, &pod.uid, &audiences);
                if !self.are_api_audiences(&audiences) && self.mirror.cache_get(&key).is_none() {
                    missing.push((
                        format!("{}/{}", pod.namespace, pod.name),
                        format!("a token for the audience {audience:?} (to store one, restart the kubelet while the node is online)"),
                    ));
                }
            }
        }
        missing
    }

    /// An object as the node's identity last read it; null if it is unknown.
    pub(crate) fn object_read_by_node(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Value {
        let stored = self.stored_object(
            &collection_key(NODE_PRINCIPAL, group, "v1", resource),
            namespace,
            name,
        );
        stored
            .and_then(|object| serde_json::from_slice(&object.json).ok())
            .unwrap_or_default()
    }

    /// The UID of a pod that is bound to this node and runs as `user`.
    fn pod_uid(&self, user: &str, name: &str) -> Option<String> {
        let (namespace, account) = parse_service_account(user)?;
        let pod = self.object_read_by_node("", "pods", namespace, name);
        let is_match =
            pod["spec"]["nodeName"] == self.config.node_name && pod["spec"]["serviceAccountName"] == account;
        is_match.then(|| text(&pod["metadata"]["uid"]).to_owned())
    }

    /// Creates a local-token credential for any pod on this node that runs as `user`.
    pub(super) fn credential_of_pod(&self, user: &str) -> Option<Credential> {
        let (namespace, _) = parse_service_account(user)?;
        let pods = self.node_pods()?;
        let mut pods = pods.iter().filter(|pod| pod.namespace == namespace);
        let (pod, pod_uid) =
            pods.find_map(|pod| Some((pod.name.to_string(), self.pod_uid(user, &pod.name)?)))?;
        Some(Credential::LocalToken(Arc::new(LocalTokenClaims {
            iss: ISSUER.to_owned(),
            sub: user.to_owned(),
            iat: self.env.now().as_second(),
            pod,
            pod_uid,
            requester: None,
        })))
    }

    /// The name and UID of the pod on this node that the caller's token is bound to.
    fn calling_pod(&self, call: &ApiCall) -> Option<(String, String)> {
        let (name, uid) = match &call.credential {
            Credential::LocalToken(claims) => (claims.pod.clone(), claims.pod_uid.clone()),
            Credential::Token { header, .. } => {
                let pod = &unverified_claims(header)["kubernetes.io"]["pod"];
                (text(&pod["name"]).to_owned(), text(&pod["uid"]).to_owned())
            }
            Credential::Node | Credential::Certificate(_) | Credential::Anonymous => return None,
        };
        (self.pod_uid(&call.collection.principal, &name)? == uid).then_some((name, uid))
    }

    /// Whether a local token's pod still exists.
    pub(super) fn is_local_token_valid(&self, claims: &LocalTokenClaims) -> bool {
        let user = claims.requester.as_ref().unwrap_or(&claims.sub);
        self.pod_uid(user, &claims.pod).as_ref() == Some(&claims.pod_uid)
    }

    /// Exchanges a local token for a real one. The TokenRequest is sent with the identity that requested the local
    /// token, so the cloud's RBAC rules still apply.
    pub(super) async fn exchange_local_token(
        &self,
        claims: &Arc<LocalTokenClaims>,
    ) -> Result<HeaderValue, UpstreamError> {
        {
            let exchanged_tokens = &mut self.auth_cache.locked().exchanged_tokens;
            exchanged_tokens.retain(|_, (_, until)| *until > Instant::now());
            if let Some((header, _)) = exchanged_tokens.get(claims) {
                return Ok(header.clone());
            }
        }
        let (namespace, name) = parse_service_account(&claims.sub).unwrap_or_default();
        let path = format!(
            "/api/v1/namespaces/{}/serviceaccounts/{}/token",
            percent_encode(namespace),
            percent_encode(name)
        );
        let mut spec = json!({"expirationSeconds": EXCHANGE_LIFETIME.as_secs()});
        let credential = if let Some(requester) = &claims.requester {
            Credential::LocalToken(Arc::new(LocalTokenClaims {
                sub: requester.clone(),
                requester: None,
                ..LocalTokenClaims::clone(claims)
            }))
        } else {
            spec["boundObjectRef"] =
                json!({"apiVersion": "v1", "kind": "Pod", "name": claims.pod, "uid": claims.pod_uid});
            Credential::Node
        };
        let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
        let token_response = match self.post(&credential, &path, &request).await {
            Err(UpstreamError::Status(error))
                if matches!(error.code, 400 | 403 | 404 | 409)
                    || (error.code == 401 && claims.requester.is_some()) =>
            {
                return Err(UpstreamError::Status(ApiError::new(
                    Reason::Unauthorized,
                    "Unauthorized",
                )));
            }
            other => other.map_err(UpstreamError::unreachable)?,
        };
        let header = bearer_header(&token_response["status"]["token"])
            .ok_or_else(|| UpstreamError::unreachable("the TokenRequest has no token"))?;
        let entry = (header.clone(), Instant::now() + EXCHANGE_LIFETIME / 2);
        self.auth_cache
            .locked()
            .exchanged_tokens
            .insert(claims.clone(), entry);
        Ok(header)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signed_token_with_audiences_is_refused() {
        let key = hmac::Key::new(hmac::HMAC_SHA256, b"key");
        let is_accepted = |claims: &Value| {
            let signed = format!("{JWT_HEADER}.{}", URL_SAFE_NO_PAD.encode(claims.to_string()));
            let signature = URL_SAFE_NO_PAD.encode(hmac::sign(&key, signed.as_bytes()));
            verify(&key, &format!("Bearer {signed}.{signature}")).is_some()
        };
        let mut claims = json!({"iss": ISSUER, "sub": "s", "iat": 0, "pod": "p", "pod_uid": "u"});
        assert!(is_accepted(&claims));
        claims["aud"] = json!(["vault"]);
        assert!(!is_accepted(&claims));
    }
}
