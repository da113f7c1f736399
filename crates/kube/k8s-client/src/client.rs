//! The Kubernetes API verbs for untyped objects.
//!
//! Every verb delegates to a boxed future, because otherwise the body of an `async fn` is compiled into each crate that
//! awaits it.

mod send;
mod small_responses;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use http::uri::{InvalidUri, Scheme, Uri};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use machinery::{ApiResource, meta};
use serde_json::Value;
use tokio::time::Instant;
use tower::Service;

use self::send::{request, timeout_error};
use crate::error::{BoxError, Error};
use crate::https::{Connection, Https, Proxy};
use crate::impersonation::Impersonation;
use crate::options::{
    DeleteOptions, ListOptions, Patch, Query, ResponseFormat, WatchOptions, escape_segment,
};
use crate::rate::Rate;
use crate::retry::was_not_processed;
use crate::transport::{Body, Transport};
use crate::watch::WatchStream;

/// The timeout for the response headers, and for each chunk of a body. It does not apply to the body of a watch.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The total time that an untrusted server may take to send one body.
const UNTRUSTED_BODY_TIMEOUT: Duration = Duration::from_mins(10);
/// How long after the server-side timeout the client abandons a watch.
const WATCH_GRACE: Duration = Duration::from_secs(15);
const CACHE_WATCH_TIMEOUT: Duration = Duration::from_secs(290);

/// Limits on how much data is read from a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadLimits {
    /// The limit for one response. Default 512 MiB.
    pub response_bytes: usize,
    /// The limit for a complete list, and for all objects in the watch caches of a client and its clones. Default
    /// unlimited.
    pub total_bytes: usize,
    /// The number of objects per page of a complete list. Default 500.
    pub page_size: u32,
}

impl Default for ReadLimits {
    fn default() -> Self {
        Self {
            response_bytes: 512 << 20,
            total_bytes: usize::MAX,
            page_size: 500,
        }
    }
}

/// A client of one API server with one identity. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Client {
    transport: Transport,
    server: String,
    user_agent: HeaderValue,
    read_limits: ReadLimits,
    /// The total time allowed for reading one body.
    body_timeout: Option<Duration>,
    /// How long one watch of a cache lasts.
    pub(crate) watch_timeout: Duration,
    /// The bytes used by the client's watch caches.
    cache_bytes: Arc<AtomicUsize>,
    /// Seeds the retry jitter: random for a network client, and fixed in-process so that simulations are reproducible.
    jitter_seed: u64,
    pub(crate) impersonation: Impersonation,
}

/// The default user agent. Servers derive field manager names from it.
const USER_AGENT: HeaderValue = HeaderValue::from_static("tombolo");

/// One page of a list, or the complete list.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ListResult {
    /// The objects, with `apiVersion` and `kind` filled in.
    pub items: Vec<Value>,
    /// The resource version to watch from.
    pub resource_version: String,
    /// The token for the next page, empty on the last.
    pub continue_token: String,
}

