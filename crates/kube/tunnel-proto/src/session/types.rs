//! The inputs and outputs of a session.

use std::time::Duration;

use bytes::Bytes;

use crate::frame::{FrameError, StreamId};
use crate::limits::Limits;

/// The role of a session's local end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Dials through the tunnel; a Connect frame from the peer ends the session.
    Hub,
    /// Opens the WebSocket, and dials the targets of the hub's Connect frames that its allow list permits.
    Agent,
}

#[derive(Debug, Clone)]
pub struct Config {
    pub role: Role,
    /// The cluster id, for error messages.
    pub cluster_id: String,
    /// A number for this session, for error messages.
    pub session_id: u64,
    /// The first frame's id; random by convention.
    pub first_frame_id: i64,
    pub limits: Limits,
}

/// A WebSocket message from the peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Incoming {
    /// A binary message: one frame.
    Binary(Bytes),
    /// A text message; ends the session.
    Text,
    /// A ping with its payload (the caller's WebSocket layer answers it).
    Ping(Bytes),
    Pong,
    /// A close message, or EOF on the socket.
    Close,
}

/// A WebSocket message for the peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outgoing {
    /// A binary message.
    Frame(Bytes),
    /// A ping with its payload.
    Ping(Bytes),
    /// A close message; nothing follows.
    Close,
}

/// An event that the I/O layer must handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The hub opened a stream. The receiver owns it: it dials and forwards bytes, or calls `Session::fail`, and must
    /// release it.
    Opened {
        stream: StreamId,
        /// The network, such as `tcp`.
        proto: String,
        /// The address, such as `10.0.0.1:443`.
        address: String,
    },
    /// A blocked reader can retry: data arrived or the stream closed.
    Readable(StreamId),
    /// A blocked writer can retry: the send buffer has space or the stream closed.
    Writable(StreamId),
    /// The session and all its streams have ended.
    Ended(SessionEnd),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    /// The peer closed the stream gracefully.
    #[error("the peer closed the stream")]
    Eof,
    /// Either end aborted the stream with this error message.
    #[error("{0}")]
    Error(String),
    /// This end closed the stream.
    #[error("the stream is closed")]
    Local,
    /// The session ended.
    #[error("the tunnel is disconnected: {0}")]
    Session(SessionEnd),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SessionEnd {
    /// The socket was closed by the peer, or lost.
    #[error("the peer closed the connection")]
    PeerClosed,
    /// The peer timed out.
    #[error("the peer has been silent for {} s", silent_for.as_secs())]
    PeerSilent {
        /// The time since the peer's last message.
        silent_for: Duration,
    },
    #[error("the peer violated the protocol: {0}")]
    Protocol(&'static str),
    /// The peer sent an invalid frame.
    #[error("the peer sent a bad message: {0}")]
    Frame(FrameError),
    /// A newer session of the same cluster took over.
    #[error("a newer connection of the same cluster took over")]
    Replaced,
    /// This end is stopping.
    #[error("this end is stopping")]
    Stopped,
    #[error("the connection failed: {0}")]
    Socket(String),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// Only a hub dials.
    #[error("this end of the tunnel does not dial")]
    Role,
    /// The target is too long for a Connect frame.
    #[error("the target is {size} bytes long (limit {})", crate::MAX_TEXT)]
    TargetTooLong {
        /// Bytes in `<proto>/<address>`.
        size: usize,
    },
    /// The session's stream limit is reached.
    #[error("too many streams in this tunnel (limit {limit})")]
    TooManyStreams { limit: usize },
    #[error("the tunnel is disconnected: {0}")]
    Ended(SessionEnd),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Read {
    /// At least one byte was read.
    Bytes(Bytes),
    /// No data yet; [`Event::Readable`] follows.
    Blocked,
    /// The stream is closed and drained.
    Closed(CloseReason),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// The number of bytes queued, at least one unless the input was empty.
    Accepted(usize),
    /// The send buffer is full; [`Event::Writable`] follows.
    Blocked,
    /// The stream is closed.
    Closed(CloseReason),
}

/// A session's counters and current sizes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// The current number of streams.
    pub streams: usize,
    /// The buffered unread bytes.
    pub unread_bytes: usize,
    /// The buffered unsent bytes.
    pub unsent_bytes: usize,
    pub frames_in: u64,
    /// Bytes received in frames.
    pub bytes_in: u64,
    pub frames_out: u64,
    /// Bytes sent in frames.
    pub bytes_out: u64,
    /// Bytes given to readers.
    pub bytes_read: u64,
    pub opened_streams: u64,
    /// Streams rejected because of a limit.
    pub rejected_streams: u64,
    /// Streams ended because the peer ignored Pause.
    pub overflowed_streams: u64,
    pub pauses_sent: u64,
    /// Error replies dropped because their queue was full.
    pub dropped_replies: u64,
}
