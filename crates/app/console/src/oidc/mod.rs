//! Sign-in by OpenID Connect: the authorization code flow with PKCE, and the refresh that notices a removed user or
//! group. `oauth2` speaks the protocol, and ID tokens are verified and mapped to users as by the API server.

mod http;
#[cfg(test)]
mod provider_tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use apiserver::authn::{Oidc, OidcConfig};
use clock::{Env, MutexExt as _};
use jiff::{SignedDuration, Timestamp};
use kube_http::UserInfo;
use machinery::json::{strings, text};
use machinery::{ApiError, Reason};
use oauth2::basic::{
    BasicErrorResponse, BasicErrorResponseType, BasicRevocationErrorResponse,
    BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::{
    AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointNotSet, EndpointSet,
    ExtraTokenFields, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RefreshToken, RequestTokenError,
    Scope, StandardRevocableToken, StandardTokenResponse, TokenResponse as _, TokenUrl,
};
use runtime::Chain;
use serde_json::Value;

use self::http::{Http, unavailable};
use crate::Origin;
use crate::refresh_cache::{RefreshCache, RefreshPolicy};
use crate::sessions::digest;

/// Requested by default, if the provider lists them. Providers refuse scopes that they do not know.
const USEFUL_SCOPES: [&str; 4] = ["email", "profile", "groups", "offline_access"];
/// With the staleness that the cache allows, a change at the provider takes effect within a minute.
const REFRESH: RefreshPolicy = RefreshPolicy {
    interval: Duration::from_secs(30),
    max_wait: Duration::from_secs(30),
};
/// After a refresh that failed.
const RETRY: RefreshPolicy = RefreshPolicy {
    interval: Duration::from_secs(3),
    ..REFRESH
};
/// Each is a header of every request to the hub.
const MAX_GROUPS: usize = 200;
/// How long a refresh without a new ID token vouches for a user.
const CONFIRMATION_LIFETIME: SignedDuration = SignedDuration::from_mins(5);

#[derive(Debug, Clone)]
pub struct OidcSettings {
    /// The issuer, the client ID, and how claims map to a user.
    pub tokens: OidcConfig,
    /// Read at each use, so that it can be rotated. `None` for a public client.
    pub client_secret_file: Option<PathBuf>,
    /// The scopes besides `openid`; empty for the default.
    pub scopes: Vec<String>,
    /// If not empty, a user keeps only these groups. One that ends in `*` is a prefix.
    pub groups: Vec<String>,
}

/// A user of the hub.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Identity {
    pub(crate) name: String,
    pub(crate) groups: Vec<String>,
    /// Whether the provider left the groups out and referred to another source, as Entra ID does above 200.
    pub(crate) has_group_overage: bool,
}

impl Identity {
    /// A provider must not be able to name one of Kubernetes' own users or groups, also not by whitespace that HTTP
    /// drops from a header.
    fn new(mut user: UserInfo, kept_groups: &[String]) -> Option<Self> {
        let is_usable = |it: &String| {
            !it.is_empty() && it.trim() == it && !it.starts_with("system:") && !it.contains(char::is_control)
        };
        let matches = |group: &str, it: &String| {
            it.strip_suffix('*')
                .map_or(group == it, |it| group.starts_with(it))
        };
        user.groups
            .retain(|group| kept_groups.is_empty() || kept_groups.iter().any(|it| matches(group, it)));
        let mut groups = Vec::from_iter(user.groups.into_iter().filter(is_usable));
        groups.sort();
        // The hub's proxy trusts the user `clusternet` with any cluster.
        (is_usable(&user.name) && user.name != "clusternet").then_some(Self {
            name: user.name,
            groups,
            has_group_overage: false,
        })
    }

    /// Explains a refusal by what the provider has sent.
    pub(crate) fn describe(&self) -> String {
        let groups = match &self.groups[..] {
[] if self.has_group_overage => "no groups, because you are in too many for the provider's token (a group overage). Ask its administrator to send only the groups that are assigned to this application".to_owned(),
[] => "no groups. If you expected some, ask the console's administrator to check the scopes, --oidc-groups-claim and --oidc-groups".to_owned(),
groups => format!("the groups {}", groups.join(", ")),
};
        format!("You are signed in as {} with {groups}.", self.name)
    }
}

