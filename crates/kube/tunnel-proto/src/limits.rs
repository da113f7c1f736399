//! The resource limits of a session.

use std::time::Duration;

/// The bounds of one session. Both ends use [`Limits::default`]; tests use smaller limits.
///
/// A peer can make this end buffer only a bounded amount of data. Received bytes are limited to
/// `session_unread_hard_limit` plus one frame. They may take up to four times that much memory if frames share the I/O
/// layer's read buffer. Unsent bytes are limited to `session_unsent_limit` plus 16 KiB per stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// The longest message accepted, in bytes. Default 4 MiB. The I/O layer rejects longer ones before it allocates.
    pub max_message: usize,
    /// The longest payload that this end puts in one Data frame, in bytes. Default [`Limits::PAYLOAD`].
    pub max_payload: usize,
    /// The maximum number of concurrent streams. Default 2,048; one more is rejected with an Error frame.
    pub max_streams: usize,
    /// The peer is paused when a stream has more unread bytes than this. Default 2 MiB.
    pub pause_above: usize,
    /// The peer is resumed when a stream has fewer unread bytes than this. Default 256 KiB.
    pub resume_below: usize,
    /// A stream with more unread bytes than this is closed, because the peer ignores Pause. Default 32 MiB.
    pub stream_unread_hard_limit: usize,
    /// Above this total of unread bytes, each stream that receives data is paused. Default 32 MiB.
    pub session_unread_soft_limit: usize,
    /// Above this total of unread bytes, the stream with the most is closed. Default 64 MiB.
    pub session_unread_hard_limit: usize,
    /// Bytes waiting to be sent in one stream before its writer blocks. Default four full frames, about 256 KiB.
    pub stream_unsent_limit: usize,
    /// Above this total of unsent bytes, each stream may buffer only 16 KiB. Default 32 MiB.
    pub session_unsent_limit: usize,
    /// The interval between this end's pings. Default 20 s, enough to keep alive a NAT mapping with a 30 s timeout.
    /// It must be under 60 s, because remotedialer closes a tunnel after that long without a ping. If an agent
    /// announces a longer interval, the hub adopts it.
    pub ping_interval: Duration,
}

impl Limits {
    /// The default payload size. With the frame and WebSocket headers, it fits a TLS stack's 64 KiB write buffer.
    pub const PAYLOAD: usize = (64 << 10) - 64;
}

impl Default for Limits {
    fn default() -> Self {
        const KIB: usize = 1 << 10;
        const MIB: usize = 1 << 20;
        Self {
            max_message: 4 * MIB,
            max_payload: Self::PAYLOAD,
            max_streams: 2_048,
            pause_above: 2 * MIB,
            resume_below: 256 * KIB,
            stream_unread_hard_limit: 32 * MIB,
            session_unread_soft_limit: 32 * MIB,
            session_unread_hard_limit: 64 * MIB,
            stream_unsent_limit: 4 * Self::PAYLOAD,
            session_unsent_limit: 32 * MIB,
            ping_interval: Duration::from_secs(20),
        }
    }
}
