//! An aggregated API server. It trusts front proxy headers as `extension-apiserver-authentication` specifies, delegates
//! token and access reviews to kube-apiserver ([`TokenReviewer`], [`AccessReviewer`]), and dispatches to group
//! handlers. Entry: [`AggregatedServer`].

pub mod cache;
pub mod fuzz;
mod trust;

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, RwLock};

use clock::{Env, RwLockExt as _};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderMap, Request, Response, StatusCode};
use kube_http::authn::{take_token, unauthorized};
use kube_http::authz::{Attributes, Decision};
use kube_http::body::Body;
use kube_http::discovery::{self, AGGREGATED, Discovery};
use kube_http::document;
use kube_http::error;
use kube_http::group::GroupHandler;
use kube_http::health::Health;
use kube_http::listen::Handle;
use kube_http::metrics::{Metrics, ResourceLabeling};
use kube_http::negotiate::Encoding;
use kube_http::openapi;
use kube_http::pki::PkiError;
use kube_http::pretty;
use kube_http::query::Query;
use kube_http::request_info::RequestInfo;
use kube_http::respond;
use kube_http::user::{MASTERS, Peer, UserInfo};
use machinery::ApiError;
use serde_json::{Value, json};

use cache::Cache;
use trust::TrustedCas;

/// Authenticates bearer tokens through kube-apiserver.
pub trait TokenReviewer: Send + Sync + 'static {
    /// Returns the token's user, or `None` if the token is invalid.
    ///
    /// # Errors
    /// The review request failed.
    fn review<'a>(&'a self, token: &'a str) -> BoxFuture<'a, Result<Option<UserInfo>, ApiError>>;
}

/// Authorizes requests through kube-apiserver.
pub trait AccessReviewer: Send + Sync + 'static {
    /// Returns the authorization decision for a user's action.
    ///
    /// # Errors
    /// The review request failed.
    fn review<'a>(
        &'a self,
        user: &'a UserInfo,
        attributes: &'a Attributes,
    ) -> BoxFuture<'a, Result<Decision, ApiError>>;
}

pub struct Config {
    /// The API groups to serve.
    pub groups: Vec<Arc<dyn GroupHandler>>,
    /// The token authenticator.
    pub tokens: Arc<dyn TokenReviewer>,
    /// The authorizer.
    pub access: Arc<dyn AccessReviewer>,
    /// The source of wall-clock time.
    pub env: Env,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").finish_non_exhaustive()
    }
}

/// An aggregated API server. Serve it with [`kube_http::listen::serve`].
pub struct AggregatedServer {
    groups: Vec<Arc<dyn GroupHandler>>,
    tokens: Arc<dyn TokenReviewer>,
    access: Arc<dyn AccessReviewer>,
    env: Env,
    trusted_cas: RwLock<Arc<TrustedCas>>,
    token_cache: Cache<UserInfo>,
    access_cache: Cache<Decision>,
    health: Health,
    metrics: Metrics,
}

impl fmt::Debug for AggregatedServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AggregatedServer").finish_non_exhaustive()
    }
}

impl AggregatedServer {
    /// Creates a server that trusts no front proxy yet: see [`AggregatedServer::set_authentication`].
    pub fn new(config: Config) -> Arc<Self> {
        let Config {
            groups,
            tokens,
            access,
            env,
        } = config;
        Arc::new(Self {
            groups,
            tokens,
            access,
            env,
            trusted_cas: RwLock::default(),
            token_cache: Cache::default(),
            access_cache: Cache::default(),
            health: Health::default(),
            metrics: Metrics::new(),
        })
    }

    /// Applies the ConfigMap `kube-system/extension-apiserver-authentication` to subsequent requests.
    ///
    /// # Errors
    /// [`PkiError`] if it is invalid. The previous configuration stays in effect.
    pub fn set_authentication(&self, config_map: &Value) -> Result<(), PkiError> {
        let trusted_cas = Arc::new(TrustedCas::from_config_map(config_map)?);
        *self.trusted_cas.write_locked() = trusted_cas;
        Ok(())
    }

    /// The checks behind `/healthz`, `/livez` and `/readyz`.
    pub fn health(&self) -> &Health {
        &self.health
    }

    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Handles one request. Errors become `Status` responses.
    pub async fn respond(&self, mut request: Request<Body>, peer: &Peer) -> Response<Body> {
        let is_pretty = pretty::should_indent(&mut request, |_| false);
        let in_flight = self.metrics.begin();
        let start = tokio::time::Instant::now();
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let info = RequestInfo::parse(request.method(), request.uri().path(), &query);
        let labeling = match self.find_group(&info) {
            Some(_) => ResourceLabeling::Served,
            None => ResourceLabeling::Unknown,
        };
        let outcome = AssertUnwindSafe(self.try_respond(&info, &query, request, peer))
            .catch_unwind()
            .await;
        let response = match outcome {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => respond::error(&error, Encoding::Json),
            Err(_) => {
                tracing::error!(path = %info.path, verb = %info.verb, "a request handler panicked");
                let error = ApiError::internal("the server failed while it handled this request");
                respond::error(&error, Encoding::Json)
            }
        };
        self.metrics
            .observe(&info, labeling, response.status().as_u16(), start.elapsed());
        drop(in_flight);
        if is_pretty {
            pretty::indent(response)
        } else {
            response
        }
    }

