//! What carries a request, and the ways to wrap it. The network's carrier is `https`.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderMap, Request, Response, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use tokio::sync::watch;
use tower::{Service, ServiceExt};

use crate::error::BoxError;
use crate::https::Dedicated;
use crate::rate::{Limiter, Rate};

/// The body of an answer.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;

type SendFn =
    dyn Fn(Request<Full<Bytes>>) -> BoxFuture<'static, Result<Response<Body>, BoxError>> + Send + Sync;

/// Something that answers requests.
#[derive(Clone)]
pub(crate) struct Transport {
    send: Arc<SendFn>,
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transport")
    }
}

impl Transport {
    fn of(
        send: impl Fn(Request<Full<Bytes>>) -> BoxFuture<'static, Result<Response<Body>, BoxError>>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        Self { send: Arc::new(send) }
    }

    /// A service in this process. It is cloned for each request.
    pub(crate) fn service<S, B>(service: S) -> Self
    where
        S: Service<Request<Full<Bytes>>, Response = Response<B>> + Clone + Send + Sync + 'static,
        S::Future: Send,
        S::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        Self::of(move |request| {
            let service = service.clone();
            Box::pin(async move {
                let response = service.oneshot(request).await.map_err(Into::into)?;
                Ok(response.map(|body| UnsyncBoxBody::new(body.map_err(Into::into))))
            })
        })
    }

    /// What lies behind a path of this server; each request carries the headers. Such requests get connections of
    /// their own, so that what one member sends or withholds does not hold up the others.
    pub(crate) fn through(&self, prefix: String, headers: HeaderMap) -> Self {
        let inner = Arc::clone(&self.send);
        Self::of(move |mut request| {
            let rest = request.uri().path_and_query().map_or("/", |path| path.as_str());
            match Uri::try_from(format!("{prefix}{rest}")) {
                Ok(uri) => *request.uri_mut() = uri,
                Err(error) => return Box::pin(std::future::ready(Err(error.into()))),
            }
            request.headers_mut().extend(headers.clone());
            request.extensions_mut().insert(Dedicated);
            inner(request)
        })
    }

    /// The same, with every request passing through `middleware`, which is given the function that sends it on.
    pub(crate) fn wrapped(
        &self,
        middleware: impl Fn(Request<Full<Bytes>>, &SendFn) -> BoxFuture<'static, Result<Response<Body>, BoxError>>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        let inner = Arc::clone(&self.send);
        Self::of(move |request| middleware(request, &*inner))
    }

    /// The same, with a bound on requests.
    pub(crate) fn limited(&self, rate: Rate) -> Self {
        let (inner, limiter) = (Arc::clone(&self.send), Arc::new(Limiter::new(rate)));
        Self::of(move |request| {
            let (inner, limiter) = (Arc::clone(&inner), Arc::clone(&limiter));
            Box::pin(async move {
                limiter.wait().await;
                inner(request).await
            })
        })
    }

    /// Whichever carrier is there when a request is sent.
    pub(crate) fn latest(carriers: watch::Receiver<Self>) -> Self {
        Self::of(move |request| {
            let send = Arc::clone(&carriers.borrow().send);
            send(request)
        })
    }

    pub(crate) fn send(
        &self,
        request: Request<Full<Bytes>>,
    ) -> BoxFuture<'static, Result<Response<Body>, BoxError>> {
        (self.send)(request)
    }
}