#[derive(Debug, Clone, serde::Deserialize, serde::Serialize)]
struct IdToken {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdToken {}

type Tokens = StandardTokenResponse<IdToken, BasicTokenType>;
type TokenError = RequestTokenError<ApiError, BasicErrorResponse>;
type Client = oauth2::Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointSet,
>;

/// What the provider last said about a session's user.
#[derive(Clone)]
struct Grant {
    identity: Identity,
    subject: String,
    expires: Timestamp,
    refresh_token: Option<RefreshToken>,
    auth_type: AuthType,
    last_refresh: Refresh,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Refresh {
    Succeeded,
    /// The provider gave no verdict.
    Failed,
    /// Dex keeps one refresh token for each user, and has given it to a later sign-in.
    Replaced,
}

/// The start of a sign-in. The browser keeps `state` and `verifier` until it returns.
pub(crate) struct Authorization {
    pub(crate) url: String,
    pub(crate) state: String,
    pub(crate) verifier: String,
}

pub(crate) struct Provider {
    settings: OidcSettings,
    redirect_url: RedirectUrl,
    http: Arc<Http>,
    verifier: Oidc,
    /// Set once a sign-in got no refresh token. The standard ties `offline_access` to `prompt=consent` (Core 1.0,
    /// section 11), but most providers do not need it, and would then ask at every sign-in.
    needs_consent: AtomicBool,
    /// Set once the provider has refused `offline_access`. Keycloak does for users without its role of that name, and
    /// issues refresh tokens all the same.
    refuses_offline: AtomicBool,
    /// The latest sign-in of each subject.
    sign_ins: Mutex<BTreeMap<String, Weak<SignIn>>>,
    metadata: RefreshCache<Result<Arc<Value>, ApiError>>,
    env: Env,
}

async fn discover(http: &Http, issuer: &str) -> Result<Value, ApiError> {
    let url = format!(
        "{}/.well-known/openid-configuration",
        issuer.trim_end_matches('/')
    );
    let metadata = http.json(&url, None).await?;
    if metadata["issuer"] != issuer {
        return Err(unavailable(format!(
            "{url} names the issuer {}, not {issuer:?}",
            metadata["issuer"]
        )));
    }
    Ok(metadata)
}

fn refused(message: String) -> ApiError {
    ApiError::new(Reason::Forbidden, message)
}

/// Never includes a response's body, which may hold tokens.
fn describe(error: &TokenError) -> String {
    match error {
        RequestTokenError::ServerResponse(response) => {
            format!("the provider refused the token request: {response}")
        }
        RequestTokenError::Request(error) => error.message.clone(),
        RequestTokenError::Parse(..) | RequestTokenError::Other(_) => {
            "the provider's token response is not valid".to_owned()
        }
    }
}

impl Provider {
    /// Checks the settings without a request, so that the console starts while the provider is down.
    pub(crate) fn new(settings: OidcSettings, console: &Origin, env: Env) -> Result<Arc<Self>, ApiError> {
        let (http, issuer) = (
            Arc::new(Http::new(settings.tokens.ca_pem.as_deref())),
            settings.tokens.issuer.clone(),
        );
        http.client(
            &issuer
                .parse()
                .map_err(|error| unavailable(format!("issuer {issuer:?}: {error}")))?,
        )?;
        let key_client = http.clone();
        let verifier = Oidc::with_keys(settings.tokens.clone(), move || {
            let (http, issuer) = (key_client.clone(), issuer.clone());
            Box::pin(async move {
                let keys = async {
                    http.json(text(&discover(&http, &issuer).await?["jwks_uri"]), None)
                        .await
                };
                let log = |error: &ApiError| {
                    tracing::warn!(error = error.message, "cannot read the OIDC provider's keys")
                };
                keys.await.inspect_err(log).ok()
            })
        });
        let redirect_url = RedirectUrl::new(format!("{console}/callback"));
        let provider = Self {
            redirect_url: redirect_url.map_err(|error| unavailable(format!("{console}: {error}")))?,
            metadata: RefreshCache::default(),
            needs_consent: false.into(),
            refuses_offline: false.into(),
            sign_ins: Mutex::default(),
            settings,
            http,
            verifier,
            env,
        };
        provider.client_secret()?;
        Ok(Arc::new(provider))
    }

    fn client_secret(&self) -> Result<Option<ClientSecret>, ApiError> {
        let Some(path) = &self.settings.client_secret_file else {
            return Ok(None);
        };
        let unreadable =
            |problem: String| unavailable(format!("cannot read the client secret {path:?}: {problem}"));
        let bytes = std::fs::read(path).map_err(|error| unreadable(error.to_string()))?;
        let secret = machinery::encoding::decode(&bytes).map_err(|error| unreadable(error.to_string()))?;
        Ok(Some(secret.trim().to_owned())
            .filter(|it| !it.is_empty())
            .map(ClientSecret::new))
    }

