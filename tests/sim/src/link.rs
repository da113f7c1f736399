//! A simulated network link that can break, fall silent and lose responses, and the streams and bodies that go over it.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use clock::{MutexExt as _, SplitMix};
use futures::future::BoxFuture;
use http_body::{Body as HttpBody, Frame, SizeHint};
use kube_http::{Body, BoxError};
use runtime::CancellationToken;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::Sleep;

/// The current condition of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    /// All traffic arrives.
    Open,
    /// Connecting fails immediately.
    Refused,
    /// Nothing arrives, and no error is reported.
    Silent,
}

#[derive(Debug, Clone, Copy)]
struct State {
    condition: Condition,
    /// Incremented when all connections on the link are reset.
    generation: u64,
    /// The number of responses in a thousand that are lost.
    lost_per_mille: usize,
    /// The number of writes and watch frames in a thousand that arrive twice.
    duplicated_per_mille: usize,
    /// The maximum delay of a watch frame, which lets one watch overtake another.
    max_delay: Duration,
}

/// A simulated network link. Clones share its state.
#[derive(Debug, Clone)]
pub(crate) struct Link {
    state: watch::Sender<State>,
    random: Arc<Mutex<SplitMix>>,
    /// The maximum latency of a message.
    latency: Duration,
}

impl Link {
    /// Creates an open link.
    pub(crate) fn new(seed: u64, name: &str, latency: Duration) -> Self {
        let state = State {
            condition: Condition::Open,
            generation: 0,
            lost_per_mille: 0,
            duplicated_per_mille: 0,
            max_delay: Duration::ZERO,
        };
        Self {
            state: watch::Sender::new(state),
            random: Arc::new(Mutex::new(SplitMix::named(seed, name))),
            latency,
        }
    }

    /// Resets all connections; new ones work.
    pub(crate) fn reset(&self) {
        self.state.send_modify(|state| state.generation += 1);
    }

    /// Resets all connections and refuses new ones.
    pub(crate) fn refuse(&self) {
        self.state.send_modify(|state| {
            state.condition = Condition::Refused;
            state.generation += 1;
        });
    }

    /// Silently drops all traffic.
    pub(crate) fn silence(&self) {
        self.state
            .send_modify(|state| state.condition = Condition::Silent);
    }

    /// Reopens the link. Traffic from while it was broken or silent is lost.
    pub(crate) fn restore(&self) {
        self.state.send_modify(|state| {
            if state.condition != Condition::Open {
                state.condition = Condition::Open;
                state.generation += 1;
            }
        });
    }

    /// Sets the number of responses in a thousand that are lost.
    pub(crate) fn set_loss(&self, per_mille: usize) {
        self.state.send_modify(|state| state.lost_per_mille = per_mille);
    }

    /// Sets the number of writes and watch frames in a thousand that arrive twice.
    pub(crate) fn set_duplication(&self, per_mille: usize) {
        self.state
            .send_modify(|state| state.duplicated_per_mille = per_mille);
    }

    /// Sets the maximum delay of a watch frame.
    pub(crate) fn set_max_delay(&self, max: Duration) {
        self.state.send_modify(|state| state.max_delay = max);
    }

    /// Randomly decides whether a message arrives twice.
    pub(crate) fn should_duplicate(&self) -> bool {
        let per_mille = self.state.borrow().duplicated_per_mille;
        per_mille > 0 && self.random_below(1_000) < per_mille
    }

    /// Picks a random delay for a watch frame.
    fn event_delay(&self) -> Duration {
        let max = self.state.borrow().max_delay.as_millis();
        let max = usize::try_from(max).unwrap_or(0);
        if max == 0 {
            return Duration::ZERO;
        }
        Duration::from_millis(self.random_below(max) as u64)
    }

    fn is_silent(&self) -> bool {
        self.state.borrow().condition == Condition::Silent
    }

    /// Randomly decides whether a response is lost.
    pub(crate) fn should_lose_response(&self) -> bool {
        let per_mille = self.state.borrow().lost_per_mille;
        per_mille > 0 && self.random_below(1_000) < per_mille
    }

    fn random_below(&self, bound: usize) -> usize {
        self.random.locked().below(bound)
    }

    /// Sleeps for the latency of one message.
    pub(crate) async fn wait_latency(&self) {
        let micros = usize::try_from(self.latency.as_micros()).unwrap_or(0);
        tokio::time::sleep(Duration::from_micros(self.random_below(micros) as u64)).await;
    }

    /// Opens a connection.
    ///
    /// # Errors
    /// Fails if the link refuses connections.
    pub(crate) fn connect(&self, peer: CancellationToken) -> io::Result<Connection> {
        let state = *self.state.borrow();
        if state.condition == Condition::Refused {
            return Err(io::Error::new(
                io::ErrorKind::ConnectionRefused,
                "the simulated network is down",
            ));
        }
        let mut changes = self.state.subscribe();
        let broken = async move {
            tokio::select! {
                biased;
                () = peer.cancelled_owned() => {}
                // The sender lives as long as the link, which the connection holds.
                _ = changes.wait_for(|it| it.generation != state.generation) => {}
            }
        };
        Ok(Connection {
            link: self.clone(),
            broken: Box::pin(broken),
        })
    }
}