impl Client {
    /// Creates a client for an in-process service, such as the embedded API server.
    pub fn from_service<S, B>(service: S) -> Self
    where
        S: Service<Request<Full<Bytes>>, Response = Response<B>> + Clone + Send + Sync + 'static,
        S::Future: Send,
        S::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        Self {
            transport: Transport::service(service),
            server: String::new(),
            user_agent: USER_AGENT,
            read_limits: ReadLimits::default(),
            body_timeout: None,
            watch_timeout: CACHE_WATCH_TIMEOUT,
            cache_bytes: Arc::default(),
            jitter_seed: 0,
            impersonation: Impersonation::default(),
        }
    }

    /// Creates a client from a server URL, a token and a CA.
    ///
    /// # Errors
    /// [`Error::Config`] for an invalid address or CA.
    pub fn from_token(connection: &Connection) -> Result<Self, Error> {
        Self::from_config(connection.config()?)
    }

    /// Like [`Client::from_token`], but dials `address` instead of resolving the host, so that the address the caller
    /// checked cannot change. No proxy is used.
    ///
    /// # Errors
    /// [`Error::Config`] for an invalid address or CA.
    pub fn from_token_at(connection: &Connection, address: IpAddr) -> Result<Self, Error> {
        let mut config = connection.config()?;
        let invalid = |error: http::Error| Error::Config(error.into());
        let mut parts = config.cluster_url.into_parts();
        let authority = parts.authority.take();
        let authority = authority.ok_or_else(|| Error::Config("the server has no host".into()))?;
        let port = authority
            .port_u16()
            .unwrap_or(if parts.scheme == Some(Scheme::HTTP) {
                80
            } else {
                443
            });
        let socket = SocketAddr::new(address, port).to_string();
        parts.authority = Some(
            socket
                .parse()
                .map_err(|error: InvalidUri| invalid(error.into()))?,
        );
        config.cluster_url = Uri::from_parts(parts).map_err(|error| invalid(error.into()))?;
        config.tls_server_name = Some(authority.host().trim_matches(['[', ']']).to_owned());
        let host = HeaderValue::try_from(authority.as_str()).map_err(|error| Error::Config(error.into()))?;
        let client = Self::from_https(Https::new(config, None)?)?;
        Ok(Self {
            transport: client
                .transport
                .with_prefix(String::new(), HeaderMap::from_iter([(header::HOST, host)])),
            ..client
        })
    }

    /// Creates a client from the pod's service account.
    ///
    /// # Errors
    /// [`Error::Config`] outside of a pod.
    pub fn in_cluster() -> Result<Self, Error> {
        Self::from_config(kube::Config::incluster().map_err(|error| Error::Config(error.into()))?)
    }

    /// Creates a client from a `kube` configuration.
    ///
    /// # Errors
    /// [`Error::Config`] for an invalid configuration.
    pub fn from_config(config: kube::Config) -> Result<Self, Error> {
        let proxy = Proxy::from_config(&config)?;
        Self::from_https(Https::new(config, proxy)?)
    }

    /// Like [`Client::from_config`], but never uses a proxy.
    ///
    /// # Errors
    /// [`Error::Config`] for an invalid configuration.
    pub fn direct(config: kube::Config) -> Result<Self, Error> {
        Self::from_https(Https::new(config, None)?)
    }

    /// Whether [`Client::from_config`] would connect through a proxy.
    pub fn is_proxied(config: &kube::Config) -> bool {
        matches!(Proxy::from_config(config), Ok(Some(_)))
    }

    pub(crate) fn from_https(https: Https) -> Result<Self, Error> {
        Ok(Self {
            server: https.server(),
            impersonation: Impersonation::new(https.impersonated_user()),
            transport: https.into_transport()?,
            user_agent: USER_AGENT,
            read_limits: ReadLimits::default(),
            body_timeout: None,
            watch_timeout: CACHE_WATCH_TIMEOUT,
            cache_bytes: Arc::default(),
            jitter_seed: clock::Env::system().random_u64(),
        })
    }

    /// Returns a client that prefixes each request with `path`, such as a proxy's. Its requests use connections of
    /// their own, so that one slow member cluster does not block the others.
    #[must_use]
    pub fn with_prefix(&self, path: &str) -> Self {
        let path = path.trim_end_matches('/').to_owned();
        Self {
            server: format!("{}{path}", self.server),
            transport: self.transport.with_prefix(path, HeaderMap::new()),
            impersonation: Impersonation::new(self.impersonation.user()),
            user_agent: self.user_agent.clone(),
            read_limits: self.read_limits,
            body_timeout: self.body_timeout,
            watch_timeout: self.watch_timeout,
            cache_bytes: Arc::default(),
            jitter_seed: self.jitter_seed,
        }
    }

    /// Returns a client that retries a GET after a 403, at the URI that `fallback` returns for it. If the retry also
    /// gets a 403, the first response is returned.
    #[must_use]
    pub fn with_read_fallback(
        self,
        fallback: impl Fn(Uri) -> BoxFuture<'static, Option<Uri>> + Send + Sync + 'static,
    ) -> Self {
        let (inner, fallback) = (self.transport(), Arc::new(fallback));
        let transport = self.transport.with_middleware(move |mut request, send| {
            if request.method() != Method::GET {
                return send(request);
            }
            let (inner, fallback) = (inner.clone(), Arc::clone(&fallback));
            Box::pin(async move {
                let first = inner.send(request.clone()).await?;
                if first.status() == StatusCode::FORBIDDEN
                    && let Some(uri) = fallback(request.uri().clone()).await
                {
                    *request.uri_mut() = uri;
                    let second = inner.send(request).await?;
                    if second.status() != StatusCode::FORBIDDEN {
                        return Ok(second);
                    }
                }
                Ok(first)
            })
        });
        self.with_transport(transport)
    }

    /// Applies read limits, for an untrusted server.
    #[must_use]
    pub fn with_read_limits(self, read_limits: ReadLimits) -> Self {
        Self {
            read_limits,
            body_timeout: Some(UNTRUSTED_BODY_TIMEOUT),
            ..self
        }
    }

    /// Makes caches renew their watches every hour instead of every five minutes, which saves traffic. This does not
    /// delay the detection of a dead connection, which relies on pings or the read timeout.
    #[must_use]
    pub fn with_long_watches(mut self) -> Self {
        self.watch_timeout = Duration::from_hours(1);
        self
    }

    pub(crate) fn read_limits(&self) -> ReadLimits {
        self.read_limits
    }

    pub(crate) fn jitter(&self, name: &str) -> clock::SplitMix {
        clock::SplitMix::named(self.jitter_seed, name)
    }

    pub(crate) fn cache_bytes(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.cache_bytes)
    }

    /// Applies a rate limit that clones share. Waiting counts against a request's timeout.
    #[must_use]
    pub fn with_rate_limit(self, rate: Rate) -> Self {
        let transport = self.transport.with_rate_limit(rate);
        self.with_transport(transport)
    }

    pub(crate) fn with_transport(self, transport: Transport) -> Self {
        Self { transport, ..self }
    }

    pub(crate) fn transport(&self) -> Transport {
        self.transport.clone()
    }

    /// Returns the server's URL, which is empty for an in-process service.
    pub fn server(&self) -> &str {
        &self.server
    }

    /// Sets the server name, such as the external URL of an in-process service.
    #[must_use]
    pub fn with_server(mut self, server: impl Into<String>) -> Self {
        self.server = server.into();
        self
    }

    /// Sets the user agent, which servers log and use as the default field manager.
    #[must_use]
    pub fn with_user_agent(mut self, component: &'static str) -> Self {
        self.user_agent = HeaderValue::from_static(component);
        self
    }

    /// Gets an object.
    ///
    /// # Errors
    /// [`Error::is_not_found`] if it does not exist.
    pub async fn get(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<Value, Error> {
        self.send_json(Method::GET, &path(resource, namespace, Some(name), None), None)
            .await
    }

    /// Gets an object, or `None` if it does not exist.
    pub async fn get_opt(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<Option<Value>, Error> {
        match self.get(resource, namespace, name).await {
            Ok(object) => Ok(Some(object)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Lists one page, or everything if there is no limit.
    ///
    /// # Errors
    /// [`Error::is_expired`] for an expired continue token.
    pub fn list<'a>(
        &'a self,
        resource: &'a ApiResource,
        namespace: Option<&'a str>,
        options: &'a ListOptions,
    ) -> BoxFuture<'a, Result<ListResult, Error>> {
        Box::pin(async move {
            let mut items = Vec::new();
            let collect = &mut |item| items.push(item);
            let (listed, _) = self.list_page(resource, namespace, options, collect).await?;
            Ok(ListResult { items, ..listed })
        })
    }

    /// Lists one page and returns its metadata and size in bytes. Items are passed to `on_item` one at a time, because
    /// parsing them all would take many times the page's size.
    fn list_page<'a>(
        &'a self,
        resource: &'a ApiResource,
        namespace: Option<&'a str>,
        options: &'a ListOptions,
        on_item: &'a mut (dyn FnMut(Value) + Send),
    ) -> BoxFuture<'a, Result<(ListResult, usize), Error>> {
        Box::pin(async move {
            let path = path(resource, namespace, None, None) + options.query().as_str();
            let request_label = self.describe_request(&Method::GET, &path);
            let request = request(Method::GET, &path, None, "application/json")?;
            let response = self.send_checked(&request_label, request).await?;
            let bytes = self
                .read_body(
                    &request_label,
                    response.into_body(),
                    self.read_limits.response_bytes,
                )
                .await?;
            let api_version = resource.api_version();
            let with_type = |mut item: Value| {
                if let Some(item) = item.as_object_mut() {
                    item.entry("apiVersion")
                        .or_insert_with(|| api_version.clone().into());
                    item.entry("kind")
                        .or_insert_with(|| resource.kind.as_ref().into());
                }
                on_item(item);
            };
            let metadata = crate::page::parse(&bytes, options.omit, with_type).map_err(|error| {
                Error::InvalidResponse {
                    request: request_label,
                    problem: error.to_string(),
                }
            })?;
            let text = |field: &str| metadata[field].as_str().unwrap_or_default().to_owned();
            let listed = ListResult {
                items: Vec::new(),
                resource_version: text("resourceVersion"),
                continue_token: text("continue"),
            };
            Ok((listed, bytes.len()))
        })
    }

    /// Lists all objects, page by page. If the continue token expires, it starts over with one unpaginated list.
    ///
    /// That fallback is skipped, and the error returned, if the pages read so far exceed a quarter of the response
    /// size limit. The server would otherwise build a list that is likely too large for this client to read.
    pub fn list_all<'a>(
        &'a self,
        resource: &'a ApiResource,
        namespace: Option<&'a str>,
        options: &'a ListOptions,
    ) -> BoxFuture<'a, Result<ListResult, Error>> {
        Box::pin(async move {
            let (items, resource_version) = self
                .list_mapped(resource, namespace, options, |item| item)
                .await?;
            Ok(ListResult {
                items,
                resource_version,
                continue_token: String::new(),
            })
        })
    }

    /// Lists everything in pages, mapping each item. Also returns the list's resource version.
    ///
    /// # Errors
    /// As [`Client::list_all`].
    pub async fn list_mapped<T: Send>(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        options: &ListOptions,
        map: impl Fn(Value) -> T + Sync,
    ) -> Result<(Vec<T>, String), Error> {
        let mut page = ListOptions {
            limit: self.read_limits.page_size,
            continue_token: String::new(),
            ..options.clone()
        };
        let mut items = Vec::new();
        let collect = &mut |item| items.push(map(item));
        let (mut list, mut bytes) = self.list_page(resource, namespace, &page, collect).await?;
        while !list.continue_token.is_empty() {
            page.continue_token.clone_from(&list.continue_token);
            // The continue token already determines the resource version, and servers reject a request that sets both.
            page.resource_version.clear();
            let collect = &mut |item| items.push(map(item));
            match self.list_page(resource, namespace, &page, collect).await {
                Ok((next, page_bytes)) => {
                    bytes = bytes.saturating_add(page_bytes);
                    if bytes > self.read_limits.total_bytes {
                        return Err(Error::TooLarge {
                            request: format!("GET {}", path(resource, namespace, None, None)),
                            limit: self.read_limits.total_bytes,
                        });
                    }
                    list.continue_token = next.continue_token;
                }
                Err(error) if error.is_expired() && bytes <= self.read_limits.response_bytes / 4 => {
                    let unpaged = ListOptions {
                        limit: 0,
                        continue_token: String::new(),
                        ..options.clone()
                    };
                    items.clear();
                    let collect = &mut |item| items.push(map(item));
                    let (list, _) = self.list_page(resource, namespace, &unpaged, collect).await?;
                    return Ok((items, list.resource_version));
                }
                Err(error) => return Err(error),
            }
        }
        Ok((items, list.resource_version))
    }

    /// Gets one object, or all that `options` select, as a `meta.k8s.io/v1 Table`. A server without table support
    /// returns the object or list itself.
    pub fn table<'a>(
        &'a self,
        resource: &'a ApiResource,
        namespace: Option<&'a str>,
        name: Option<&'a str>,
        options: &'a ListOptions,
    ) -> BoxFuture<'a, Result<Value, Error>> {
        Box::pin(async move {
            let path = path(resource, namespace, name, None) + options.query().as_str();
            let mut request = request(Method::GET, &path, None, "")?;
            let accept = HeaderValue::from_static(ResponseFormat::Tables.accept());
            request.headers_mut().insert(header::ACCEPT, accept);
            Ok(self
                .read_value(self.describe_request(&Method::GET, &path), request)
                .await?
                .0)
        })
    }

    /// Creates an object and returns it as stored.
    ///
    /// # Errors
    /// [`Error::is_already_exists`] if the name is taken.
    pub async fn create(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        object: &Value,
    ) -> Result<Value, Error> {
        self.send_json(Method::POST, &path(resource, namespace, None, None), Some(object))
            .await
    }

    /// Replaces an object and returns it as stored.
    ///
    /// # Errors
    /// [`Error::is_conflict`] if `metadata.resourceVersion` is set and outdated.
    pub async fn replace(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
        object: &Value,
    ) -> Result<Value, Error> {
        self.send_json(
            Method::PUT,
            &path(resource, namespace, Some(name), None),
            Some(object),
        )
        .await
    }

    /// Creates an object, or gets the existing one with that name.
    pub async fn create_or_get(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        object: &Value,
    ) -> Result<Value, Error> {
        match self.create(resource, namespace, object).await {
            Err(error) if error.is_already_exists() => {
                self.get(resource, namespace, meta::name(object)).await
            }
            result => result,
        }
    }

    /// Patches an object or its subresource and returns it as stored.
    pub async fn patch(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
        subresource: Option<&str>,
        patch: Patch,
        body: &Value,
    ) -> Result<Value, Error> {
        let path = path(resource, namespace, Some(name), subresource) + patch.query().as_str();
        self.send_value(Method::PATCH, &path, Some(body), patch.content_type())
            .await
    }

    /// Like [`Client::create`], but as a server-side dry run. Returns the object that would be stored.
    pub async fn dry_run_create(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        object: &Value,
    ) -> Result<Value, Error> {
        let mut query = Query::default();
        query.add("dryRun", "All");
        let path = path(resource, namespace, None, None) + query.as_str();
        self.send_json(Method::POST, &path, Some(object)).await
    }

    /// Like [`Client::patch`], but as a server-side dry run. Returns the object that would be stored.
    pub async fn dry_run_patch(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
        patch: Patch,
        body: &Value,
    ) -> Result<Value, Error> {
        let mut query = patch.query();
        query.add("dryRun", "All");
        let path = path(resource, namespace, Some(name), None) + query.as_str();
        self.send_value(Method::PATCH, &path, Some(body), patch.content_type())
            .await
    }

    /// Posts to a subresource, such as `serviceaccounts/token` or `pods/eviction`, and returns the response.
    pub async fn create_subresource(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
        subresource: &str,
        body: &Value,
    ) -> Result<Value, Error> {
        self.send_json(
            Method::POST,
            &path(resource, namespace, Some(name), Some(subresource)),
            Some(body),
        )
        .await
    }

    /// Deletes an object. Finalizers or a grace period may delay its removal.
    ///
    /// # Errors
    /// [`Error::is_not_found`] if it does not exist.
    pub async fn delete(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<(), Error> {
        let path = path(resource, namespace, Some(name), None);
        self.send_json(Method::DELETE, &path, Some(&options.body()))
            .await?;
        Ok(())
    }

    /// Starts a watch.
    ///
    /// # Errors
    /// [`Error::is_expired`] if the resource version is too old.
    pub async fn watch(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        options: &WatchOptions,
    ) -> Result<WatchStream, Error> {
        let path = path(resource, namespace, None, None) + options.query().as_str();
        self.watch_path(&path, options.format, options.timeout).await
    }

    /// Starts a watch at any path. `timeout` is the one in the path's query, or zero for none.
    pub fn watch_path<'a>(
        &'a self,
        path: &'a str,
        format: crate::ResponseFormat,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<WatchStream, Error>> {
        Box::pin(async move {
            let request_label = self.describe_request(&Method::GET, path);
            let mut request = request(Method::GET, path, None, "")?;
            let accept = HeaderValue::from_static(format.accept());
            request.headers_mut().insert(header::ACCEPT, accept);
            let response = self.send_checked(&request_label, request).await?;
            let deadline = (!timeout.is_zero()).then(|| Instant::now() + timeout + WATCH_GRACE);
            Ok(WatchStream::new(request_label, response.into_body(), deadline))
        })
    }

    /// Gets any path as JSON, such as `/version`.
    pub async fn get_path(&self, path: &str) -> Result<Value, Error> {
        self.send_json(Method::GET, path, None).await
    }

    /// Streams the response to a GET of any size. The stream ends with [`Error::Transport`] if the response is cut off.
    pub fn download<'a>(
        &'a self,
        path: &'a str,
    ) -> BoxFuture<'a, Result<BoxStream<'static, Result<Bytes, Error>>, Error>> {
        Box::pin(async move {
            let request_label = self.describe_request(&Method::GET, path);
            let request = request(Method::GET, path, None, "")?;
            let body = self.send_checked(&request_label, request).await?.into_body();
            let transport_error = move |source| Error::Transport {
                request: request_label.clone(),
                source,
            };
            Ok(body.into_data_stream().map_err(transport_error).boxed())
        })
    }

    /// Sends any request and reads the complete response, whatever its status.
    ///
    /// # Errors
    /// [`Error::Transport`], [`Error::Timeout`] or [`Error::TooLarge`].
    pub async fn request(&self, request: Request<Vec<u8>>) -> Result<Response<Bytes>, Error> {
        self.request_at_most(request, self.read_limits.response_bytes)
            .await
    }

    /// Like [`Client::request`], but reads at most `limit` bytes, for untrusted servers.
    pub fn request_at_most(
        &self,
        request: Request<Vec<u8>>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Response<Bytes>, Error>> {
        Box::pin(async move {
            let request_label = self.describe_request(request.method(), request.uri().path());
            let request = request.map(|body| Full::new(Bytes::from(body)));
            let response = self.send(&request_label, request).await?;
            let (parts, body) = response.into_parts();
            let bytes = self.read_body(&request_label, body, limit).await?;
            Ok(Response::from_parts(parts, bytes))
        })
    }

    /// Sends a proxied request without retries, on a dedicated HTTP/1.1 connection that may be upgraded. The response
    /// body is not read.
    ///
    /// # Errors
    /// [`Error::Transport`] or [`Error::Timeout`].
    pub fn forward(&self, mut request: Request<Bytes>) -> BoxFuture<'_, Result<Response<Body>, Error>> {
        request.extensions_mut().insert(crate::https::DedicatedConnection);
        self.forward_multiplexed(request)
    }

    /// Like [`Client::forward`], but on the shared HTTP/2 connection, so the response must be read promptly. A request
    /// that the server has not processed, as after a GOAWAY, is sent once more.
    pub fn forward_multiplexed(
        &self,
        request: Request<Bytes>,
    ) -> BoxFuture<'_, Result<Response<Body>, Error>> {
        Box::pin(async move {
            let request_label = self.describe_request(request.method(), request.uri().path());
            let request = request.map(Full::new);
            let sending = async {
                match self.transport.send(request.clone()).await {
                    Err(error) if was_not_processed(&error) => self.transport.send(request).await,
                    outcome => outcome,
                }
            };
            let sent = tokio::time::timeout(REQUEST_TIMEOUT, sending).await;
            sent.map_err(|_| timeout_error(&request_label, REQUEST_TIMEOUT))?
                .map_err(|source| Error::Transport {
                    request: request_label,
                    source,
                })
        })
    }
}

