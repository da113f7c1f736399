//! Verifies OpenID Connect ID tokens (Core 1.0, section 3.1.3.7). The entry type is [`Oidc`].
//!
//! The key source and the allowed algorithms come from the configuration, never from a token.

mod keys;

use std::str::FromStr;
use std::sync::Arc;

use futures::future::BoxFuture;
use jsonwebtoken::Algorithm;
use kube_http::user::UserInfo;
use serde_json::Value;
use storage_api::ObjectSource;

use crate::outbound;
use keys::{KeySet, Provider};

/// How far the provider's clock may be ahead of ours, in seconds.
const CLOCK_SKEW_SECONDS: f64 = 60.0;

/// An asymmetric algorithm. With a symmetric one, any verifier could forge tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SigningAlgorithm(Algorithm);

impl FromStr for SigningAlgorithm {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let is_asymmetric = matches!(name.get(..2), Some("RS" | "PS" | "ES"));
        let algorithm = name.parse().ok().filter(|_| is_asymmetric);
        algorithm
            .map(Self)
            .ok_or("must be RS256, RS384, RS512, PS256, PS384, PS512, ES256 or ES384")
    }
}

/// The trusted OIDC provider, and the mapping from claims to users.
#[derive(Debug, Clone)]
pub struct OidcConfig {
    /// The provider's `https` URL, exactly as it appears in the `iss` claim.
    pub issuer: String,
    /// The required audience.
    pub client_id: String,
    /// The CAs of the provider's certificate, PEM; `None` for the system roots.
    pub ca_pem: Option<String>,
    /// The allowed signing algorithms.
    pub algorithms: Vec<SigningAlgorithm>,
    pub username_claim: String,
    /// The username prefix. `-` means none, and empty means `ISSUER#` for any claim but `email`.
    pub username_prefix: String,
    /// The claim with a group or a list of them, if groups are mapped.
    pub groups_claim: Option<String>,
    /// The prefix for each group.
    pub groups_prefix: String,
    /// Claims that must have these values.
    pub required_claims: Vec<(String, String)>,
}

/// Why an ID token is not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdTokenError {
    #[error("the token's algorithm, or an extension of its header, is not accepted")]
    Header,
    #[error("no known key of the provider signed the token")]
    Signature,
    #[error("the claim {0:?} is missing or not accepted")]
    Claim(String),
}

/// Verifies the tokens of one provider. The provider is contacted on the first token, never at startup.
#[derive(Debug)]
pub struct Oidc {
    config: OidcConfig,
    keys: KeySet,
}

impl Oidc {
    /// Checks the configuration.
    ///
    /// # Errors
    /// If the issuer is not an `https` URL, or the CAs are not valid certificates.
    pub fn new(config: OidcConfig, source: Arc<dyn ObjectSource>) -> Result<Self, outbound::Error> {
        let provider = Arc::new(Provider::new(&config, source)?);
        Ok(Self::with_keys(config, move || {
            Box::pin(provider.clone().fetch_jwks())
        }))
    }

    /// Like [`Oidc::new`], for a caller that has its own client. `fetch` returns the provider's JWK set.
    pub fn with_keys(
        config: OidcConfig,
        fetch: impl Fn() -> BoxFuture<'static, Option<Value>> + Send + Sync + 'static,
    ) -> Self {
        let keys = KeySet::new(fetch);
        Self { config, keys }
    }

    pub(super) fn issuer(&self) -> &str {
        &self.config.issuer
    }

    /// Returns a token's user.
    pub(super) async fn user(&self, token: &str, now: jiff::Timestamp) -> Result<UserInfo, IdTokenError> {
        Ok(self.verify(token, now).await?.0)
    }

    /// Returns a token's user and claims.
    ///
    /// # Errors
    /// Returns the first check that the token fails.
    pub async fn verify(&self, token: &str, now: jiff::Timestamp) -> Result<(UserInfo, Value), IdTokenError> {
        let header = jsonwebtoken::decode_header(token).map_err(|_| IdTokenError::Header)?;
        if header.crit.is_some() || !self.config.algorithms.contains(&SigningAlgorithm(header.alg)) {
            return Err(IdTokenError::Header);
        }
        let claims = self
            .keys
            .verify(token, &header)
            .await
            .ok_or(IdTokenError::Signature)?;
        self.config
            .check_claims(&claims, now.as_duration().as_secs_f64())?;
        Ok((self.config.user(&claims)?, claims))
    }
}

/// A claim that is one string, a list of strings, or absent.
fn string_list_claim(claim: &Value) -> Option<Vec<&str>> {
    match claim.as_array() {
        Some(items) => items.iter().map(Value::as_str).collect(),
        None if claim.is_null() => Some(Vec::new()),
        None => claim.as_str().map(|single| vec![single]),
    }
}

/// A claim that is a time. Some providers put the number in quotes.
fn time_claim(claim: &Value) -> Option<f64> {
    claim
        .as_f64()
        .or_else(|| serde_json::from_str(claim.as_str()?).ok())
}

impl OidcConfig {
    fn check_claims(&self, claims: &Value, now: f64) -> Result<(), IdTokenError> {
        let has_audience = string_list_claim(&claims["aud"])
            .is_some_and(|audiences| audiences.contains(&self.client_id.as_str()));
        let has_started = |not_before: &Value| {
            time_claim(not_before).is_some_and(|not_before| not_before <= now + CLOCK_SKEW_SECONDS)
        };
        let is_verified = claims
            .get("email_verified")
            .is_none_or(|verified| verified == true);
        let standard = [
            ("iss", claims["iss"] == self.issuer),
            ("aud", has_audience),
            (
                "exp",
                time_claim(&claims["exp"]).is_some_and(|expires_at| now < expires_at),
            ),
            ("nbf", claims.get("nbf").is_none_or(has_started)),
            ("email_verified", is_verified || self.username_claim != "email"),
        ];
        let required = self
            .required_claims
            .iter()
            .map(|(name, value)| (name.as_str(), claims[name] == *value));
        let failed = standard
            .into_iter()
            .chain(required)
            .find(|(_, is_valid)| !is_valid);
        failed.map_or(Ok(()), |(name, _)| Err(IdTokenError::Claim(name.to_owned())))
    }

    fn user(&self, claims: &Value) -> Result<UserInfo, IdTokenError> {
        let name = claims[&self.username_claim]
            .as_str()
            .filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| IdTokenError::Claim(self.username_claim.clone()))?;
        let name = match (self.username_prefix.as_str(), self.username_claim.as_str()) {
            ("-", _) | ("", "email") => name.to_owned(),
            ("", _) => format!("{}#{name}", self.issuer),
            (prefix, _) => format!("{prefix}{name}"),
        };
        let mut user = UserInfo {
            name,
            ..UserInfo::default()
        };
        if let Some(claim) = &self.groups_claim {
            let groups =
                string_list_claim(&claims[claim]).ok_or_else(|| IdTokenError::Claim(claim.clone()))?;
            user.groups = groups
                .iter()
                .map(|group| format!("{}{group}", self.groups_prefix))
                .collect();
        }
        user.set_token_id(claims["jti"].as_str().unwrap_or_default());
        Ok(user.authenticated())
    }
}

#[cfg(test)]
mod tests;
