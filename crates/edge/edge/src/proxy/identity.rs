//! Authenticates requests. The cloud identifies each token's user; the results are revalidated online and reused
//! offline.
//!
//! A principal is the node's identity or one exact user. It decides which stored data a caller can see.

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
use mirror::NODE_PRINCIPAL;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::Instant;

use super::Proxy;
use super::tokens::{self, LocalTokenClaims};
use super::wire::{UpstreamError, unavailable};
use crate::listen::Listener;

/// How long an authentication or authorization result is cached before it is revalidated.
pub(super) const AUTH_CACHE_TTL: Duration = Duration::from_secs(60);
/// How long a caller waits for the revalidation of a stored result.
pub(super) const REVALIDATION_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of tokens stored for offline use. The least recently confirmed are evicted first.
const STORED_TOKENS: usize = 2_000;
/// The capacity of each in-memory cache.
const CACHE_SIZE: usize = 4_096;
/// The maximum number of tokens kept per principal for its streams.
const TOKENS_PER_PRINCIPAL: usize = 8;
pub(super) const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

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
    LocalToken(Arc<LocalTokenClaims>),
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
            Self::Node | Self::LocalToken(_) | Self::Certificate(_) | Self::Anonymous => false,
        }
    }
}

/// The in-memory credential caches.
#[derive(Default)]
pub(super) struct AuthCache {
    /// When the cloud last confirmed a stored result, by cache key.
    confirmed_at: BTreeMap<String, Instant>,
    /// The tokens of each principal, the most recently presented first.
    credentials: BTreeMap<String, VecDeque<Credential>>,
    /// The real tokens that local ones were exchanged for, with their expiry.
    pub exchanged_tokens: BTreeMap<Arc<LocalTokenClaims>, (HeaderValue, Instant)>,
    /// The verifier of client certificates, and the CA bundle that it was built from.
    verifier: Option<(String, Arc<CertificateVerifier>)>,
}

impl AuthCache {
    /// Returns the credential for a principal's streams: its most recently presented token that has not expired, or
    /// the node's own credential.
    pub(super) fn newest_credential(&self, principal: &str, now: Timestamp) -> Option<Credential> {
        if principal == NODE_PRINCIPAL {
            return Some(Credential::Node);
        }
        self.credentials
            .get(principal)?
            .iter()
            .find(|credential| !credential.has_expired(now))
            .cloned()
    }

    pub(super) fn is_recently_confirmed(&self, key: &str) -> bool {
        self.confirmed_at
            .get(key)
            .is_some_and(|time| time.elapsed() < AUTH_CACHE_TTL)
    }

    pub(super) fn mark_confirmed(&mut self, key: &str) {
        if self.confirmed_at.len() >= CACHE_SIZE {
            self.confirmed_at.clear();
        }
        self.confirmed_at.insert(key.to_owned(), Instant::now());
    }

    pub(super) fn record_credential(&mut self, principal: &str, credential: &Credential) {
        let principal_credentials = self.credentials.entry(principal.to_owned()).or_default();
        principal_credentials.retain(|other| other != credential);
        principal_credentials.truncate(TOKENS_PER_PRINCIPAL - 1);
        principal_credentials.push_front(credential.clone());
    }
}

/// The stored authentication result for a token.
#[derive(Serialize, Deserialize)]
struct CachedToken {
    #[serde(rename = "class")]
    principal: String,
    /// The day on which the cloud last accepted the token. A finer time would cost a disk write for each renewal.
    day: i64,
}

pub(super) fn fingerprint(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, bytes))
}

fn token_key(header: &HeaderValue) -> String {
    format!("token/{}", fingerprint(header.as_bytes()))
}

