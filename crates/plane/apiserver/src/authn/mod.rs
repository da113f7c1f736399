//! Authenticates a request by front proxy, client certificate or bearer token, or as anonymous. Reads objects only
//! through the source and does no authorization. The entry type is [`Authenticator`].

mod bearer;
pub(crate) mod bootstrap;
mod filter;
pub mod fuzz;
mod oidc;

use std::sync::{Arc, RwLock};

use clock::{Env, RwLockExt as _};
use http::HeaderMap;
use kube_http::authn::{CertificateVerifier, FrontProxy, take_token, unauthorized};
use kube_http::pki::PkiError;
use kube_http::user::{Peer, UserInfo};
use machinery::{ApiError, Reason};
use storage_api::{Key, ObjectSource};
use tokio::sync::mpsc;

use crate::tokens::{TokenError, TokenKeys};

pub(crate) use bearer::{LAST_USED_LABEL, utc_date};
pub use filter::AuthFilter;
pub use oidc::{IdTokenError, Oidc, OidcConfig, SigningAlgorithm};

#[derive(Debug)]
pub struct Config {
    /// The source of ServiceAccounts and Secrets.
    pub source: Arc<dyn ObjectSource>,
    /// Wall time.
    pub env: Env,
    pub tokens: Arc<TokenKeys>,
    /// The CAs of client certificates, PEM; `None` accepts none.
    pub client_cas_pem: Option<String>,
    /// The front proxies to trust; `None` trusts none.
    pub front_proxy: Option<FrontProxy>,
    /// Whether a request without credentials is `system:anonymous` (the Kubernetes default) or rejected.
    pub anonymous: Anonymous,
}

/// How to handle a request without credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Anonymous {
    /// Authenticate it as `system:anonymous`, which has few permissions.
    #[default]
    Allowed,
    /// Reject it with 401.
    Rejected,
}

