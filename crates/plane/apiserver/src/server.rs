//! The server's configuration and request pipeline.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock, RwLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use clock::RwLockExt as _;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use kube_http::body::{Body, BoxError};
use kube_http::bulk::BulkLimiter;
use kube_http::group::GroupHandler;
use kube_http::health::Health;
use kube_http::listen;
use kube_http::metrics::{Metrics, ResourceLabeling};
use kube_http::negotiate::{Encoding, Offer, negotiate};
use kube_http::pretty;
use kube_http::query::Query;
use kube_http::request_info::RequestInfo;
use kube_http::respond;
use kube_http::throttled_log::ThrottledLog;
use kube_http::user::{Caller, UserInfo};
use machinery::ApiError;
use serde_json::{Value, json};
use storage_api::{Change, Object, ObjectSource, Write};

use crate::admission::AdmissionState;
use crate::aggregation::Aggregator;
use crate::allocator::Allocator;
use crate::audit::{self, Auditor};
use crate::authn::{AuthFilter, Authenticator};
use crate::authz::{Authorizer, check_binding, check_node_write, check_role};
use crate::backend::PodBackend;
use crate::crds;
use crate::flow::{BacklogAccount, FlowControl, MatchedSchema, RequestLimits};
use crate::handlers;
use crate::paths;
use crate::registry::{Registry, ServedResource};

pub struct Config {
    /// The object storage.
    pub source: Arc<dyn ObjectSource>,
    /// Wall time and randomness.
    pub env: clock::Env,
    /// Authenticates network requests. Without it, all are anonymous.
    pub authenticator: Option<Arc<Authenticator>>,
    /// Authorizes requests.
    pub authorizer: Arc<dyn Authorizer>,
    /// The backend for pods and nodes. Without it, connect subresources return 501.
    pub pods: Option<Arc<dyn PodBackend>>,
    /// Whether objects can only be created in namespaces that exist (off for sources that hold only some resources).
    pub namespaces_must_exist: bool,
    /// Adds descriptions to the schemas of OpenAPI documents, if there are any.
    pub describe: Option<Describe>,
    /// An optional check that can reject writes that RBAC allows.
    pub guard: Option<Guard>,
    /// Stands in for webhooks that run in the same process.
    pub hook: Option<Arc<dyn AdmissionHook>>,
    /// Resources, as `GROUP/PLURAL`, whose objects have no `managedFields` until their first server-side apply. Until
    /// then, a patch of their status does not parse their spec.
    pub lazy_managed_fields: &'static [&'static str],
    /// Resources, as `GROUP/PLURAL`, whose new objects get a label with their UID as its key and their kind as its
    /// value. A client would need a second write to set that label.
    pub uid_labelled_resources: &'static [&'static str],
}

/// Takes a user name, a kind as `GROUP/PLURAL` (core: `PLURAL`), the old object (null for a create) and the new one.
/// Returns why the write is refused, if it is.
pub type Guard = Arc<dyn Fn(&str, &str, &Value, &Value) -> Option<String> + Send + Sync>;