    async fn try_respond(
        &self,
        info: &RequestInfo,
        query: &Query,
        mut request: Request<Body>,
        peer: &Peer,
    ) -> Result<Response<Body>, ApiError> {
        // Health endpoints are unauthenticated, because kube-apiserver's availability check sends no credentials.
        if let Some(response) = self.health.handle(&info.path, query).await {
            return Ok(response);
        }
        let user = self.authenticate(peer, request.headers_mut()).await?;
        self.authorize(&user, info).await?;
        if !info.is_resource_request {
            return self.serve_non_resource(info, request.headers()).await;
        }
        match self.find_group(info) {
            Some(group) => Ok(group.handle(info.clone(), user, request).await),
            None => Err(error::no_such_path()),
        }
    }

    fn find_group(&self, info: &RequestInfo) -> Option<&Arc<dyn GroupHandler>> {
        self.groups.iter().find(|group| {
            info.is_resource_request && group.group() == info.group && group.version() == info.version
        })
    }

    async fn authenticate(&self, peer: &Peer, headers: &mut HeaderMap) -> Result<UserInfo, ApiError> {
        let trusted_cas = self.trusted_cas.read_locked().clone();
        let token = take_token(headers);
        let now = self.env.now();
        let has_invalid_credential = match trusted_cas.user(peer, headers, now) {
            Ok(Some(user)) => return Ok(user),
            Ok(None) => false,
            Err(authn_error) => {
                tracing::debug!(error = %authn_error, "a credential was refused");
                true
            }
        };
        let Some(token) = token else {
            return if has_invalid_credential {
                Err(unauthorized())
            } else {
                Ok(UserInfo::anonymous())
            };
        };
        if token.len() > kube_http::authn::MAX_BEARER_BYTES {
            return Err(unauthorized());
        }
        let key = cache::key(&[token.as_bytes()]);
        if let Some(user) = self.token_cache.get(&key) {
            return Ok(user);
        }
        let Some(user) = self.tokens.review(&token).await? else {
            return Err(unauthorized());
        };
        if token.len() <= kube_http::authn::MAX_TOKEN_BYTES {
            self.token_cache.put(key, user.clone());
        }
        Ok(user)
    }

    async fn authorize(&self, user: &UserInfo, info: &RequestInfo) -> Result<(), ApiError> {
        if user.is_in_group(MASTERS) {
            return Ok(());
        }
        let attributes = Attributes::from_request(info);
        let key = cache::key(&[
            format!("{attributes:?}").as_bytes(),
            format!("{user:?}").as_bytes(),
        ]);
        let decision = match self.access_cache.get(&key) {
            Some(decision) => decision,
            None => {
                let decision = self.access.review(user, &attributes).await?;
                self.access_cache.put(key, decision.clone());
                decision
            }
        };
        if decision.is_allowed() {
            return Ok(());
        }
        Err(attributes.forbidden(user, &decision.reason))
    }

    async fn serve_non_resource(
        &self,
        info: &RequestInfo,
        headers: &HeaderMap,
    ) -> Result<Response<Body>, ApiError> {
        let discovery = Discovery::new(Vec::new(), self.groups.clone());
        let non_resource = info.path.trim_matches('/');
        let segments: Vec<&str> = non_resource.split('/').collect();
        let document = match segments[..] {
            ["apis"] if discovery::wants_aggregated(headers) => {
                return Ok(document::with_etag(
                    headers,
                    AGGREGATED,
                    &discovery.aggregated(false),
                ));
            }
            ["apis"] => discovery.group_list(),
            ["apis", group] => discovery.group(group).ok_or_else(error::no_such_path)?,
            ["apis", group, version] => discovery
                .resources(group, version)
                .ok_or_else(error::no_such_path)?,
            ["version"] => document::version(),
            ["metrics"] => return Ok(self.metrics.respond(headers)),
            ["openapi", "v2"] => json!({
                "swagger": "2.0", "info": {"title": "Tombolo", "version": document::GIT_VERSION}, "paths": {},
            }),
            ["openapi", "v3"] => openapi::group_index(&self.groups),
            ["openapi", "v3", "apis", group, version] => {
                let mut groups = self.groups.iter();
                let handler = groups.find(|it| it.group() == group && it.version() == version);
                let handler = handler.ok_or_else(error::no_such_path)?;
                return Ok(openapi::group_document(handler.as_ref(), headers).await);
            }
            _ => return Err(error::no_such_path()),
        };
        Ok(respond::json(StatusCode::OK, &document))
    }
}

impl Handle for AggregatedServer {
    fn handle(self: Arc<Self>, request: Request<Body>, peer: Peer) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move { self.respond(request, &peer).await })
    }
}

#[cfg(test)]
mod tests;