    async fn client(&self) -> Result<(Client, Arc<Value>), ApiError> {
        let (http, issuer) = (self.http.clone(), self.settings.tokens.issuer.clone());
        let load = |_| async move { discover(&http, &issuer).await.map(Arc::new) };
        let policy = RefreshPolicy {
            interval: Duration::from_secs(5),
            ..REFRESH
        };
        let metadata = self.metadata.get(String::new(), policy, load).await;
        let metadata = metadata.ok_or_else(|| unavailable("the provider does not respond"))??;
        let endpoint = |field: &str| text(&metadata[field]).to_owned();
        let invalid = |error| unavailable(format!("the provider's endpoints are not valid: {error}"));
        let client: Client = oauth2::Client::new(ClientId::new(self.settings.tokens.client_id.clone()))
            .set_auth_uri(AuthUrl::new(endpoint("authorization_endpoint")).map_err(invalid)?)
            .set_token_uri(TokenUrl::new(endpoint("token_endpoint")).map_err(invalid)?)
            .set_redirect_uri(self.redirect_url.clone());
        Ok((
            self.client_secret()?
                .into_iter()
                .fold(client, Client::set_client_secret),
            metadata,
        ))
    }

    pub(crate) async fn authorize(&self) -> Result<Authorization, ApiError> {
        let (client, metadata) = self.client().await?;
        let listed = &metadata["scopes_supported"];
        let is_offered = |scope: &&str| {
            strings(listed).any(|it| it == *scope) || listed.is_null() && ["email", "profile"].contains(scope)
        };
        let mut scopes = self.settings.scopes.clone();
        if scopes.is_empty() {
            scopes.extend(USEFUL_SCOPES.into_iter().filter(is_offered).map(str::to_owned));
            scopes.retain(|it| it != "offline_access" || !self.refuses_offline.load(Ordering::Relaxed));
        }
        scopes.retain(|it| it != "openid");
        scopes.insert(0, "openid".to_owned());
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let mut request = client.authorize_url(CsrfToken::new_random);
        let has_offline_scope = scopes.iter().any(|it| it == "offline_access");
        // Google has this parameter in place of that scope. Others ignore it (RFC 6749, section 3.1).
        let has_access_type = !has_offline_scope && !is_offered(&"offline_access");
        if has_access_type {
            request = request.add_extra_param("access_type", "offline");
        }
        if self.needs_consent.load(Ordering::Relaxed) && (has_offline_scope || has_access_type) {
            request = request.add_extra_param("prompt", "consent");
        }
        let (url, state) = request
            .add_scopes(scopes.into_iter().map(Scope::new))
            .add_extra_param("nonce", nonce(verifier.secret()))
            .set_pkce_challenge(challenge)
            .url();
        Ok(Authorization {
            url: url.into(),
            state: state.into_secret(),
            verifier: verifier.into_secret(),
        })
    }

    /// Completes a sign-in. `None` if it should be repeated, to ask for consent or without `offline_access`.
    pub(crate) async fn exchange(
        self: &Arc<Self>,
        code: &str,
        verifier: &str,
    ) -> Result<Option<Arc<SignIn>>, ApiError> {
        use BasicErrorResponseType::{InvalidClient, InvalidRequest, UnauthorizedClient};
        let (client, _) = self.client().await?;
        let mut auth_type = AuthType::BasicAuth;
        let tokens = loop {
            let client = client.clone().set_auth_type(auth_type.clone());
            let request = client.exchange_code(AuthorizationCode::new(code.to_owned()));
            let request = request.set_pkce_verifier(PkceCodeVerifier::new(verifier.to_owned()));
            match request.request_async(&*self.http).await {
                // Discovery does not say which method a client is registered for.
                Err(RequestTokenError::ServerResponse(response))
                    if matches!(auth_type, AuthType::BasicAuth)
                        && matches!(
                            response.error(),
                            InvalidClient | InvalidRequest | UnauthorizedClient
                        ) =>
                {
                    auth_type = AuthType::RequestBody;
                }
                // Any other refusal has spent the code.
                Err(RequestTokenError::ServerResponse(response))
                    if response.error().as_ref() == "not_allowed"
                        && self.settings.scopes.is_empty()
                        && !self.refuses_offline.swap(true, Ordering::Relaxed) =>
                {
                    return Ok(None);
                }
                outcome => break outcome.map_err(|error| refused(describe(&error)))?,
            }
        };
        let id_token = tokens.extra_fields().id_token.as_deref();
        let id_token = id_token.ok_or_else(|| refused("the provider returned no ID token".to_owned()))?;
        let (identity, claims) = self.verify(id_token, &tokens, &[]).await?;
        if claims["nonce"] != nonce(verifier) {
            return Err(refused("the ID token belongs to another sign-in".to_owned()));
        }
        if tokens.refresh_token().is_none() {
            if !self.needs_consent.swap(true, Ordering::Relaxed) {
                return Ok(None);
            }
            tracing::warn!(
                user = identity.name,
                "no refresh token: changes at the provider wait until the ID token expires"
            );
        }
        tracing::info!(user = identity.name, groups = ?identity.groups, "signed in to the console");
        let first = Grant {
            identity,
            subject: text(&claims["sub"]).to_owned(),
            expires: expiry(&claims),
            refresh_token: tokens.refresh_token().cloned(),
            auth_type,
            last_refresh: Refresh::Succeeded,
        };
        let sign_in = Arc::new(SignIn {
            provider: self.clone(),
            first,
            latest: RefreshCache::default(),
            successor: OnceLock::new(),
        });
        let mut sign_ins = self.sign_ins.locked();
        sign_ins.retain(|_, it| it.strong_count() > 0);
        let earlier = sign_ins.insert(sign_in.first.subject.clone(), Arc::downgrade(&sign_in));
        if let Some(earlier) = earlier.and_then(|it| it.upgrade()) {
            earlier.successor.get_or_init(|| sign_in.clone());
        }
        Ok(Some(sign_in))
    }