/// Sees the writes of whole objects during admission.
pub trait AdmissionHook: Send + Sync {
    fn applies_to(&self, request: &admission::Request<'_>) -> bool;
    /// May change the object of a create or update.
    fn mutate(&self, request: &admission::Request<'_>, new: &mut Value);
    /// Is told of an admitted deletion that is no dry run.
    fn deleting(&self, request: &admission::Request<'_>);
}

/// Adds descriptions to schemas, which are keyed by OpenAPI name.
pub type Describe = fn(&mut serde_json::Map<String, Value>);

impl Config {
    /// Returns the default configuration for a source.
    pub fn new(source: Arc<dyn ObjectSource>, env: clock::Env, authorizer: Arc<dyn Authorizer>) -> Self {
        Self {
            source,
            env,
            authenticator: None,
            authorizer,
            pods: None,
            namespaces_must_exist: true,
            describe: None,
            guard: None,
            hook: None,
            lazy_managed_fields: &[],
            uid_labelled_resources: &[],
        }
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("source", &self.source)
            .finish_non_exhaustive()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the object store is unavailable")]
    Source(#[from] storage_api::Error),
}

/// A Kubernetes API server over an [`ObjectSource`].
pub struct ApiServer {
    pub(crate) config: Config,
    pub(crate) registry: Registry,
    pub(crate) crds: crds::ActiveCrds,
    pub(crate) aggregator: Aggregator,
    pub(crate) auth: AuthFilter,
    pub(crate) admission: AdmissionState,
    pub(crate) metrics: Metrics,
    health: Health,
    auditor: OnceLock<Arc<Auditor>>,
    pub(crate) allocator: Allocator,
    pub(crate) bulk_limiter: BulkLimiter,
    pub(crate) flow: Arc<FlowControl>,
    rejection_log: ThrottledLog,
    virtual_groups: RwLock<Vec<Arc<dyn GroupHandler>>>,
    paths: RwLock<BTreeMap<&'static str, PathHandler>>,
}

/// A request's flow control classification, which also applies to its error response.
#[derive(Default)]
struct Classification {
    matched_schema: Option<Arc<MatchedSchema>>,
    account: Option<BacklogAccount>,
}

/// Handles a `GET` of a non-resource path.
pub type PathHandler = Arc<dyn Fn() -> Response<Body> + Send + Sync>;

impl fmt::Debug for ApiServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiServer").finish_non_exhaustive()
    }
}

impl ApiServer {
    /// Creates a server, and loads the CRDs from its source.
    ///
    /// # Errors
    /// [`Error::Source`] if they cannot be read.
    pub async fn start(config: Config) -> Result<Arc<Self>, Error> {
        let auth = AuthFilter::new(config.authenticator.clone(), config.authorizer.clone());
        let (metrics, flow) = (Metrics::new(), Arc::new(FlowControl::default()));
        let flow_metrics = flow.clone();
        metrics.add_scrape_hook(move |text| flow_metrics.write_metrics(text));
        let server = Arc::new(Self {
            config,
            registry: Registry::new(),
            crds: crds::ActiveCrds::default(),
            aggregator: Aggregator::default(),
            auth,
            admission: AdmissionState::default(),
            metrics,
            health: Health::default(),
            auditor: OnceLock::new(),
            allocator: Allocator::default(),
            bulk_limiter: BulkLimiter::default(),
            flow,
            rejection_log: ThrottledLog::default(),
            virtual_groups: RwLock::default(),
            paths: RwLock::default(),
        });
        crds::load(&server).await?;
        Ok(server)
    }

    /// Direct access to storage for the built-in controllers, bypassing all API rules.
    pub fn source(&self) -> &Arc<dyn ObjectSource> {
        &self.config.source
    }

    /// Wall time and randomness.
    pub fn env(&self) -> &clock::Env {
        &self.config.env
    }

    /// The checks behind `/healthz`, `/livez` and `/readyz`. Other components add their own.
    pub fn health(&self) -> &Health {
        &self.health
    }

    /// The registry behind `/metrics`. Other components add their own metrics.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    pub fn auth(&self) -> &AuthFilter {
        &self.auth
    }

    pub(crate) fn virtual_groups(&self) -> Vec<Arc<dyn GroupHandler>> {
        self.virtual_groups.read_locked().clone()
    }

    pub(crate) fn virtual_group(&self, group: &str, version: &str) -> Option<Arc<dyn GroupHandler>> {
        let groups = self.virtual_groups.read_locked();
        let mut groups = groups.iter();
        groups
            .find(|handler| handler.group() == group && handler.version() == version)
            .cloned()
    }

    /// Adds or replaces a virtual API group.
    pub fn add_group(&self, group: Arc<dyn GroupHandler>) {
        let mut groups = self.virtual_groups.write_locked();
        groups.retain(|other| (other.group(), other.version()) != (group.group(), group.version()));
        groups.push(group);
    }

    pub(crate) fn path_handler(&self, path: &str) -> Option<PathHandler> {
        self.paths.read_locked().get(path).cloned()
    }

    /// Adds a non-resource path. Access requires a `nonResourceURLs` rule, or membership in `system:masters`.
    pub fn add_path(&self, path: &'static str, handler: PathHandler) {
        let mut paths = self.paths.write_locked();
        paths.insert(path, handler);
    }

    /// Enables auditing. Only the first call has an effect.
    pub fn audit(&self, auditor: Arc<Auditor>) {
        if self.auditor.set(auditor.clone()).is_ok() {
            self.metrics
                .add_scrape_hook(move |text| text.push_str(&auditor.metrics()));
        }
    }

    /// Handles one request; never fails, every error is a `Status`.
    pub fn handle(
        self: &Arc<Self>,
        mut request: Request<Body>,
        caller: Caller,
    ) -> BoxFuture<'static, Response<Body>> {
        let server = self.clone();
        let is_pretty =
            pretty::should_indent(&mut request, |info| self.aggregator.backend_for(info).is_some());
        Box::pin(async move {
            let respond = |request, caller| server.respond(request, caller);
            let response = match server.auditor.get() {
                None => respond(request, caller).await,
                Some(auditor) => auditor.audit_request(request, caller, respond).await,
            };
            // Pretty-print after auditing, so that whitespace does not push a response over the audit size limit.
            if is_pretty {
                pretty::indent(response)
            } else {
                response
            }
        })
    }

    async fn respond(self: &Arc<Self>, request: Request<Body>, caller: Caller) -> Response<Body> {
        let in_flight = self.metrics.begin();
        let start = tokio::time::Instant::now();
        let accept = request.headers().get(http::header::ACCEPT).cloned();
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let mut info = RequestInfo::parse(request.method(), request.uri().path(), &query);
        let handler = self.virtual_group(&info.group, &info.version);
        info.stays_open = handler.is_some_and(|group| group.is_long_running(&info, &query));
        let mut classification = Classification::default();
        let result = AssertUnwindSafe(self.process(&info, &query, request, caller, &mut classification))
            .catch_unwind()
            .await;
        let mut response = match result {
            Ok(Ok(response)) => response,
            // Kubernetes' 403 for a non-resource path has empty `details`.
            Ok(Err(error)) if error.code == 403 && !info.is_resource_request => {
                let mut status = error.to_value();
                builtin_kinds::default_field(&mut status, "details", json!({}));
                respond::status_object(&error, status, error_encoding(accept.as_ref()))
            }
            Ok(Err(error)) => respond::error(&error, error_encoding(accept.as_ref())),
            Err(_) => {
                tracing::error!(path = %info.path, verb = %info.verb, "a request handler panicked");
                audit::record_panic();
                respond::error(
                    &ApiError::internal("the server failed while it handled this request"),
                    error_encoding(accept.as_ref()),
                )
            }
        };
        if let Some(matched_schema) = classification.matched_schema {
            matched_schema.set_headers(response.headers_mut());
        }
        if let Some(account) = classification.account {
            response = response.map(|body| account.charge_body(body));
        }
        let status = response.status();
        // A proxied status code comes from the proxy's target.
        if is_bad_input(status) && info.subresource != "proxy" {
            // Never log the body: it may contain a secret.
            let path = info.path.chars().take(200).collect::<String>();
            self.rejection_log.warn(
                "rejected a malformed request",
                &format_args!("{status}: {} {path:?}", info.verb),
            );
        }
        let labeling = if self.serves(&info) {
            ResourceLabeling::Served
        } else {
            ResourceLabeling::Unknown
        };
        self.metrics
            .observe(&info, labeling, status.as_u16(), start.elapsed());
        drop(in_flight);
        response
    }

    fn serves(&self, info: &RequestInfo) -> bool {
        info.is_resource_request
            && self
                .registry
                .snapshot()
                .find(&info.group, &info.version, &info.resource)
                .is_some_and(|served| {
                    info.subresource.is_empty() || served.subresource(&info.subresource).is_some()
                })
    }

    async fn process(
        self: &Arc<Self>,
        info: &RequestInfo,
        query: &Query,
        mut request: Request<Body>,
        caller: Caller,
        Classification {
            matched_schema,
            account,
        }: &mut Classification,
    ) -> Result<Response<Body>, ApiError> {
        let limits = RequestLimits::for_request(&caller, info, query, request.body())?;
        let client_ip = caller.ip();
        let authorized = self.auth.check(caller, request.headers_mut(), info).await;
        let user = authorized.map_err(shorten_error)?;
        *matched_schema = self.flow.classify(info, &user);
        *account = self
            .flow
            .backlog_account(limits, matched_schema.as_deref(), &user, client_ip)?;
        let backend = self.aggregator.backend_for(info);
        let limits = backend.as_ref().map_or(limits, |_| limits.for_proxy());
        let mut permit = self
            .flow
            .admit(limits, matched_schema.as_deref(), info, &user)
            .await?;
        let name = user.name.clone();
        // Box the handler's future, so that a request uses little memory while it waits in a queue.
        let handler = match backend {
            Some(backend) => backend.forward(user, client_ip, request).boxed(),
            None => self.route(info, query, user, request).boxed(),
        };
        permit.run(info, self.flow.run(limits, &name, handler)).await
    }

    async fn route(
        self: &Arc<Self>,
        info: &RequestInfo,
        query: &Query,
        user: UserInfo,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        if !info.is_resource_request {
            let (parts, _) = request.into_parts();
            return paths::handle(self, info, query, &parts).await;
        }
        match self.virtual_group(&info.group, &info.version) {
            Some(group) => Ok(group.handle(info.clone(), user, request).await),
            None => handlers::dispatch(self, info, query, &user, request).await,
        }
    }

    /// Writes to the source, or to a view of it, and updates the server's derived state.
    pub(crate) async fn write(
        &self,
        source: &dyn ObjectSource,
        write: Write,
    ) -> Result<Arc<Object>, storage_api::Error> {
        let deleted = matches!(write.change, Change::Delete);
        let object = self.admission.cache.write(source, write).await?;
        let resource = &object.key.resource;
        // The write is committed. If CRD reconciliation fails here, the CRD controller retries it.
        let mut reconciled = Ok(false);
        if resource.as_str() == crds::CRDS {
            reconciled = Box::pin(crds::reconcile(self, &object.key.name)).await;
        } else if deleted && self.registry.snapshot().is_terminating(resource) {
            let (group, plural) = resource.as_str().split_once('/').unwrap_or_default();
            reconciled = Box::pin(crds::reconcile(self, &format!("{plural}.{group}"))).await;
        }
        if let Err(error) = reconciled {
            tracing::warn!(%error, key = %object.key, "cannot reconcile a CRD");
        }
        Ok(object)
    }

    /// Records a CSR's requester, and rejects privilege escalation.
    pub(crate) async fn check_write_privileges(
        &self,
        served: &ServedResource,
        user: &UserInfo,
        name_in_path: &str,
        old: Option<&Value>,
        object: &mut Value,
    ) -> Result<(), ApiError> {
        check_node_write(user, served.storage.as_str(), old, object)?;
        match served.storage.as_str() {
            "rbac.authorization.k8s.io/roles" | "rbac.authorization.k8s.io/clusterroles" => {
                let authorizer = self.auth.authorizer();
                check_role(authorizer, user, &served.plural, name_in_path, old, object).await?;
            }
            "rbac.authorization.k8s.io/rolebindings" | "rbac.authorization.k8s.io/clusterrolebindings" => {
                check_binding(self.auth.authorizer(), user, &served.plural, old, object).await?;
            }
            "certificates.k8s.io/certificatesigningrequests" if old.is_none() => {
                set_requester(user, object);
            }
            _ => {}
        }
        Ok(())
    }

    /// Serves connections over TLS until `shutdown`, then drains in-flight responses.
    pub fn serve(
        self: &Arc<Self>,
        listener: tokio::net::TcpListener,
        tls: Arc<rustls::ServerConfig>,
        shutdown: tokio_util::sync::CancellationToken,
    ) -> BoxFuture<'static, ()> {
        listen::serve(listener, tls, self.clone(), listen::Limits::default(), shutdown)
    }

