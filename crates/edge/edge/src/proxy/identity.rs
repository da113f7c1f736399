//! Authenticates requests. The cloud identifies each token's user; the results are revalidated online and reused
//! offline.
//!
//! A credential class is the node's identity or one exact user. It decides which stored data a caller can see.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clock::MutexExt as _;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use jiff::Timestamp;
use kube_http::authn::CertificateVerifier;
use kube_http::{Peer, UserInfo};
use machinery::{ApiError, Reason};
use mirror::NODE_CLASS;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::Instant;

use super::Proxy;
use super::tokens::{self, Claims};
use super::wire::{Failure, unavailable};
use crate::listen::Listener;

/// How long an authentication or authorization result is cached before it is revalidated.
pub(super) const AUTH_CACHE_TTL: Duration = Duration::from_secs(60);
/// How long a caller waits for the revalidation of a stored result.
pub(super) const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of tokens stored for offline use. The least recently confirmed are evicted first.
const STORED_TOKENS: usize = 2_000;
/// The capacity of each in-memory cache.
const CACHE_SIZE: usize = 4_096;
/// The maximum number of tokens kept per credential class for its streams.
const TOKENS_PER_CLASS: usize = 8;
pub(super) const SERVICE_ACCOUNT: &str = "system:serviceaccount:";

/// The credential that a caller presented. It has no `Debug`, so that no token reaches a log.
#[derive(Clone, PartialEq)]
pub(super) enum Credential {
    /// No credential on the loopback listener, or the node's own certificate.
    Node,
    /// An `Authorization` header for the cloud; `expires` is in seconds since the epoch.
    Token {
        header: HeaderValue,
        expires: Option<i64>,
    },
    /// A token that this proxy issued offline. It lasts as long as its pod.
    Local(Arc<Claims>),
    /// Another verified client certificate. The proxy cannot present it to the cloud.
    Certificate(Arc<UserInfo>),
    Anonymous,
}

impl Credential {
    pub(super) fn token(mut header: HeaderValue) -> Self {
        header.set_sensitive(true);
        let expires = tokens::unverified_claims(&header)["exp"].as_i64();
        Self::Token { header, expires }
    }

    pub(super) fn has_expired(&self, now: Timestamp) -> bool {
        match self {
            Self::Token { expires, .. } => expires.is_some_and(|expires| expires <= now.as_second()),
            Self::Node | Self::Local(_) | Self::Certificate(_) | Self::Anonymous => false,
        }
    }
}

/// The in-memory credential caches.
#[derive(Default)]
pub(super) struct Identities {
    /// When the cloud last confirmed a stored result, by record key.
    confirmed: BTreeMap<String, Instant>,
    /// The tokens of each class, the most recently presented first.
    credentials: BTreeMap<String, VecDeque<Credential>>,
    /// The real tokens that local ones were exchanged for, with their expiry.
    pub exchanged: BTreeMap<Arc<Claims>, (HeaderValue, Instant)>,
    /// The verifier of client certificates, and the CA bundle that it was built from.
    verifier: Option<(String, Arc<CertificateVerifier>)>,
}

impl Identities {
    /// The credential that a class's streams use.
    pub(super) fn newest_credential(&self, class: &str, now: Timestamp) -> Option<Credential> {
        if class == NODE_CLASS {
            return Some(Credential::Node);
        }
        self.credentials
            .get(class)?
            .iter()
            .find(|credential| !credential.has_expired(now))
            .cloned()
    }

    pub(super) fn is_confirmed(&self, key: &str) -> bool {
        self.confirmed
            .get(key)
            .is_some_and(|time| time.elapsed() < AUTH_CACHE_TTL)
    }

    pub(super) fn confirm(&mut self, key: &str) {
        if self.confirmed.len() >= CACHE_SIZE {
            self.confirmed.clear();
        }
        self.confirmed.insert(key.to_owned(), Instant::now());
    }

    pub(super) fn record_credential(&mut self, class: &str, credential: &Credential) {
        let class_credentials = self.credentials.entry(class.to_owned()).or_default();
        class_credentials.retain(|other| other != credential);
        class_credentials.truncate(TOKENS_PER_CLASS - 1);
        class_credentials.push_front(credential.clone());
    }
}