    /// Reads a claim of groups from the UserInfo endpoint, if the provider has one.
    async fn userinfo_groups(
        &self,
        tokens: &Tokens,
        subject: &Value,
        claim: &str,
    ) -> Result<Vec<String>, ApiError> {
        let (_, metadata) = self.client().await?;
        let Some(url) = metadata["userinfo_endpoint"].as_str() else {
            return Ok(Vec::new());
        };
        let info = self.http.json(url, Some(tokens.access_token().secret())).await?;
        if info["sub"] != *subject {
            return Err(refused(format!("{url} describes another user")));
        }
        let groups = strings(&info[claim]).chain(info[claim].as_str());
        Ok(groups
            .map(|it| format!("{}{it}", self.settings.tokens.groups_prefix))
            .collect())
    }

    /// A failing UserInfo endpoint is an error only if it would take `known_groups` away.
    async fn verify(
        &self,
        id_token: &str,
        tokens: &Tokens,
        known_groups: &[String],
    ) -> Result<(Identity, Value), ApiError> {
        let verified = self.verifier.verify(id_token, self.env.now()).await;
        let (mut user, claims) =
            verified.map_err(|error| refused(format!("the ID token is refused: {}", Chain(&error))))?;
        let missing = self
            .settings
            .tokens
            .groups_claim
            .as_ref()
            .filter(|it| claims[it].is_null());
        if let Some(claim) = missing {
            match self.userinfo_groups(tokens, &claims["sub"], claim).await {
                Ok(groups) => user.groups = groups,
                Err(error) if known_groups.is_empty() => tracing::warn!(
                    user = user.name,
                    error = error.message,
                    "cannot read a user's groups"
                ),
                Err(error) => return Err(error),
            }
        }
        let reserved = refused(format!("the user name {:?} is reserved or not valid", user.name));
        let identity = Identity {
            has_group_overage: missing.is_some_and(|it| !claims["_claim_names"][it].is_null()),
            ..Identity::new(user, &self.settings.groups).ok_or(reserved)?
        };
        if identity.groups.len() > MAX_GROUPS {
            return Err(refused(format!(
                "{} is in {} groups (limit {MAX_GROUPS}): select those that matter with the console's --oidc-groups",
                identity.name,
                identity.groups.len()
            )));
        }
        Ok((identity, claims))
    }