/// Why a credential was not accepted. The reason appears only in logs and TokenReviews. The client gets a plain 401,
/// or a 503 if the credential could not be looked up.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AuthError {
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error("the token type is not recognized")]
    UnknownToken,
    #[error("oidc: {0}")]
    Oidc(#[from] oidc::IdTokenError),
    #[error("the bootstrap token {0}")]
    Bootstrap(&'static str),
    #[error(transparent)]
    Peer(#[from] kube_http::authn::AuthnError),
    #[error("the object store is unavailable: {0}")]
    Source(String),
}

impl AuthError {
    /// The message for a TokenReview. It reveals nothing that helps to guess a bootstrap token.
    pub(crate) fn review_message(&self) -> String {
        if matches!(self, Self::UnknownToken | Self::Bootstrap(_)) {
            return "invalid bearer token".to_owned();
        }
        format!("[invalid bearer token, {self}]")
    }

    /// Whether the lookup failed, so that the credential may still be valid.
    pub(crate) fn is_inconclusive(&self) -> bool {
        match self {
            Self::Source(_) => true,
            Self::Token(_) | Self::Oidc(_) | Self::UnknownToken | Self::Bootstrap(_) | Self::Peer(_) => false,
        }
    }
}

/// Authenticates requests.
#[derive(Debug)]
pub struct Authenticator {
    source: Arc<dyn ObjectSource>,
    env: Env,
    tokens: Arc<TokenKeys>,
    certificate_verifier: RwLock<Option<Arc<CertificateVerifier>>>,
    front_proxy: Option<FrontProxy>,
    anonymous: Anonymous,
    oidc: Option<Oidc>,
    /// Receives the keys of Secrets whose tokens are used.
    token_use_sender: RwLock<Option<mpsc::Sender<Key>>>,
}

/// A verified token's user, and the requested audiences that it is valid for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TokenIdentity {
    pub(crate) user: UserInfo,
    pub(crate) audiences: Vec<String>,
}

impl Authenticator {
    /// Checks the configuration.
    ///
    /// # Errors
    /// [`PkiError`] if the CAs are not valid certificates.
    pub fn new(config: Config) -> Result<Self, PkiError> {
        let Config {
            source,
            env,
            tokens,
            client_cas_pem,
            front_proxy,
            anonymous,
        } = config;
        let verifier = client_cas_pem
            .map(|pem| CertificateVerifier::new(&pem).map(Arc::new))
            .transpose()?;
        Ok(Self {
            source,
            env,
            tokens,
            certificate_verifier: RwLock::new(verifier),
            front_proxy,
            anonymous,
            oidc: None,
            token_use_sender: RwLock::default(),
        })
    }

    /// Accepts the ID tokens of a provider too.
    pub fn set_oidc(&mut self, oidc: Oidc) {
        self.oidc = Some(oidc);
    }

    /// Sets the channel for reporting token use. When a Secret's token is used and the Secret's last-used label is
    /// outdated, its key is sent to `sender`. Reports are dropped while the channel is full.
    pub(crate) fn report_token_uses(&self, sender: mpsc::Sender<Key>) {
        *self.token_use_sender.write_locked() = Some(sender);
    }

    /// Replaces the trusted client CAs (PEM).
    ///
    /// # Errors
    /// [`PkiError`] for invalid certificates; the previous CAs then stay in effect.
    pub fn set_client_cas(&self, client_cas_pem: &str) -> Result<(), PkiError> {
        let verifier = Arc::new(CertificateVerifier::new(client_cas_pem)?);
        *self.certificate_verifier.write_locked() = Some(verifier);
        Ok(())
    }

    fn certificate_verifier(&self) -> Option<Arc<CertificateVerifier>> {
        self.certificate_verifier.read_locked().clone()
    }

    pub fn tokens(&self) -> &Arc<TokenKeys> {
        &self.tokens
    }

    /// Returns a request's user. Strips the credential headers, so that later handlers cannot leak them.
    ///
    /// # Errors
    /// 401 for any invalid credential. 503 if the source could not be read: a 401 would make clients discard a
    /// credential that may be valid.
    pub async fn authenticate(&self, peer: &Peer, headers: &mut HeaderMap) -> Result<UserInfo, ApiError> {
        match self.identify(peer, headers).await {
            Ok(user) => Ok(user),
            Err(failures) => {
                for failure in &failures {
                    tracing::debug!(error = %failure, "a credential was refused");
                }
                Err(if failures.iter().any(AuthError::is_inconclusive) {
                    unavailable()
                } else {
                    unauthorized()
                })
            }
        }
    }

    async fn identify(&self, peer: &Peer, headers: &mut HeaderMap) -> Result<UserInfo, Vec<AuthError>> {
        let mut failures = Vec::new();
        let now = self.env.now();
        let token = take_token(headers);
        if let Some(front_proxy) = &self.front_proxy {
            // These headers are trusted only together with a front-proxy client certificate.
            let proxy_headers = front_proxy.headers().take(headers);
            if let Some(proxy_headers) = proxy_headers.transpose()
                && front_proxy.is_trusted(peer, now)
            {
                return proxy_headers.map_err(|failure| vec![failure.into()]);
            }
        }
        if let (Some(verifier), false) = (self.certificate_verifier(), peer.certificates.is_empty()) {
            match verifier.user(&peer.certificates, now) {
                Ok(user) => return Ok(user),
                Err(failure) => failures.push(failure.into()),
            }
        }
        if let Some(token) = token {
            match self.authenticate_token(&token, self.tokens.audiences()).await {
                Ok(authenticated) => return Ok(authenticated.user),
                Err(failure) => failures.push(failure),
            }
        }
        if failures.is_empty() && self.anonymous == Anonymous::Allowed {
            return Ok(UserInfo::anonymous());
        }
        Err(failures)
    }
}

/// The 503 for a failed credential lookup. It reveals nothing about the credential.
pub(crate) fn unavailable() -> ApiError {
    ApiError::new(
        Reason::ServiceUnavailable,
        "credentials cannot be checked, the object store is unavailable",
    )
}

#[cfg(test)]
mod tests;