/// Returns a user's principal. It includes the groups, except for service accounts, whose name implies them.
pub(super) fn principal_of(name: &str, uid: &str, groups: &[String]) -> String {
    if name.starts_with(SERVICE_ACCOUNT_PREFIX) {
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
    /// The caller's credential and principal. Without a principal, a request can only be forwarded.
    pub(super) async fn authenticate(
        &self,
        headers: &HeaderMap,
        peer: &Peer,
        listener: Listener,
    ) -> Result<(Credential, Option<String>), ApiError> {
        if let Some(header) = headers.get(AUTHORIZATION).filter(|header| !header.is_empty()) {
            let authenticated = self.authenticate_token(header).await?;
            let (_, principal) = &authenticated;
            return match (self.config.tenant(), principal) {
                (Some(tenant), Some(principal))
                    if tenant != "kube-system"
                        && principal.starts_with("system:serviceaccount:kube-system:") =>
                {
                    let missing_token_error = || {
                        unavailable(&format!(
                            "the tenant namespace {tenant:?} has no token Secret for its default service account"
                        ))
                    };
                    self.authenticate_token(&self.tenant_token().await.ok_or_else(missing_token_error)?)
                        .await
                }
                // The token may be one that must be replaced with the tenant's service account token.
                (Some(_), None) => Err(unavailable("the API server has not confirmed this token")),
                _ => Ok(authenticated),
            };
        }
        let node = (Credential::Node, Some(NODE_PRINCIPAL.to_owned()));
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
        let principal = format!(
            "certificate:{}",
            principal_of(&user.name, &user.uid, &user.groups)
        );
        Ok((Credential::Certificate(Arc::new(user)), Some(principal)))
    }

    async fn authenticate_token(
        &self,
        header: &HeaderValue,
    ) -> Result<(Credential, Option<String>), ApiError> {
        let now = self.env.now();
        let unauthorized = || ApiError::new(Reason::Unauthorized, "Unauthorized");
        if let Some(claims) = tokens::verify(&self.token_key, header.to_str().unwrap_or_default()) {
            let (principal, claims) = (claims.sub.clone(), Arc::new(claims));
            let credential = Credential::LocalToken(claims.clone());
            if !self.is_local_token_valid(&claims) {
                return Err(unauthorized());
            }
            if let Ok(Err(UpstreamError::Status(rejection))) =
                tokio::time::timeout(REVALIDATION_TIMEOUT, self.exchange_local_token(&claims)).await
            {
                return Err(rejection);
            }
            self.auth_cache
                .locked()
                .record_credential(&principal, &credential);
            self.resume_postponed(&principal);
            return Ok((credential, Some(principal)));
        }
        let (credential, key) = (Credential::token(header.clone()), token_key(header));
        let mut principal = self
            .stored_principal(header)
            .filter(|_| !credential.has_expired(now));
        let is_current = principal.is_some() && self.auth_cache.locked().is_recently_confirmed(&key);
        if !is_current && self.cloud.is_online() {
            let time_limit = if principal.is_some() {
                REVALIDATION_TIMEOUT
            } else {
                Duration::from_secs(20)
            };
            match tokio::time::timeout(time_limit, self.resolve_principal(&credential, header)).await {
                Ok(Ok(resolved_principal)) => {
                    self.store_token_principal(header, &resolved_principal);
                    self.auth_cache.locked().mark_confirmed(&key);
                    principal = Some(resolved_principal);
                }
                Ok(Err(UpstreamError::Status(error))) if error.code == 401 => {
                    self.discard_credential(principal.as_deref().unwrap_or_default(), &credential);
                    return Err(error);
                }
                Ok(Err(_)) | Err(_) => {}
            }
        } else if credential.has_expired(now) {
            return Err(unauthorized());
        }
        if let Some(principal) = &principal {
            self.auth_cache.locked().record_credential(principal, &credential);
            self.resume_postponed(principal);
        }
        Ok((credential, principal))
    }

    /// Resolves a token's principal through the cloud. SelfSubjectReview exists since Kubernetes 1.28; a node
    /// may use TokenReview.
    async fn resolve_principal(
        &self,
        credential: &Credential,
        header: &HeaderValue,
    ) -> Result<String, UpstreamError> {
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
            Err(UpstreamError::Status(error)) if matches!(error.code, 403 | 404) => {
                let mut review = object("TokenReview");
                review["spec"] = json!({"token": tokens::bearer(header.to_str().unwrap_or_default())});
                let review = self
                    .post(&Credential::Node, &format!("{API}/tokenreviews"), &review)
                    .await;
                review.map_err(UpstreamError::unreachable)?["status"]["user"].take()
            }
            Err(failure) => return Err(failure),
        };
        let groups: Vec<String> = serde_json::from_value(user["groups"].clone()).unwrap_or_default();
        match user["username"].as_str() {
            Some(name) if !name.is_empty() && name != "system:anonymous" => Ok(principal_of(
                name,
                user["uid"].as_str().unwrap_or_default(),
                &groups,
            )),
            _ => Err(UpstreamError::unreachable("the token has no user")),
        }
    }

    /// Returns a token's principal as of when the cloud last accepted or issued it.
    pub(super) fn stored_principal(&self, header: &HeaderValue) -> Option<String> {
        let entry = self.mirror.cache_get(&token_key(header))?;
        Some(serde_json::from_slice::<CachedToken>(&entry).ok()?.principal)
    }

    /// Stores a token's principal under the token's hash.
    pub(super) fn store_token_principal(&self, header: &HeaderValue, principal: &str) {
        let key = token_key(header);
        if self.mirror.cache_get(&key).is_none() {
            let stored = self.mirror.cache_entries("token/");
            let day =
                |bytes: &[u8]| serde_json::from_slice::<CachedToken>(bytes).map_or(0, |entry| entry.day);
            if stored.len() >= STORED_TOKENS
                && let Some((oldest, _)) = stored.iter().min_by_key(|(_, bytes)| day(bytes))
            {
                self.mirror.cache_remove(oldest);
            }
        }
        let entry = CachedToken {
            principal: principal.to_owned(),
            day: self.env.now().as_second() / 86_400,
        };
        self.mirror.cache_put(&key, json!(entry).to_string().as_bytes());
    }

    /// Evicts a credential that the cloud has rejected.
    pub(super) fn discard_credential(&self, principal: &str, credential: &Credential) {
        let mut auth_cache = self.auth_cache.locked();
        if let Some(principal_credentials) = auth_cache.credentials.get_mut(principal) {
            principal_credentials.retain(|other| other != credential);
        }
        match credential {
            Credential::Token { header, .. } => drop(self.mirror.cache_remove(&token_key(header))),
            Credential::LocalToken(claims) => drop(auth_cache.exchanged_tokens.remove(claims)),
            Credential::Node | Credential::Certificate(_) | Credential::Anonymous => {}
        }
    }

    fn verifier(&self) -> Result<Arc<CertificateVerifier>, ApiError> {
        let pem = self
            .config
            .client_ca_pem
            .clone()
            .unwrap_or_else(|| self.cloud.ca_pem());
        let mut auth_cache = self.auth_cache.locked();
        if let Some((_, verifier)) = auth_cache
            .verifier
            .as_ref()
            .filter(|(cached_pem, _)| *cached_pem == pem)
        {
            return Ok(verifier.clone());
        }
        let verifier =
            CertificateVerifier::new(&pem).map_err(|error| ApiError::internal(error.to_string()))?;
        Ok(auth_cache.verifier.insert((pem, Arc::new(verifier))).1.clone())
    }
}
