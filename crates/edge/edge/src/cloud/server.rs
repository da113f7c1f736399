//! One API server: its connections, its health, and the cancellation of its requests when it turns unhealthy.

use std::future::Future as _;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use clock::MutexExt as _;
use http::{Method, Request, Response, Version};
use http_body::{Frame, SizeHint};
use kube_http::{Body, BoxError};
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::{DedicatedConnection, Identity, Problem, Transport};

const UNHEALTHY_MESSAGE: &str = "the API server became unreachable";

pub(super) struct Server {
    pub(super) url: String,
    /// Triggers an immediate probe.
    pub(super) probe_now: Notify,
    /// Notified when the server accepts a patch from the node, which counts as a successful probe. Reads do not count,
    /// because they may be served from cache.
    pub(super) patch_accepted: Notify,
    uses_http2: AtomicBool,
    /// The number of body frames received from the server.
    frames_received: AtomicU64,
    state: Mutex<State>,
}

struct State {
    transport: Transport,
    /// Why the server is unhealthy.
    problem: Option<Problem>,
    /// Cancelled while the server is unhealthy.
    unhealthy: CancellationToken,
}

impl Server {
    /// Creates a server that is initially healthy, so that startup does not wait for a probe.
    pub(super) fn new(url: String, transport: Transport) -> Arc<Self> {
        Arc::new(Self {
            url,
            probe_now: Notify::new(),
            patch_accepted: Notify::new(),
            uses_http2: AtomicBool::new(false),
            frames_received: AtomicU64::new(0),
            state: Mutex::new(State {
                transport,
                problem: None,
                unhealthy: CancellationToken::new(),
            }),
        })
    }

    pub(super) fn transport(&self) -> Transport {
        Arc::clone(&self.state.locked().transport)
    }

    /// Replaces the transport. In-flight requests finish on the old connections.
    pub(super) fn set_transport(&self, transport: Transport) {
        self.state.locked().transport = transport;
    }

    pub(super) fn problem(&self) -> Option<Problem> {
        self.state.locked().problem.clone()
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.state.locked().problem.is_none()
    }

    /// Sets the server's health. Setting a problem cancels all its requests in flight.
    pub(super) fn set_health_problem(&self, problem: Option<Problem>) {
        let mut state = self.state.locked();
        if problem.is_some() {
            state.unhealthy.cancel();
        } else if state.problem.is_some() {
            state.unhealthy = CancellationToken::new();
        }
        state.problem = problem;
    }

    pub(super) fn uses_http2(&self) -> bool {
        self.uses_http2.load(Ordering::Relaxed)
    }

    /// Records the protocol of a response on the shared connection.
    pub(super) fn set_protocol(&self, version: Version) {
        self.uses_http2
            .store(version == Version::HTTP_2, Ordering::Relaxed);
    }

    pub(super) fn frames_received(&self) -> u64 {
        self.frames_received.load(Ordering::Relaxed)
    }

    pub(super) async fn send(
        self: &Arc<Self>,
        identity: Identity,
        request: Request<Bytes>,
    ) -> Result<Response<Body>, BoxError> {
        let (transport, unhealthy) = {
            let state = self.state.locked();
            (Arc::clone(&state.transport), state.unhealthy.clone())
        };
        let is_node_patch = identity == Identity::Node && request.method() == Method::PATCH;
        let is_shared =
            identity == Identity::Node && request.extensions().get::<DedicatedConnection>().is_none();
        let response = unhealthy
            .run_until_cancelled(transport(identity, request))
            .await
            .ok_or(UNHEALTHY_MESSAGE)?;
        let response = response.inspect_err(|_| self.probe_now.notify_one())?;
        if is_shared {
            self.set_protocol(response.version());
        }
        if is_node_patch && response.status().is_success() {
            self.patch_accepted.notify_waiters();
        }
        Ok(response.map(|body| {
            Body::new(CancellableBody {
                body,
                unhealthy: Box::pin(unhealthy.cancelled_owned()),
                server: Arc::clone(self),
            })
        }))
    }
}

/// A response body that fails when its server turns unhealthy.
struct CancellableBody {
    body: Body,
    unhealthy: Pin<Box<WaitForCancellationFutureOwned>>,
    server: Arc<Server>,
}

impl http_body::Body for CancellableBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            ready!(self.unhealthy.as_mut().poll(context));
            return Poll::Ready(Some(Err(UNHEALTHY_MESSAGE.into())));
        };
        match &frame {
            Some(Ok(_)) => drop(self.server.frames_received.fetch_add(1, Ordering::Relaxed)),
            Some(Err(_)) => self.server.probe_now.notify_one(),
            None => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