/// Returns the path of a collection, an object or a subresource.
fn path(
    resource: &ApiResource,
    namespace: Option<&str>,
    name: Option<&str>,
    subresource: Option<&str>,
) -> String {
    let namespace = namespace.map(escape_segment);
    let name = name.map(escape_segment);
    let mut path = resource.path(namespace.as_deref(), name.as_deref());
    if let Some(subresource) = subresource {
        path.push('/');
        path.push_str(subresource);
    }
    path
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fake::{FakeServer, json_response};

    #[tokio::test]
    async fn dry_runs_set_the_query_parameter() {
        let (fake, object) = (FakeServer::default(), json!({"metadata": {"name": "a"}}));
        let client = fake.client();
        let pods = ApiResource::namespaced("", "v1", "pods", "Pod");
        for _ in 0..3 {
            fake.queue_response(json_response(&object));
        }
        client.dry_run_create(&pods, Some("n"), &object).await.unwrap();
        let apply = Patch::Apply {
            manager: "m".into(),
            force: true,
        };
        for patch in [Patch::Merge, apply] {
            let result = client.dry_run_patch(&pods, Some("n"), "a", patch, &object).await;
            assert_eq!(result.unwrap(), object);
        }
        assert_eq!(
            fake.requests(),
            [
                "POST /api/v1/namespaces/n/pods?dryRun=All",
                "PATCH /api/v1/namespaces/n/pods/a?dryRun=All",
                "PATCH /api/v1/namespaces/n/pods/a?fieldManager=m&force=true&dryRun=All",
            ]
        );
    }
}