    /// Returns an in-process client service for a user. Its requests are authorized as usual.
    pub fn client_service(self: &Arc<Self>, user: UserInfo) -> ClientService {
        ClientService {
            server: self.clone(),
            caller: Caller::User(user),
        }
    }
}

/// Records the requester on a new CSR. Signers rely on it, so the body's values are overwritten.
fn set_requester(user: &UserInfo, request: &mut Value) {
    let Some(spec) = request["spec"].as_object_mut() else {
        return;
    };
    for field in ["username", "uid", "groups", "extra"] {
        spec.remove(field);
    }
    spec.insert("username".to_owned(), Value::from(user.name.as_str()));
    if !user.uid.is_empty() {
        spec.insert("uid".to_owned(), Value::from(user.uid.as_str()));
    }
    if !user.groups.is_empty() {
        spec.insert("groups".to_owned(), json!(user.groups));
    }
    if !user.extra.is_empty() {
        spec.insert("extra".to_owned(), json!(user.extra));
    }
}

/// Truncates the fields of an error that may echo client input. A response stays in memory until the client reads it,
/// and even an unauthenticated client could otherwise cause large ones and never read them.
fn shorten_error(mut error: ApiError) -> ApiError {
    for text in [
        &mut error.message,
        &mut error.name,
        &mut error.group,
        &mut error.kind,
    ] {
        text.truncate(text.floor_char_boundary(1_024));
    }
    error
}