fn reset() -> io::Error {
    io::Error::new(
        io::ErrorKind::ConnectionReset,
        "the simulated connection was reset",
    )
}

/// One connection over a link, to a peer that may die.
pub(crate) struct Connection {
    link: Link,
    broken: BoxFuture<'static, ()>,
}

impl Connection {
    /// Returns an error once the connection is broken, `Pending` while the link is silent, and otherwise `Ok`.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.broken.as_mut().poll(context).is_ready() {
            // A future must not be polled after its end.
            self.broken = Box::pin(std::future::ready(()));
            return Poll::Ready(Err(reset()));
        }
        if self.link.is_silent() {
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    /// Awaits a future over this connection. It stalls while the link is silent, and fails if the connection breaks.
    pub(crate) async fn transmit<F: Future + Send>(&mut self, future: F) -> io::Result<F::Output> {
        let mut future = Box::pin(future);
        let mut done = None;
        std::future::poll_fn(|context| {
            if done.is_none()
                && let Poll::Ready(output) = future.as_mut().poll(context)
            {
                done = Some(output);
            }
            match self.poll(context) {
                Poll::Ready(Ok(())) => done
                    .take()
                    .map_or(Poll::Pending, |output| Poll::Ready(Ok(output))),
                Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
                Poll::Pending => Poll::Pending,
            }
        })
        .await
    }
}

/// A byte stream over a connection.
pub(crate) struct LinkStream<S> {
    stream: S,
    connection: Connection,
}

impl<S> LinkStream<S> {
    pub(crate) fn new(stream: S, connection: Connection) -> Self {
        Self { stream, connection }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LinkStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        std::task::ready!(this.connection.poll(context))?;
        Pin::new(&mut this.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LinkStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        std::task::ready!(this.connection.poll(context))?;
        Pin::new(&mut this.stream).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        std::task::ready!(this.connection.poll(context))?;
        Pin::new(&mut this.stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

/// The body of a response that arrives over a connection.
pub(crate) struct LinkBody {
    body: Body,
    connection: Connection,
    /// Whether it is a watch, whose frames may be delayed and duplicated.
    watch: bool,
    /// A frame that is still in transit.
    delayed: Option<(Pin<Box<Sleep>>, Frame<Bytes>)>,
    /// A frame to deliver once more.
    duplicate: Option<Bytes>,
}

impl LinkBody {
    pub(crate) fn new(body: Body, connection: Connection, watch: bool) -> Self {
        Self {
            body,
            connection,
            watch,
            delayed: None,
            duplicate: None,
        }
    }
}

impl HttpBody for LinkBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        if let Err(error) = std::task::ready!(this.connection.poll(context)) {
            return Poll::Ready(Some(Err(error.into())));
        }
        if let Some((due, _)) = &mut this.delayed {
            std::task::ready!(due.as_mut().poll(context));
            let delayed = this.delayed.take();
            return Poll::Ready(delayed.map(|(_, frame)| Ok(frame)));
        }
        if let Some(duplicate) = this.duplicate.take() {
            return Poll::Ready(Some(Ok(Frame::data(duplicate))));
        }
        let frame = match std::task::ready!(Pin::new(&mut this.body).poll_frame(context)) {
            Some(Ok(frame)) if this.watch => frame,
            other => return Poll::Ready(other),
        };
        let link = &this.connection.link;
        if link.should_duplicate() {
            this.duplicate = frame.data_ref().cloned();
        }
        let delay = link.event_delay();
        if delay.is_zero() {
            return Poll::Ready(Some(Ok(frame)));
        }
        this.delayed = Some((Box::pin(tokio::time::sleep(delay)), frame));
        Pin::new(this).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.delayed.is_none() && self.duplicate.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.watch {
            SizeHint::default()
        } else {
            self.body.size_hint()
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, StreamBody};

    use super::*;

    async fn receive(link: &Link, watch: bool) -> Vec<Bytes> {
        let frames =
            ["one", "two"].map(|text| Ok::<_, BoxError>(Frame::data(Bytes::from_static(text.as_bytes()))));
        let body = Body::new(StreamBody::new(futures::stream::iter(frames)));
        let connection = link.connect(CancellationToken::new()).unwrap();
        let mut body = LinkBody::new(body, connection, watch);
        let mut arrived = Vec::new();
        while let Some(frame) = body.frame().await {
            arrived.push(frame.unwrap().into_data().unwrap());
        }
        arrived
    }

    #[tokio::test(start_paused = true)]
    async fn duplicates_and_delays_watch_frames_in_order() {
        let link = Link::new(1, "link", Duration::from_millis(1));
        assert_eq!(receive(&link, true).await, ["one", "two"]);
        link.set_duplication(1_000);
        assert_eq!(receive(&link, true).await, ["one", "one", "two", "two"]);
        assert_eq!(receive(&link, false).await, ["one", "two"]);
        link.set_duplication(0);
        link.set_max_delay(Duration::from_secs(9));
        let start = tokio::time::Instant::now();
        assert_eq!(receive(&link, true).await, ["one", "two"]);
        assert!(start.elapsed() > Duration::from_millis(100));
        link.set_max_delay(Duration::ZERO);
        let start = tokio::time::Instant::now();
        assert_eq!(receive(&link, true).await, ["one", "two"]);
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}
