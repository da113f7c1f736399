//! Watches over WebSocket. Handlers respond as usual, and this module sends one message per event. The body stays in
//! the connection's task, so watch and connection counters still include it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use clock::MutexExt as _;
use futures::{SinkExt as _, StreamExt as _};
use http::header::{SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::{HeaderValue, Request, Response};
use http_body_util::BodyExt as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_util::sync::CancellationToken;

use crate::authn::WEBSOCKET_TOKEN_PREFIX;
use crate::body::{Body, BoxError};
use crate::negotiate::Encoding;
use crate::respond::WatchMarker;

/// The size limit for incoming messages. It is small, because watch clients need not send any.
const MAX_INCOMING_BYTES: usize = 4_096;
/// How long a client may take to read one message.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for the client's reply to a close frame.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A client's request to upgrade to WebSocket.
pub(super) struct Handshake {
    upgrade: OnUpgrade,
    accept_response: Response<Body>,
}

impl Handshake {
    /// Returns `None` without a valid handshake. The handler can still take the upgrade itself.
    pub(super) fn from_request<B>(request: &Request<B>) -> Option<Box<Self>> {
        request.headers().get(UPGRADE)?;
        let upgrade = request.extensions().get::<OnUpgrade>()?.clone();
        let mut accept_response = create_response_with_body(request, Body::empty).ok()?;
        // Subprotocols do not affect the messages, but browsers disconnect unless an offered one is selected.
        let protocol = request
            .headers()
            .get_all(SEC_WEBSOCKET_PROTOCOL)
            .iter()
            .flat_map(|value| value.to_str().unwrap_or_default().split(','))
            .map(str::trim)
            .find(|name| !name.is_empty() && !name.contains(WEBSOCKET_TOKEN_PREFIX));
        if let Some(protocol) = protocol {
            let protocol = HeaderValue::from_str(protocol).ok()?;
            accept_response
                .headers_mut()
                .insert(SEC_WEBSOCKET_PROTOCOL, protocol);
        }
        Some(Box::new(Self {
            upgrade,
            accept_response,
        }))
    }
}

struct Watch {
    upgrade: OnUpgrade,
    encoding: Encoding,
    body: Body,
}

/// Holds a watch response until the HTTP server hands over the upgraded connection.
#[derive(Clone, Default)]
pub(super) struct PendingWatch(Arc<Mutex<Option<Watch>>>);

impl PendingWatch {
    /// Accepts the handshake if the response is a watch. Other responses pass through.
    pub(super) fn upgrade_if_watch(
        &self,
        handshake: Option<Box<Handshake>>,
        response: Response<Body>,
    ) -> Response<Body> {
        let Some(handshake) = handshake else {
            return response;
        };
        let Some(&WatchMarker(encoding)) = response.extensions().get::<WatchMarker>() else {
            return response;
        };
        let Handshake {
            upgrade,
            accept_response,
        } = *handshake;
        let body = response.into_body();
        *self.0.locked() = Some(Watch {
            upgrade,
            encoding,
            body,
        });
        accept_response
    }

    /// Streams the pending watch, if any, to its end.
    pub(super) async fn run(self, shutdown: CancellationToken) -> Result<(), hyper::Error> {
        let watch = self.0.locked().take();
        if let Some(Watch {
            upgrade,
            encoding,
            body,
        }) = watch
        {
            let io = TokioIo::new(upgrade.await?);
            if let Err(error) = Box::pin(send(io, encoding, body, shutdown)).await {
                tracing::debug!(%error, "WebSocket watch closed with an error");
            }
        }
        Ok(())
    }
}

async fn send<S: AsyncRead + AsyncWrite + Unpin>(
    io: S,
    encoding: Encoding,
    body: Body,
    shutdown: CancellationToken,
) -> Result<(), BoxError> {
    let limits = WebSocketConfig::default()
        .read_buffer_size(MAX_INCOMING_BYTES)
        .max_message_size(Some(MAX_INCOMING_BYTES))
        .max_frame_size(Some(MAX_INCOMING_BYTES));
    let mut socket = WebSocketStream::from_raw_socket(io, Role::Server, Some(limits)).await;
    let mut chunks = body.into_data_stream();
    let code = loop {
        let mut chunk = tokio::select! {
            biased;
            () = shutdown.cancelled() => break Some(CloseCode::Away),
            message = socket.next() => match message.transpose()? {
                Some(message) if !message.is_close() => Bytes::new(),
                Some(_) | None => break None,
            },
            chunk = chunks.next() => match chunk {
                Some(chunk) => chunk?,
                None => break Some(CloseCode::Normal),
            },
        };
        while let Some((data, event)) = take_event(encoding, &mut chunk) {
            // Bypass tungstenite, which would copy the bytes that all watchers share and keep a buffer for the largest
            // event.
            let header = FrameHeader {
                opcode: OpCode::Data(data),
                ..FrameHeader::default()
            };
            let mut head = Vec::<u8>::new();
            header.format(event.len() as u64, &mut head)?;
            let mut frame = Bytes::from(head).chain(event);
            timeout(WRITE_TIMEOUT, socket.get_mut().write_all_buf(&mut frame)).await??;
        }
        // Also sends pending pongs, so that none accumulates or lands inside an event.
        timeout(WRITE_TIMEOUT, socket.flush()).await??;
    };
    if let Some(code) = code {
        let reason = "".into();
        timeout(WRITE_TIMEOUT, socket.close(Some(CloseFrame { code, reason }))).await??;
    }
    let close = async {
        while socket.next().await.is_some() {}
        socket.get_mut().shutdown().await
    };
    timeout(CLOSE_TIMEOUT, close).await??;
    Ok(())
}

/// Takes the first event from a chunk of complete events: a JSON line as text, or protobuf without its length prefix.
fn take_event(encoding: Encoding, chunk: &mut Bytes) -> Option<(Data, Bytes)> {
    let (data, length) = match encoding {
        Encoding::Json | Encoding::Yaml => (Data::Text, memchr::memchr(b'\n', chunk)? + 1),
        Encoding::Protobuf => (Data::Binary, chunk.try_get_u32().ok()? as usize),
    };
    (length <= chunk.len()).then(|| (data, chunk.split_to(length)))
}

#[cfg(test)]
mod tests {
    use futures::{SinkExt, StreamExt, stream};
    use tokio::io::DuplexStream;
    use tokio::task::JoinHandle;
    use tokio::time::Instant;
    use tokio_tungstenite::tungstenite::Message;

    use super::{
        Body, Bytes, CancellationToken, Encoding, MAX_INCOMING_BYTES, Role, WRITE_TIMEOUT, WebSocketStream,
        send,
    };

    /// Returns a client, and a task that reports whether the server side closed cleanly.
    async fn open(encoding: Encoding, body: Body) -> (WebSocketStream<DuplexStream>, JoinHandle<bool>) {
        let (client, server) = tokio::io::duplex(2 * MAX_INCOMING_BYTES);
        let task = tokio::spawn(async move {
            send(server, encoding, body, CancellationToken::new())
                .await
                .is_ok()
        });
        (
            WebSocketStream::from_raw_socket(client, Role::Client, None).await,
            task,
        )
    }

    fn idle_body() -> Body {
        Body::from_stream(stream::pending())
    }

    #[tokio::test(start_paused = true)]
    async fn sends_one_message_per_event_and_then_a_close_frame() {
        let long = format!("{}\n", "é".repeat(70_000));
        let binary = |bytes: &'static [u8]| Message::Binary(Bytes::from_static(bytes));
        for (encoding, body, messages) in [
            (
                Encoding::Json,
                Body::from(format!("1\n{long}")),
                [Message::text("1\n"), Message::text(long)],
            ),
            (
                Encoding::Protobuf,
                Body::from("\0\0\0\x02\na\0\0\0\x01b"),
                [binary(b"\na"), binary(b"b")],
            ),
        ] {
            let (mut client, task) = open(encoding, body).await;
            for message in messages {
                assert_eq!(client.next().await.unwrap().unwrap(), message);
            }
            assert!(client.next().await.unwrap().unwrap().is_close());
            assert!(client.next().await.is_none());
            assert!(task.await.unwrap());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn replies_to_ping_and_close_but_ignores_text() {
        let (mut client, task) = open(Encoding::Json, idle_body()).await;
        client.send(Message::text("hello")).await.unwrap();
        client.send(Message::Ping(Bytes::new())).await.unwrap();
        assert!(client.next().await.unwrap().unwrap().is_pong());
        client.close(None).await.unwrap();
        assert!(client.next().await.unwrap().unwrap().is_close());
        assert!(task.await.unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn disconnects_on_an_oversized_message() {
        let (mut client, task) = open(Encoding::Json, idle_body()).await;
        client
            .send(Message::text("x".repeat(MAX_INCOMING_BYTES + 1)))
            .await
            .unwrap();
        assert!(!task.await.unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn disconnects_a_client_that_does_not_read() {
        let endless = Body::from_stream(stream::repeat_with(|| Ok(Bytes::from_static(b"{}\n"))));
        let start = Instant::now();
        let (_client, task) = open(Encoding::Json, endless).await;
        assert!(!task.await.unwrap());
        let (mut client, task) = open(Encoding::Json, idle_body()).await;
        while client.send(Message::Ping(Bytes::new())).await.is_ok() {}
        assert!(!task.await.unwrap());
        assert_eq!(start.elapsed().as_secs(), 2 * WRITE_TIMEOUT.as_secs());
    }
}