/// Whether a status code means that the request was malformed.
fn is_bad_input(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::BAD_REQUEST
            | StatusCode::PAYLOAD_TOO_LARGE
            | StatusCode::UNSUPPORTED_MEDIA_TYPE
            | StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE
    )
}

/// The encoding for errors: protobuf if the client accepts it.
fn error_encoding(accept: Option<&http::HeaderValue>) -> Encoding {
    let accept = accept.and_then(|value| value.to_str().ok()).unwrap_or_default();
    let offer = Offer {
        protobuf: true,
        tables_and_metadata: true,
    };
    negotiate(accept, offer).map_or(Encoding::Json, |accepted| accepted.encoding)
}

/// An in-process transport to the server.
#[derive(Debug, Clone)]
pub struct ClientService {
    server: Arc<ApiServer>,
    caller: Caller,
}

impl<B> tower::Service<Request<B>> for ClientService
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let Self { server, caller } = self.clone();
        let request = request.map(Body::new);
        Box::pin(async move { Ok(server.handle(request, caller).await) })
    }
}

impl kube_http::listen::Handle for ApiServer {
    fn handle(
        self: Arc<Self>,
        request: Request<Body>,
        peer: kube_http::Peer,
    ) -> BoxFuture<'static, Response<Body>> {
        ApiServer::handle(&self, request, Caller::Peer(peer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authz::AllowAll;
    use crate::authz::fake::FakeSource;

    #[tokio::test]
    async fn request_future_is_small() {
        let source = Arc::new(FakeSource::default());
        let config = Config::new(source, clock::Env::system(), Arc::new(AllowAll));
        let server = ApiServer::start(config).await.unwrap();
        let future = server.handle(
            Request::new(Body::empty()),
            Caller::Peer(kube_http::Peer::default()),
        );
        let size = std::mem::size_of_val(&*future);
        assert!(size <= 4_096, "{size} bytes are copied for each request");
    }
}