/// The stored authentication result for a token.
#[derive(Serialize, Deserialize)]
struct TokenRecord {
    class: String,
    /// The day on which the cloud last accepted the token. A finer time would cost a disk write for each renewal.
    day: i64,
}

pub(super) fn fingerprint(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, bytes))
}

fn token_key(header: &HeaderValue) -> String {
    format!("token/{}", fingerprint(header.as_bytes()))
}

/// Returns a user's credential class. It includes the groups, except for service accounts, whose name implies them.
pub(super) fn class_of(name: &str, uid: &str, groups: &[String]) -> String {
    if name.starts_with(SERVICE_ACCOUNT) {
        return name.to_owned();
    }
    let mut groups = groups.to_vec();
    groups.sort();
    format!(
        "{name}#{}",
        &fingerprint(json!([uid, groups]).to_string().as_bytes())[..16]
    )
}

impl Proxy {
    /// The caller's credential and class. Without a class, a request can only be forwarded.
    pub(super) async fn authenticate(
        &self,
        headers: &HeaderMap,
        peer: &Peer,
        listener: Listener,
    ) -> Result<(Credential, Option<String>), ApiError> {
        if let Some(header) = headers.get(AUTHORIZATION).filter(|header| !header.is_empty()) {
            let authenticated = self.authenticate_token(header).await?;
            return match (self.config.tenant(), &authenticated.1) {
                (Some(tenant), Some(class))
                    if tenant != "kube-system" && class.starts_with("system:serviceaccount:kube-system:") =>
                {
                    let missing_token_error = || {
                        unavailable(&format!(
                            "the tenant namespace {tenant:?} has no token Secret for its default service account"
                        ))
                    };
                    self.authenticate_token(&self.tenant_token().await.ok_or_else(missing_token_error)?)
                        .await
                }
                // The token could be one that must be replaced with the tenant's.
                (Some(_), None) => Err(unavailable("the API server has not confirmed this token")),
                _ => Ok(authenticated),
            };
        }
        let node = (Credential::Node, Some(NODE_CLASS.to_owned()));
        if matches!(listener, Listener::Loopback) {
            return Ok(node);
        }
        if peer.certificates.is_empty() {
            return Ok((Credential::Anonymous, None));
        }
        let user = self.verifier()?.user(&peer.certificates, self.env.now());
        let user = user.map_err(|error| ApiError::new(Reason::Unauthorized, error.to_string()))?;
        if user.name.strip_prefix("system:node:") == Some(&self.config.node_name)
            && user.is_in_group("system:nodes")
        {
            return Ok(node);
        }
        let class = format!("certificate:{}", class_of(&user.name, &user.uid, &user.groups));
        Ok((Credential::Certificate(Arc::new(user)), Some(class)))
    }

    async fn authenticate_token(
        &self,
        header: &HeaderValue,
    ) -> Result<(Credential, Option<String>), ApiError> {
        let now = self.env.now();
        let unauthorized = || ApiError::new(Reason::Unauthorized, "Unauthorized");
        if let Some(claims) = tokens::verify(&self.token_key, header.to_str().unwrap_or_default()) {
            let (class, claims) = (claims.sub.clone(), Arc::new(claims));
            let credential = Credential::Local(claims.clone());
            if !self.is_valid(&claims) {
                return Err(unauthorized());
            }
            if let Ok(Err(Failure::Status(rejection))) =
                tokio::time::timeout(RENEWAL_TIMEOUT, self.exchange_local_token(&claims)).await
            {
                return Err(rejection);
            }
            self.identities.locked().record_credential(&class, &credential);
            self.resume_postponed(&class);
            return Ok((credential, Some(class)));
        }
        let (credential, key) = (Credential::token(header.clone()), token_key(header));
        let mut class = self.stored_class(header).filter(|_| !credential.has_expired(now));
        let is_current = class.is_some() && self.identities.locked().is_confirmed(&key);
        if !is_current && self.cloud.is_online() {
            let time_limit = if class.is_some() {
                RENEWAL_TIMEOUT
            } else {
                Duration::from_secs(20)
            };
            match tokio::time::timeout(time_limit, self.resolve_class(&credential, header)).await {
                Ok(Ok(resolved_class)) => {
                    self.store_token_class(header, &resolved_class);
                    self.identities.locked().confirm(&key);
                    class = Some(resolved_class);
                }
                Ok(Err(Failure::Status(error))) if error.code == 401 => {
                    self.discard_credential(class.as_deref().unwrap_or_default(), &credential);
                    return Err(error);
                }
                Ok(Err(_)) | Err(_) => {}
            }
        } else if credential.has_expired(now) {
            return Err(unauthorized());
        }
        if let Some(class) = &class {
            self.identities.locked().record_credential(class, &credential);
            self.resume_postponed(class);
        }
        Ok((credential, class))
    }