    /// Returns `None` if the provider has ended the session. While it cannot be reached, the ID token's expiry applies.
    async fn refresh(&self, mut grant: Grant) -> Option<Grant> {
        let Some(refresh_token) = grant.refresh_token.clone() else {
            return Some(grant);
        };
        let outcome = match self.client().await {
            Ok((client, _)) => {
                let client = client.set_auth_type(grant.auth_type.clone());
                client
                    .exchange_refresh_token(&refresh_token)
                    .request_async(&*self.http)
                    .await
            }
            Err(error) => Err(RequestTokenError::Request(error)),
        };
        let tokens = match outcome {
            Ok(tokens) => tokens,
            Err(error) => {
                tracing::warn!(
                    user = grant.identity.name,
                    error = describe(&error),
                    "cannot refresh a session"
                );
                let verdict = if let RequestTokenError::ServerResponse(it) = &error {
                    Some(it.error())
                } else {
                    None
                };
                grant.last_refresh = match verdict {
                    Some(BasicErrorResponseType::InvalidGrant) => return None,
                    // Dex says this of a revoked token too.
                    Some(BasicErrorResponseType::InvalidRequest) => Refresh::Replaced,
                    Some(_) | None => Refresh::Failed,
                };
                return Some(grant);
            }
        };
        grant.last_refresh = Refresh::Succeeded;
        grant.refresh_token = Some(tokens.refresh_token().cloned().unwrap_or(refresh_token));
        let Some(id_token) = &tokens.extra_fields().id_token else {
            grant.expires = self.env.now() + CONFIRMATION_LIFETIME;
            return Some(grant);
        };
        match self.verify(id_token, &tokens, &grant.identity.groups).await {
            Ok((_, claims)) if claims["sub"] != grant.subject => return None,
            Ok((identity, claims)) => (grant.identity, grant.expires) = (identity, expiry(&claims)),
            Err(error) => tracing::warn!(
                user = grant.identity.name,
                error = error.message,
                "cannot refresh a session"
            ),
        }
        Some(grant)
    }
}

fn nonce(verifier: &str) -> String {
    digest(&format!("nonce {verifier}"))
}

fn expiry(claims: &Value) -> Timestamp {
    let seconds = claims["exp"]
        .as_f64()
        .or_else(|| text(&claims["exp"]).parse().ok());
    Timestamp::from_second(seconds.unwrap_or_default() as i64).unwrap_or(Timestamp::MAX)
}

/// The user of one session.
pub(crate) struct SignIn {
    provider: Arc<Provider>,
    first: Grant,
    /// One refresh runs at a time and is never cancelled, because a refresh token may work only once.
    latest: RefreshCache<Option<Grant>>,
    /// The next sign-in of the same user.
    successor: OnceLock<Arc<Self>>,
}

impl SignIn {
    /// Returns the user with their current groups; `None` if the provider no longer vouches for them.
    pub(crate) async fn identity(self: &Arc<Self>) -> Option<Identity> {
        let mut sign_in = self;
        loop {
            let grant = sign_in.grant().await?;
            if grant.last_refresh != Refresh::Replaced {
                return self.is_current(&grant).then_some(grant.identity);
            }
            sign_in = sign_in.successor.get()?;
        }
    }

    fn is_current(&self, grant: &Grant) -> bool {
        grant.expires > self.provider.env.now()
    }

    async fn grant(self: &Arc<Self>) -> Option<Grant> {
        let load = |last| self.clone().load(last);
        self.latest.pin("");
        let grant = self.latest.get(String::new(), REFRESH, load).await??;
        if !self.is_current(&grant) {
            self.latest.reload(String::new(), load).await?
        } else if grant.last_refresh == Refresh::Failed {
            self.latest.get(String::new(), RETRY, load).await?
        } else {
            Some(grant)
        }
    }

    async fn load(self: Arc<Self>, last: Option<Option<Grant>>) -> Option<Grant> {
        let Some(last) = last else {
            return Some(self.first.clone());
        };
        if last.as_ref()?.last_refresh == Refresh::Replaced {
            return last;
        }
        let grant = self.provider.refresh(last?).await?;
        // A later sign-in does not revive a session that has ended, or whose ID token has expired.
        let may_continue = self.successor.get().is_some() && self.is_current(&grant);
        (grant.last_refresh != Refresh::Replaced || may_continue).then_some(grant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_provider_cannot_name_the_users_and_groups_of_kubernetes() {
        let identity = |name: &str, kept: &[&str]| {
            let groups = ["shop", "system:masters", " system:masters", "a\nb", "", "Büro"];
            Identity::new(
                UserInfo {
                    name: name.to_owned(),
                    groups: groups.map(str::to_owned).into(),
                    ..UserInfo::default()
                },
                &Vec::from_iter(kept.iter().map(|it| (*it).to_owned())),
            )
        };
        assert_eq!(identity("a@example.com", &[]).unwrap().groups, ["Büro", "shop"]);
        assert_eq!(identity("a", &["s*", "Bü"]).unwrap().groups, ["shop"]);
        for name in [
            "",
            "system:kube-scheduler",
            "\tsystem:admin",
            "admin ",
            "clusternet",
        ] {
            assert_eq!(identity(name, &[]), None, "{name:?}");
        }
    }
}
