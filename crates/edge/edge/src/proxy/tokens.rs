//! Service account tokens. Offline, the proxy signs them with a local key that only it accepts, so that the kubelet can
//! start pods. Online, it exchanges such a token for a real one until the kubelet has replaced it.

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use jiff::Timestamp;
use machinery::{ApiError, Reason};
use mirror::NODE_CLASS;
use rest::Body;
use rest::negotiate::Form;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::forward::{BUFFER_LIMIT, encode};
use super::identity::{Credential, SERVICE_ACCOUNT};
use super::streams::collection;
use super::wire::{Failure, unavailable};
use super::{Answer, Call, Proxy, lock};

/// `{"alg":"HS256","typ":"JWT"}`
const HEADER: &str = "eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9";
/// The issuer that YurtHub's offline tokens name.
const ISSUER: &str = "openyurt";
/// How long a local token is valid, in seconds.
const LIFETIME: i64 = 3_600;
/// The lifetime that the kubelet is told, so that it asks again at its next pod sync and gets a real token early.
const REPORTED_LIFETIME: i64 = 60;
/// The shortest lifetime that kube-apiserver grants.
const EXCHANGE_LIFETIME: Duration = Duration::from_secs(600);

/// The claims of a local token.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Claims {
    iss: String,
    pub sub: String,
    /// Empty for the API server.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aud: Vec<String>,
    iat: i64,
    pub exp: i64,
    pod: String,
    pod_uid: String,
}

/// The token in an `Authorization` header.
pub(super) fn bearer(header: &str) -> &str {
    match header.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
        _ => "",
    }
}

/// The `exp` of a JWT, to be believed only if the cloud accepts the token.
pub(super) fn unverified_expiry(header: &str) -> Option<i64> {
    #[derive(Deserialize)]
    struct Expiry {
        exp: i64,
    }
    let payload = URL_SAFE_NO_PAD.decode(bearer(header).split('.').nth(1)?).ok()?;
    serde_json::from_slice::<Expiry>(&payload)
        .ok()
        .map(|claims| claims.exp)
}

fn sign(key: &hmac::Key, claims: &Claims) -> String {
    let signed = format!("{HEADER}.{}", URL_SAFE_NO_PAD.encode(json!(claims).to_string()));
    format!(
        "{signed}.{}",
        URL_SAFE_NO_PAD.encode(hmac::sign(key, signed.as_bytes()))
    )
}

/// The claims of the token in an `Authorization` header, if this key signed it.
pub(super) fn verify(key: &hmac::Key, header: &str) -> Option<Claims> {
    let (signed, signature) = bearer(header).rsplit_once('.')?;
    let payload = signed.strip_prefix(HEADER)?.strip_prefix('.')?;
    hmac::verify(key, signed.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).ok()?).ok()?;
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).ok()?).ok()
}

/// The `Authorization` header for the token in an answered TokenRequest.
fn header_of(answer: &Value) -> Option<HeaderValue> {
    let mut header = HeaderValue::try_from(format!("Bearer {}", answer["status"]["token"].as_str()?)).ok()?;
    header.set_sensitive(true);
    Some(header)
}

impl Proxy {
    pub(super) async fn token_request(self: &Arc<Self>, call: &Call, body: Body) -> Answer {
        let view = self.view(call, false)?;
        let body = rest::read_body(body, &call.collection.class).await?;
        let request = call.decode(&body)?;
        let subject = format!("{SERVICE_ACCOUNT}{}:{}", call.info.namespace, call.info.name);
        let audiences: Vec<String> =
            serde_json::from_value(request["spec"]["audiences"].clone()).unwrap_or_default();
        let failure = match self
            .fetch(call, call.outgoing_for_objects(body, Form::Object), BUFFER_LIMIT)
            .await
        {
            Ok(response) => {
                // The pod may first use this token when the cloud is gone.
                if audiences.is_empty()
                    && let Some(header) =
                        header_of(&serde_json::from_slice(response.body()).unwrap_or_default())
                {
                    self.remember_token(&header, &subject);
                }
                return view.forwarded_object(response);
            }
            Err(failure) => failure,
        };
        if call.collection.class != NODE_CLASS {
            return Err(failure.into());
        }
        let answer = self.issue(call, request, subject, audiences)?;
        view.object(StatusCode::CREATED, Bytes::from(answer.to_string()))
    }

    /// Answers a TokenRequest offline. As in the cloud, the node gets tokens only for the pods that are bound to it.
    fn issue(&self, call: &Call, request: Value, sub: String, aud: Vec<String>) -> Result<Value, ApiError> {
        let (namespace, account) = (call.info.namespace.as_str(), call.info.name.as_str());
        let bound = &request["spec"]["boundObjectRef"];
        let name = bound["name"].as_str().unwrap_or_default();
        let stored = self.stored_object(&collection(NODE_CLASS, "", "v1", "pods"), namespace, name);
        let pod: Value = stored
            .and_then(|pod| serde_json::from_slice(&pod.json).ok())
            .unwrap_or_default();
        let uid = pod["metadata"]["uid"].as_str().unwrap_or_default();
        if bound["kind"] != "Pod"
            || bound["uid"]
                .as_str()
                .is_some_and(|bound| !bound.is_empty() && bound != uid)
            || pod["spec"]["nodeName"] != self.config.node_name
            || pod["spec"]["serviceAccountName"] != account
        {
            return Err(unavailable(&format!(
                "the API server is unreachable, and spec.boundObjectRef names no pod on this node that uses the service account {account:?}"
            )));
        }
        let iat = self.env.now().as_second();
        let claims = Claims {
            iss: ISSUER.to_owned(),
            sub,
            aud,
            iat,
            exp: iat + LIFETIME,
            pod: name.to_owned(),
            pod_uid: uid.to_owned(),
        };
        let expires = Timestamp::from_second(iat + REPORTED_LIFETIME).unwrap_or_default();
        Ok(json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "metadata": {"name": account, "namespace": namespace},
            "spec": request["spec"],
            "status": {"token": sign(&self.token_key, &claims), "expirationTimestamp": expires.to_string()},
        }))
    }

    /// A real token for the same pod as a local one.
    pub(super) async fn exchange(&self, claims: &Arc<Claims>) -> Result<HeaderValue, Failure> {
        {
            let exchanged = &mut lock(&self.identities).exchanged;
            exchanged.retain(|_, (_, until)| *until > Instant::now());
            if let Some((header, _)) = exchanged.get(claims) {
                return Ok(header.clone());
            }
        }
        let account = claims.sub.trim_start_matches(SERVICE_ACCOUNT);
        let (namespace, name) = account.split_once(':').unwrap_or_default();
        let path = format!(
            "/api/v1/namespaces/{}/serviceaccounts/{}/token",
            encode(namespace),
            encode(name)
        );
        let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {
            "expirationSeconds": EXCHANGE_LIFETIME.as_secs(),
            "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": claims.pod, "uid": claims.pod_uid},
        }});
        let answer = match self.post(&Credential::Node, &path, &request).await {
            Err(Failure::Status(error)) if matches!(error.code, 400 | 403 | 404 | 409) => {
                return Err(Failure::Status(ApiError::new(
                    Reason::Unauthorized,
                    "Unauthorized",
                )));
            }
            other => other.map_err(Failure::unreachable)?,
        };
        let header =
            header_of(&answer).ok_or_else(|| Failure::unreachable("the TokenRequest has no token"))?;
        let entry = (header.clone(), Instant::now() + EXCHANGE_LIFETIME / 2);
        lock(&self.identities).exchanged.insert(claims.clone(), entry);
        Ok(header)
    }
}