    /// Resolves a token's credential class through the cloud. SelfSubjectReview exists since Kubernetes 1.28; a node
    /// may use TokenReview.
    async fn resolve_class(&self, credential: &Credential, header: &HeaderValue) -> Result<String, Failure> {
        const API: &str = "/apis/authentication.k8s.io/v1";
        let object = |kind: &str| json!({"apiVersion": "authentication.k8s.io/v1", "kind": kind});
        let user = match self
            .post(
                credential,
                &format!("{API}/selfsubjectreviews"),
                &object("SelfSubjectReview"),
            )
            .await
        {
            Ok(mut review) => review["status"]["userInfo"].take(),
            Err(Failure::Status(error)) if matches!(error.code, 403 | 404) => {
                let mut review = object("TokenReview");
                review["spec"] = json!({"token": tokens::bearer(header.to_str().unwrap_or_default())});
                let review = self
                    .post(&Credential::Node, &format!("{API}/tokenreviews"), &review)
                    .await;
                review.map_err(Failure::unreachable)?["status"]["user"].take()
            }
            Err(failure) => return Err(failure),
        };
        let groups: Vec<String> = serde_json::from_value(user["groups"].clone()).unwrap_or_default();
        match user["username"].as_str() {
            Some(name) if !name.is_empty() && name != "system:anonymous" => {
                Ok(class_of(name, user["uid"].as_str().unwrap_or_default(), &groups))
            }
            _ => Err(Failure::unreachable("the token has no user")),
        }
    }

    /// Returns a token's credential class as of when the cloud last accepted or issued it.
    pub(super) fn stored_class(&self, header: &HeaderValue) -> Option<String> {
        let record = self.mirror.record(&token_key(header))?;
        Some(serde_json::from_slice::<TokenRecord>(&record).ok()?.class)
    }

    /// Stores a token's credential class under the token's hash.
    pub(super) fn store_token_class(&self, header: &HeaderValue, class: &str) {
        let key = token_key(header);
        if self.mirror.record(&key).is_none() {
            let stored = self.mirror.records("token/");
            let day =
                |bytes: &[u8]| serde_json::from_slice::<TokenRecord>(bytes).map_or(0, |record| record.day);
            if stored.len() >= STORED_TOKENS
                && let Some((oldest, _)) = stored.iter().min_by_key(|(_, bytes)| day(bytes))
            {
                self.mirror.remove_record(oldest);
            }
        }
        let record = TokenRecord {
            class: class.to_owned(),
            day: self.env.now().as_second() / 86_400,
        };
        self.mirror.put_record(&key, json!(record).to_string().as_bytes());
    }

    /// Evicts a credential that the cloud has rejected.
    pub(super) fn discard_credential(&self, class: &str, credential: &Credential) {
        let mut identities = self.identities.locked();
        if let Some(class_credentials) = identities.credentials.get_mut(class) {
            class_credentials.retain(|other| other != credential);
        }
        match credential {
            Credential::Token { header, .. } => drop(self.mirror.remove_record(&token_key(header))),
            Credential::Local(claims) => drop(identities.exchanged.remove(claims)),
            Credential::Node | Credential::Certificate(_) | Credential::Anonymous => {}
        }
    }

    fn verifier(&self) -> Result<Arc<CertificateVerifier>, ApiError> {
        let pem = self
            .config
            .client_ca_pem
            .clone()
            .unwrap_or_else(|| self.cloud.ca_pem());
        let mut identities = self.identities.locked();
        if let Some((_, verifier)) = identities
            .verifier
            .as_ref()
            .filter(|(cached_pem, _)| *cached_pem == pem)
        {
            return Ok(verifier.clone());
        }
        let verifier =
            CertificateVerifier::new(&pem).map_err(|error| ApiError::internal(error.to_string()))?;
        Ok(identities.verifier.insert((pem, Arc::new(verifier))).1.clone())
    }
}
