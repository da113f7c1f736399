//! HTTP upgrades: protocol negotiation, the switch, and SPDY sessions.

use std::future::Future;
use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, Stream, StreamExt};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use kube_http::Body;
use machinery::ApiError;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Message, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{self, Utf8Bytes};

use crate::container_logs::LogEvent;
use crate::spdy::{Session, SpdyError};
use crate::streams::StreamHandler;

const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");
const SPDY: &str = "SPDY/3.1";

/// How long the client may take to close a connection after all output is sent.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The negotiated protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// A WebSocket with this sub-protocol.
    WebSocket(&'static str),
    /// SPDY, with streams of this protocol.
    Spdy(&'static str),
}

/// An upgraded connection.
pub(crate) enum Connection {
    Spdy(TokioIo<Upgraded>),
    WebSocket(Box<WebSocketStream<TokioIo<Upgraded>>>),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SessionError {
    #[error("the connection failed")]
    Io(#[from] io::Error),
    #[error("the WebSocket failed")]
    WebSocket(#[from] tungstenite::Error),
    #[error("the client sent invalid SPDY")]
    Spdy(#[from] SpdyError),
}

/// Chooses the first supported protocol that the client offers.
///
/// # Errors
/// 400 if there is no common protocol.
pub(crate) fn negotiate(
    headers: &HeaderMap,
    web_socket: &[&'static str],
    spdy: &[&'static str],
) -> Result<Protocol, ApiError> {
    let header_values = |name: HeaderName| {
        let values = headers.get_all(name).into_iter();
        let items: Vec<&str> = values
            .filter_map(|value| value.to_str().ok())
            .flat_map(|text| text.split(','))
            .map(str::trim)
            .collect();
        items
    };
    let wants_spdy = header_values(header::UPGRADE)
        .iter()
        .any(|name| name.eq_ignore_ascii_case(SPDY));
    let (offered, supported) = if wants_spdy {
        (header_values(STREAM_PROTOCOL), spdy)
    } else {
        (header_values(header::SEC_WEBSOCKET_PROTOCOL), web_socket)
    };
    let is_upgrade = wants_spdy || headers.contains_key(header::SEC_WEBSOCKET_KEY);
    if !is_upgrade {
        return Err(ApiError::bad_request(
            "this request requires a connection upgrade to WebSocket or SPDY/3.1",
        ));
    }
    let common = supported.iter().find(|protocol| offered.contains(protocol));
    match common {
        Some(protocol) if wants_spdy => Ok(Protocol::Spdy(protocol)),
        Some(protocol) => Ok(Protocol::WebSocket(protocol)),
        None => Err(ApiError::bad_request(format!(
            "no common protocol: offered {offered:?}, supported {}",
            supported.join(", ")
        ))),
    }
}

/// Responds with 101, and passes the upgraded connection to `handler`.
///
/// # Errors
/// 400 if the connection cannot be upgraded.
pub(crate) fn switch_protocols<F>(
    request: &mut Request<Body>,
    negotiated: Protocol,
    handler: impl FnOnce(Connection) -> F + Send + 'static,
) -> Result<Response<Body>, ApiError>
where
    F: Future<Output = Result<(), SessionError>> + Send,
{
    let upgrade = request
        .extensions_mut()
        .remove::<OnUpgrade>()
        .ok_or_else(|| ApiError::bad_request("this connection cannot be upgraded"))?;
    let response = switching_response(request.headers(), negotiated);
    tokio::spawn(async move {
        let Ok(upgraded) = upgrade.await else { return };
        let io = TokioIo::new(upgraded);
        let connection = match negotiated {
            Protocol::Spdy(_) => Connection::Spdy(io),
            Protocol::WebSocket(_) => Connection::WebSocket(Box::new(web_socket(io).await)),
        };
        if let Err(error) = handler(connection).await {
            tracing::debug!(error = %runtime::Chain(&error), "a simulated pod's streaming session ended early");
        }
    });
    Ok(response)
}

/// Creates the server side of a WebSocket, with message size limits.
pub(crate) async fn web_socket<S: AsyncRead + AsyncWrite + Unpin>(io: S) -> WebSocketStream<S> {
    let limits = WebSocketConfig::default()
        .max_message_size(Some(1 << 20))
        .max_frame_size(Some(1 << 20));
    WebSocketStream::from_raw_socket(io, Role::Server, Some(limits)).await
}

fn switching_response(request: &HeaderMap, negotiated: Protocol) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    match negotiated {
        Protocol::Spdy(protocol) => {
            headers.insert(header::UPGRADE, HeaderValue::from_static(SPDY));
            headers.insert(STREAM_PROTOCOL, HeaderValue::from_static(protocol));
        }
        Protocol::WebSocket(protocol) => {
            headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocol));
            let key = request.get(header::SEC_WEBSOCKET_KEY);
            let accept = derive_accept_key(key.map(HeaderValue::as_bytes).unwrap_or_default());
            let accept = HeaderValue::try_from(accept).expect("base64 is a header value");
            headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
        }
    }
    response
}

/// Serves a SPDY session until it is done or the client disconnects. `events` is the container's output.
pub(crate) async fn serve_spdy(
    mut connection: Connection,
    mut handler: impl StreamHandler,
    events: impl Stream<Item = LogEvent> + Send,
) -> Result<(), SessionError> {
    let mut session = Session::new();
    let mut events = pin!(events);
    while !handler.is_done() {
        tokio::select! {
            bytes = connection.read() => {
                let Some(bytes) = bytes? else {
                    return Ok(());
                };
                session.receive(&bytes);
                while let Some(event) = session.poll_event()? {
                    handler.handle(event, &mut session);
                }
            }
            Some(log_event) = events.next() => handler.on_output(log_event, &mut session),
        }
        let output = session.take_output();
        if !output.is_empty() {
            connection.write(output).await?;
        }
    }
    connection.shutdown().await
}

impl Connection {
    /// The next bytes, `None` at the end.
    async fn read(&mut self) -> Result<Option<Bytes>, SessionError> {
        match self {
            Self::Spdy(io) => {
                let mut buffer = Vec::with_capacity(32 << 10);
                let read = io.read_buf(&mut buffer).await?;
                Ok((read > 0).then(|| Bytes::from(buffer)))
            }
            Self::WebSocket(socket) => loop {
                match socket.next().await.transpose()? {
                    Some(Message::Binary(bytes)) => return Ok(Some(bytes)),
                    None | Some(Message::Close(_)) => return Ok(None),
                    Some(Message::Text(_) | Message::Ping(_) | Message::Pong(_) | Message::Frame(_)) => {}
                }
            },
        }
    }

    async fn write(&mut self, bytes: Vec<u8>) -> Result<(), SessionError> {
        match self {
            Self::Spdy(io) => Ok(io.write_all(&bytes).await?),
            Self::WebSocket(socket) => Ok(socket.send(Message::Binary(bytes.into())).await?),
        }
    }

    /// Closes this side and briefly waits for the peer to close. Dropping a connection with unread data may discard the
    /// last bytes sent.
    async fn shutdown(&mut self) -> Result<(), SessionError> {
        match self {
            Self::Spdy(io) => {
                io.shutdown().await?;
                let mut rest = tokio::io::sink();
                let _timed_out = tokio::time::timeout(CLOSE_TIMEOUT, tokio::io::copy(io, &mut rest)).await;
                Ok(())
            }
            Self::WebSocket(socket) => Ok(close(socket).await?),
        }
    }
}

/// Closes a WebSocket. kubectl reads until the close is acknowledged, so the connection must stay open until then.
pub(crate) async fn close<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut WebSocketStream<S>,
) -> Result<(), tungstenite::Error> {
    let close_frame = CloseFrame {
        code: CloseCode::Normal,
        reason: Utf8Bytes::default(),
    };
    socket.close(Some(close_frame)).await?;
    let close_acknowledged = async { while let Some(Ok(_)) = socket.next().await {} };
    let _timed_out = tokio::time::timeout(CLOSE_TIMEOUT, close_acknowledged).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negotiates_the_first_common_protocol() {
        let check = |pairs: &[(&'static str, &'static str)]| {
            let mut headers = HeaderMap::new();
            for (name, value) in pairs {
                headers.append(*name, HeaderValue::from_static(value));
            }
            negotiate(&headers, &["b", "a"], &["s"]).map_err(|error| error.code)
        };
        let key = ("sec-websocket-key", "x");
        assert_eq!(
            check(&[key, ("upgrade", "websocket"), ("sec-websocket-protocol", "a, b")]),
            Ok(Protocol::WebSocket("b"))
        );
        let protocol_header = "x-stream-protocol-version";
        assert_eq!(
            check(&[
                ("upgrade", "SPDY/3.1"),
                (protocol_header, "q"),
                (protocol_header, "s")
            ]),
            Ok(Protocol::Spdy("s"))
        );
        assert_eq!(check(&[key, ("sec-websocket-protocol", "c")]), Err(400));
        assert_eq!(
            check(&[("upgrade", "SPDY/3.1"), (protocol_header, "a")]),
            Err(400)
        );
        assert_eq!(check(&[("sec-websocket-protocol", "a")]), Err(400));
    }
}
