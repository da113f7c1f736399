//! Watches over WebSocket. Handlers answer as ever; here the finished answer becomes one message for each event. Its
//! body lives on in the connection's own task, so all that counts watches or connections goes on counting it.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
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

use crate::authn::WEBSOCKET_TOKEN;
use crate::body::{Body, BoxError};
use crate::negotiate::Encoding;
use crate::respond::Events;

/// The most bytes of a client's message: it has nothing to say.
const INCOMING: usize = 4_096;
/// How long a client may take to read one message.
const STALL: Duration = Duration::from_secs(60);
/// How long its answer to a close is waited for.
const FAREWELL: Duration = Duration::from_secs(2);

/// A request's wish for a WebSocket.
pub(super) struct Offer {
    upgrade: OnUpgrade,
    consent: Response<Body>,
}

impl Offer {
    /// That of a request with a sound handshake. Whoever answers the request can still take the upgrade himself.
    pub(super) fn of<B>(request: &Request<B>) -> Option<Box<Self>> {
        request.headers().get(UPGRADE)?;
        let upgrade = request.extensions().get::<OnUpgrade>()?.clone();
        let mut consent = create_response_with_body(request, Body::empty).ok()?;
        // No protocol changes the messages, but browsers hang up unless one of theirs is named.
        let protocol = request
            .headers()
            .get_all(SEC_WEBSOCKET_PROTOCOL)
            .iter()
            .flat_map(|value| value.to_str().unwrap_or_default().split(','))
            .map(str::trim)
            .find(|name| !name.is_empty() && !name.contains(WEBSOCKET_TOKEN));
        if let Some(protocol) = protocol {
            let protocol = HeaderValue::from_str(protocol).ok()?;
            consent.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, protocol);
        }
        Some(Box::new(Self { upgrade, consent }))
    }
}

struct Watch {
    upgrade: OnUpgrade,
    encoding: Encoding,
    body: Body,
}

/// Where a watch waits until HTTP is done with its connection.
#[derive(Clone, Default)]
pub(super) struct Switch(Arc<Mutex<Option<Watch>>>);

impl Switch {
    /// Takes an offer if the answer is a watch; any other answer stays as it is.
    pub(super) fn answer(&self, offer: Option<Box<Offer>>, response: Response<Body>) -> Response<Body> {
        let Some(offer) = offer else { return response };
        let Some(&Events(encoding)) = response.extensions().get::<Events>() else {
            return response;
        };
        let Offer { upgrade, consent } = *offer;
        let body = response.into_body();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Watch {
            upgrade,
            encoding,
            body,
        });
        consent
    }

    /// Sends the watch that waits, if one does, to its end.
    pub(super) async fn carry(self, shutdown: CancellationToken) -> Result<(), hyper::Error> {
        let watch = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(Watch {
            upgrade,
            encoding,
            body,
        }) = watch
        {
            let io = TokioIo::new(upgrade.await?);
            if let Err(error) = Box::pin(send(io, encoding, body, shutdown)).await {
                tracing::debug!(%error, "a watch over WebSocket ended early");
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
        .read_buffer_size(INCOMING)
        .max_message_size(Some(INCOMING))
        .max_frame_size(Some(INCOMING));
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
            // Past the library, which would copy what all watchers share, and keep room for the largest event.
            let header = FrameHeader {
                opcode: OpCode::Data(data),
                ..FrameHeader::default()
            };
            let mut head = Vec::<u8>::new();
            header.format(event.len() as u64, &mut head)?;
            let mut frame = Bytes::from(head).chain(event);
            timeout(STALL, socket.get_mut().write_all_buf(&mut frame)).await??;
        }
        // Also sends the pong that is owed: none piles up, and none gets into the middle of an event.
        timeout(STALL, socket.flush()).await??;
    };
    if let Some(code) = code {
        let reason = "".into();
        timeout(STALL, socket.close(Some(CloseFrame { code, reason }))).await??;
    }
    let farewell = async {
        while socket.next().await.is_some() {}
        socket.get_mut().shutdown().await
    };
    timeout(FAREWELL, farewell).await??;
    Ok(())
}

/// Takes the first of some whole events: a line of JSON as text, or protobuf without its length.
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

    use super::{Body, Bytes, CancellationToken, Encoding, INCOMING, Role, STALL, WebSocketStream, send};

    /// A client, and whether the server's side ended in order.
    async fn open(encoding: Encoding, body: Body) -> (WebSocketStream<DuplexStream>, JoinHandle<bool>) {
        let (near, far) = tokio::io::duplex(2 * INCOMING);
        let sent =
            tokio::spawn(async move { send(far, encoding, body, CancellationToken::new()).await.is_ok() });
        (
            WebSocketStream::from_raw_socket(near, Role::Client, None).await,
            sent,
        )
    }

    fn quiet() -> Body {
        Body::from_stream(stream::pending())
    }

    #[tokio::test(start_paused = true)]
    async fn each_event_is_a_message_and_a_close_follows_the_last() {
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
            let (mut client, sent) = open(encoding, body).await;
            for message in messages {
                assert_eq!(client.next().await.unwrap().unwrap(), message);
            }
            assert!(client.next().await.unwrap().unwrap().is_close());
            assert!(client.next().await.is_none());
            assert!(sent.await.unwrap());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pings_and_a_close_are_answered_and_small_talk_is_not() {
        let (mut client, sent) = open(Encoding::Json, quiet()).await;
        client.send(Message::text("hello")).await.unwrap();
        client.send(Message::Ping(Bytes::new())).await.unwrap();
        assert!(client.next().await.unwrap().unwrap().is_pong());
        client.close(None).await.unwrap();
        assert!(client.next().await.unwrap().unwrap().is_close());
        assert!(sent.await.unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn who_says_too_much_is_cut_off() {
        let (mut client, sent) = open(Encoding::Json, quiet()).await;
        client
            .send(Message::text("x".repeat(INCOMING + 1)))
            .await
            .unwrap();
        assert!(!sent.await.unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn who_does_not_read_events_or_pongs_is_cut_off() {
        let endless = Body::from_stream(stream::repeat_with(|| Ok(Bytes::from_static(b"{}\n"))));
        let start = Instant::now();
        let (_client, sent) = open(Encoding::Json, endless).await;
        assert!(!sent.await.unwrap());
        let (mut client, sent) = open(Encoding::Json, quiet()).await;
        while client.send(Message::Ping(Bytes::new())).await.is_ok() {}
        assert!(!sent.await.unwrap());
        assert_eq!(start.elapsed().as_secs(), 2 * STALL.as_secs());
    }
}
