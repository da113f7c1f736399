//! One API server: its connections, whether it is healthy, and ending what runs on it when it no longer is.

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

use super::{Carrier, Dedicated, Identity};

const CUT: &str = "the API server became unreachable";

pub(super) struct Server {
    pub(super) url: String,
    /// Asks for a probe at once.
    pub(super) suspected: Notify,
    /// Notified when it has stored a patch by the node, which shows all that a probe would. A read may come from its cache.
    pub(super) written: Notify,
    speaks_http2: AtomicBool,
    /// Counts the body frames that came from it.
    received: AtomicU64,
    state: Mutex<State>,
}

struct State {
    carrier: Carrier,
    /// Why it is unhealthy.
    problem: Option<String>,
    /// Cancelled while it is unhealthy.
    cut: CancellationToken,
}

impl Server {
    /// A server counts as healthy until a probe says otherwise, so that a start does not wait for one.
    pub(super) fn new(url: String, carrier: Carrier) -> Arc<Self> {
        Arc::new(Self {
            url,
            suspected: Notify::new(),
            written: Notify::new(),
            speaks_http2: AtomicBool::new(false),
            received: AtomicU64::new(0),
            state: Mutex::new(State {
                carrier,
                problem: None,
                cut: CancellationToken::new(),
            }),
        })
    }

    pub(super) fn carrier(&self) -> Carrier {
        Arc::clone(&self.state.locked().carrier)
    }

    /// Requests under way finish on the old connections.
    pub(super) fn set_carrier(&self, carrier: Carrier) {
        self.state.locked().carrier = carrier;
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.state.locked().problem.clone()
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.state.locked().problem.is_none()
    }

    /// With a problem, everything that runs on the server ends.
    pub(super) fn set_problem(&self, problem: Option<String>) {
        let mut state = self.state.locked();
        if problem.is_some() {
            state.cut.cancel();
        } else if state.problem.is_some() {
            state.cut = CancellationToken::new();
        }
        state.problem = problem;
    }

    pub(super) fn speaks_http2(&self) -> bool {
        self.speaks_http2.load(Ordering::Relaxed)
    }

    /// Records the protocol of a response on the shared connection.
    pub(super) fn set_protocol(&self, version: Version) {
        self.speaks_http2
            .store(version == Version::HTTP_2, Ordering::Relaxed);
    }

    pub(super) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    pub(super) async fn send(
        self: &Arc<Self>,
        who: Identity,
        request: Request<Bytes>,
    ) -> Result<Response<Body>, BoxError> {
        let (carrier, cut) = {
            let state = self.state.locked();
            (Arc::clone(&state.carrier), state.cut.clone())
        };
        let is_node_patch = who == Identity::Node && request.method() == Method::PATCH;
        let is_shared = who == Identity::Node && request.extensions().get::<Dedicated>().is_none();
        let response = cut.run_until_cancelled(carrier(who, request)).await.ok_or(CUT)?;
        let response = response.inspect_err(|_| self.suspected.notify_one())?;
        if is_shared {
            self.set_protocol(response.version());
        }
        if is_node_patch && response.status().is_success() {
            self.written.notify_waiters();
        }
        Ok(response.map(|body| {
            Body::new(Cuttable {
                body,
                cut: Box::pin(cut.cancelled_owned()),
                server: Arc::clone(self),
            })
        }))
    }
}

/// A response body that fails when its server turns unhealthy.
struct Cuttable {
    body: Body,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
    server: Arc<Server>,
}

impl http_body::Body for Cuttable {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            ready!(self.cut.as_mut().poll(context));
            return Poll::Ready(Some(Err(CUT.into())));
        };
        match &frame {
            Some(Ok(_)) => drop(self.server.received.fetch_add(1, Ordering::Relaxed)),
            Some(Err(_)) => self.server.suspected.notify_one(),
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
