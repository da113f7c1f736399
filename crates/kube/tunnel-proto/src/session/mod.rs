//! One end of a tunnel: its open streams, their flow control, and the peer's liveness.
//!
//! The state machine has no I/O and no clock: `now` is a monotonic time since any origin. After each call that takes
//! `&mut self`, the caller drains [`Session::poll_event`] and, as fast as its socket accepts messages,
//! [`Session::poll_transmit`].

mod liveness;
mod stream;
mod types;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use self::liveness::Liveness;
use self::stream::{State, Stream};
pub use self::types::{
    CloseReason, Config, DialError, Event, Incoming, Outgoing, Read, Role, SessionEnd, Stats, Write,
};
use crate::frame::{Frame, Kind, MAX_TEXT, StreamId};
use crate::payload::Payload;
use crate::ping;

/// The maximum number of queued Error frames for unknown streams. Further errors are dropped. That is safe, because
/// the peer's next Data frame on such a stream triggers a new error.
const MAX_QUEUED_ERRORS: usize = 1_024;

/// The maximum number of queued control frames. A peer that triggers more without reading them is disconnected.
const MAX_CONTROL_FRAMES: usize = 16_384;

/// One end of one tunnel.
#[derive(Debug)]
pub struct Session {
    config: Config,
    next_frame_id: i64,
    last_stream_id: i64,
    streams: BTreeMap<StreamId, Stream>,
    /// The round-robin queue of streams that may have data to send, without duplicates.
    ready: VecDeque<StreamId>,
    /// The queued control frames, at most a few per stream.
    control_frames: VecDeque<Frame>,
    /// The unknown streams that the peer sent data on, each waiting for an Error frame in reply.
    unknown_streams: BTreeSet<StreamId>,
    events: VecDeque<Event>,
    unread_bytes: usize,
    unsent_bytes: usize,
    /// Whether the session's soft limit on unread bytes is exceeded, which pauses streams with unread bytes.
    is_over_soft_limit: bool,
    ping_due: bool,
    liveness: Liveness,
    ended: Option<SessionEnd>,
    close_due: bool,
    stats: Stats,
}

impl Session {
    /// Creates a session on a WebSocket that was just opened.
    pub fn new(config: Config, now: Duration) -> Self {
        Self {
            next_frame_id: config.first_frame_id,
            last_stream_id: 1,
            streams: BTreeMap::new(),
            ready: VecDeque::new(),
            control_frames: VecDeque::new(),
            unknown_streams: BTreeSet::new(),
            events: VecDeque::new(),
            unread_bytes: 0,
            unsent_bytes: 0,
            is_over_soft_limit: false,
            // Ping immediately, to announce the interval.
            ping_due: true,
            liveness: Liveness::new(config.role, config.limits.ping_interval, now),
            ended: None,
            close_due: false,
            stats: Stats::default(),
            config,
        }
    }

    /// Handles one message from the peer.
    pub fn handle_message(&mut self, message: Incoming, now: Duration) {
        if self.ended.is_some() {
            return;
        }
        self.liveness.record_activity(now);
        match message {
            Incoming::Binary(bytes) => {
                self.liveness.received_frame(now);
                self.handle_frame(bytes);
            }
            Incoming::Ping(payload) => self.liveness.received_ping(ping::parse_interval(&payload), now),
            Incoming::Pong => {}
            Incoming::Text => self.end(SessionEnd::Protocol("a message is not binary")),
            Incoming::Close => self.end(SessionEnd::PeerClosed),
        }
    }

    /// Records that a frame from [`Session::poll_transmit`] was passed to the socket.
    pub fn handle_sent(&mut self, now: Duration) {
        self.liveness.sent_frame(now);
    }

    /// Records peer activity: a part of a message arrived, or a full socket accepted bytes again.
    pub fn handle_progress(&mut self, now: Duration) {
        self.liveness.received_frame(now);
    }

    /// Ends the session if the peer is silent for too long, else pings when it is time.
    pub fn handle_timeout(&mut self, now: Duration) {
        if self.ended.is_some() {
            return;
        }
        match self.liveness.timed_out_after(now) {
            Some(silent_for) => self.end(SessionEnd::PeerSilent { silent_for }),
            None => self.ping_due |= self.liveness.take_ping(now),
        }
    }

    /// Returns when to call [`Session::handle_timeout`] next, or `None` once the session has ended.
    pub fn poll_timeout(&self) -> Option<Duration> {
        match self.ended {
            Some(_) => None,
            None => Some(self.liveness.next_timeout()),
        }
    }

    /// Returns the next event. Call it until it returns `None`.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Returns the next message for the peer. Call it only when the socket is writable, so that unsent data stays in
    /// the session's bounded queues.
    pub fn poll_transmit(&mut self) -> Option<Outgoing> {
        if self.ended.is_some() {
            return std::mem::take(&mut self.close_due).then_some(Outgoing::Close);
        }
        if std::mem::take(&mut self.ping_due) {
            return Some(Outgoing::Ping(ping::encode_interval(
                self.config.limits.ping_interval,
            )));
        }
        if let Some(mut frame) = self.control_frames.pop_front() {
            frame.id = self.allocate_frame_id();
            return Some(self.record_sent(frame.encode()));
        }
        if let Some(stream) = self.unknown_streams.pop_first() {
            let text = format!(
                "no stream {}/{}/{stream}",
                self.config.cluster_id, self.config.session_id
            );
            let frame = Frame {
                id: self.allocate_frame_id(),
                stream,
                kind: Kind::Error(text),
            };
            return Some(self.record_sent(frame.encode()));
        }
        while let Some(id) = self.ready.pop_front() {
            let Some(stream) = self.streams.get_mut(&id) else {
                continue;
            };
            stream.queued = false;
            let Some((bytes, payload)) = stream.take_frame() else {
                continue;
            };
            self.unsent_bytes -= payload;
            let wake = stream.want_write && stream.unsent_bytes <= self.config.limits.stream_unsent_limit / 2;
            if wake {
                stream.want_write = false;
                self.events.push_back(Event::Writable(id));
            }
            if stream.has_frame_to_send() {
                stream.queued = true;
                self.ready.push_back(id);
            }
            self.finish_flushing(id);
            return Some(self.record_sent(bytes));
        }
        None
    }

    /// Whether [`Session::poll_transmit`] may return a message.
    pub fn wants_transmit(&self) -> bool {
        match self.ended {
            Some(_) => self.close_due,
            None => {
                self.ping_due
                    || !self.control_frames.is_empty()
                    || !self.unknown_streams.is_empty()
                    || !self.ready.is_empty()
            }
        }
    }

    /// Opens a stream to an address on the peer's side. It is writable immediately, because dials are not acknowledged:
    /// a failed dial closes the stream with its error message.
    ///
    /// # Errors
    /// Fails if this end is not a hub, the target is too long for a Connect frame, the stream limit is reached, or the
    /// session has ended.
    pub fn dial(&mut self, proto: &str, address: &str) -> Result<StreamId, DialError> {
        if let Some(end) = &self.ended {
            return Err(DialError::Ended(end.clone()));
        }
        match self.config.role {
            Role::Hub => {}
            Role::Agent => return Err(DialError::Role),
        }
        let target = format!("{proto}/{address}");
        if target.len() > MAX_TEXT {
            return Err(DialError::TargetTooLong { size: target.len() });
        }
        if self.streams.len() >= self.config.limits.max_streams {
            self.evict_released();
        }
        if self.streams.len() >= self.config.limits.max_streams {
            self.stats.rejected_streams += 1;
            return Err(DialError::TooManyStreams {
                limit: self.config.limits.max_streams,
            });
        }
        self.last_stream_id += 1;
        let id = StreamId(self.last_stream_id);
        let mut stream = Stream::new();
        let frame = Frame {
            id: self.allocate_frame_id(),
            stream: id,
            kind: Kind::Connect(target.into()),
        };
        stream.push_connect(&frame);
        self.streams.insert(id, stream);
        self.stats.opened_streams += 1;
        self.mark_ready(id);
        Ok(id)
    }

    /// Queues as many bytes on a stream as its send buffer allows.
    pub fn write(&mut self, id: StreamId, bytes: &[u8]) -> Write {
        let max_payload = self.config.limits.max_payload;
        self.reserve_send_buffer(id, bytes.len(), |stream, frame_id, size| {
            stream.push_data(frame_id, id, &bytes[..size], max_payload);
        })
    }

    /// Like [`Session::write`], but consumes the accepted bytes from `payload`. A well-filled buffer is sent without a
    /// copy.
    pub fn write_payload(&mut self, id: StreamId, payload: &mut Payload) -> Write {
        let max_payload = self.config.limits.max_payload;
        self.reserve_send_buffer(id, payload.bytes().len(), |stream, frame_id, size| {
            if size == payload.bytes().len() && payload.is_well_filled() {
                stream.push_frame(std::mem::take(payload).into_frame(frame_id, id), size);
            } else {
                stream.push_data(frame_id, id, &payload.bytes()[..size], max_payload);
                payload.consume(size);
            }
        })
    }

    /// Reserves send buffer space for up to `requested` bytes. `push` receives the stream, a frame ID and the accepted
    /// size.
    fn reserve_send_buffer(
        &mut self,
        id: StreamId,
        requested: usize,
        push: impl FnOnce(&mut Stream, i64, usize),
    ) -> Write {
        if self.unsent_bytes >= self.config.limits.session_unsent_limit {
            self.evict_released();
        }
        let limits = &self.config.limits;
        let is_over_limit = self.unsent_bytes >= limits.session_unsent_limit;
        let available = if is_over_limit {
            limits.stream_unsent_limit.min(16 << 10)
        } else {
            limits.stream_unsent_limit
        };
        let frame_id = self.next_frame_id;
        let Some(stream) = self.streams.get_mut(&id) else {
            return Write::Closed(CloseReason::Local);
        };
        match &stream.state {
            State::Open => {}
            State::Flushing => return Write::Closed(CloseReason::Local),
            State::Ended(reason) => return Write::Closed(reason.clone()),
        }
        let size = requested
            .min(limits.max_payload)
            .min(available.saturating_sub(stream.unsent_bytes));
        if size == 0 && requested > 0 {
            stream.want_write = true;
            return Write::Blocked;
        }
        push(stream, frame_id, size);
        self.next_frame_id = self.next_frame_id.wrapping_add(1);
        self.unsent_bytes += size;
        self.mark_ready(id);
        Write::Accepted(size)
    }

    /// Reads up to `max` bytes. Buffered bytes are returned before the stream is reported as closed.
    pub fn read(&mut self, id: StreamId, max: usize) -> Read {
        let Some(stream) = self.streams.get_mut(&id) else {
            return Read::Closed(CloseReason::Local);
        };
        let Some(bytes) = stream.receive_buffer.pop(max) else {
            return match &stream.state {
                State::Open | State::Flushing => {
                    stream.want_read = true;
                    Read::Blocked
                }
                State::Ended(reason) => Read::Closed(reason.clone()),
            };
        };
        self.unread_bytes -= bytes.len();
        self.stats.bytes_read += bytes.len() as u64;
        self.resume_after_read(id);
        Read::Bytes(bytes)
    }

    /// Closes a stream gracefully: sends the queued bytes, then `EOF`. Both directions close (the protocol has no
    /// half-close), but received bytes stay readable.
    pub fn shutdown(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id)
            && matches!(stream.state, State::Open)
        {
            stream.state = State::Flushing;
            self.finish_flushing(id);
        }
    }

    /// Aborts a stream and sends the peer an error message, such as that of a failed dial.
    pub fn fail(&mut self, id: StreamId, text: &str) {
        let Some(stream) = self.streams.get(&id) else {
            return;
        };
        match stream.state {
            State::Open | State::Flushing => {
                if !stream.is_connect_pending() {
                    self.control_frames.push_back(error_frame(id, text));
                }
                self.mark_closed(id, CloseReason::Error(text.to_owned()));
                self.drop_unread(id);
            }
            State::Ended(_) => {}
        }
    }

    /// Releases a stream: shuts it down if it is open, and removes it once its queued bytes are sent. A stream that
    /// the peer has paused cannot send them, so it stays until the peer resumes it or other streams need its capacity.
    pub fn release(&mut self, id: StreamId, now: Duration) {
        self.shutdown(id);
        self.drop_unread(id);
        if let Some(stream) = self.streams.get_mut(&id) {
            match stream.state {
                State::Open | State::Flushing => {
                    stream.released_at = Some(now);
                    stream.want_read = false;
                    stream.want_write = false;
                }
                State::Ended(_) => {
                    self.streams.remove(&id);
                }
            }
        }
    }

    /// Frees capacity by aborting one stream that has been released but is still paused by the peer. It picks the one
    /// that was released first, and does nothing if there is none.
    fn evict_released(&mut self) {
        let oldest = self
            .streams
            .iter()
            .filter(|(_, stream)| stream.paused_by_peer)
            .filter_map(|(id, stream)| Some((stream.released_at?, *id)))
            .min();
        if let Some((_, id)) = oldest {
            self.fail(
                id,
                "evicted as the oldest closed stream with unsent data, to free capacity",
            );
        }
    }

    /// Ends the session from this side.
    pub fn close(&mut self, reason: SessionEnd) {
        self.end(reason);
    }

    /// Why the session ended, once it has.
    pub fn ended(&self) -> Option<&SessionEnd> {
        self.ended.as_ref()
    }

    pub fn stats(&self) -> Stats {
        Stats {
            streams: self.streams.len(),
            unread_bytes: self.unread_bytes,
            unsent_bytes: self.unsent_bytes,
            ..self.stats
        }
    }

    fn handle_frame(&mut self, bytes: Bytes) {
        self.stats.frames_in += 1;
        self.stats.bytes_in += bytes.len() as u64;
        let limit = self.config.limits.max_message;
        if bytes.len() > limit {
            let error = crate::FrameError::TooLong {
                size: bytes.len(),
                limit,
            };
            return self.end(SessionEnd::Frame(error));
        }
        let frame = match Frame::decode(bytes) {
            Ok(frame) => frame,
            Err(error) => return self.end(SessionEnd::Frame(error)),
        };
        let id = frame.stream;
        match frame.kind {
            Kind::Connect(target) => self.handle_connect(id, &target),
            Kind::Data(bytes) => self.handle_data(id, bytes),
            Kind::Error(text) => self.handle_error(id, text),
            Kind::Pause => {
                if let Some(stream) = self.established_stream(id) {
                    stream.paused_by_peer = true;
                }
            }
            Kind::Resume => {
                if let Some(stream) = self.established_stream(id) {
                    stream.paused_by_peer = false;
                    self.mark_ready(id);
                }
            }
            Kind::AddClient | Kind::RemoveClient | Kind::Unknown(_) => {}
        }
        if self.control_frames.len() > MAX_CONTROL_FRAMES {
            self.end(SessionEnd::Protocol("too many control frames are unread"));
        }
    }

    fn handle_connect(&mut self, id: StreamId, target: &[u8]) {
        match self.config.role {
            Role::Hub => return self.end(SessionEnd::Protocol("an agent asked the hub to dial")),
            Role::Agent => {}
        }
        let text = String::from_utf8_lossy(target);
        let Some((proto, address)) = text.split_once('/') else {
            return self.end(SessionEnd::Protocol("a Connect frame has no protocol"));
        };
        if self.streams.contains_key(&id) {
            return self.end(SessionEnd::Protocol(
                "a Connect frame reuses the ID of an open stream",
            ));
        }
        let limit = self.config.limits.max_streams;
        if self.streams.len() >= limit {
            self.evict_released();
        }
        if target.len() > MAX_TEXT {
            let text = format!("the address is longer than {MAX_TEXT} bytes");
            self.reject(id, &text);
        } else if self.streams.len() >= limit {
            self.reject(id, &format!("too many streams (limit {limit})"));
        } else {
            self.streams.insert(id, Stream::new());
            self.stats.opened_streams += 1;
            self.events.push_back(Event::Opened {
                stream: id,
                proto: proto.to_owned(),
                address: address.to_owned(),
            });
        }
    }

    /// Rejects a stream that was never opened. At most [`MAX_QUEUED_ERRORS`] rejections wait to be sent.
    fn reject(&mut self, id: StreamId, text: &str) {
        self.stats.rejected_streams += 1;
        if self.control_frames.len() < MAX_QUEUED_ERRORS + 4 * self.streams.len() {
            self.control_frames.push_back(error_frame(id, text));
        } else {
            self.stats.dropped_replies += 1;
        }
    }

    fn handle_data(&mut self, id: StreamId, bytes: Bytes) {
        let size = bytes.len();
        let limits = self.config.limits.clone();
        let Some(stream) = self.established_stream(id) else {
            if self.unknown_streams.len() < MAX_QUEUED_ERRORS {
                self.unknown_streams.insert(id);
            } else {
                self.stats.dropped_replies += 1;
            }
            return;
        };
        if stream.released_at.is_some() || size == 0 {
            return;
        }
        stream.receive_buffer.push(bytes);
        let unread = stream.receive_buffer.len();
        let wake = std::mem::take(&mut stream.want_read);
        self.unread_bytes += size;
        if wake {
            self.events.push_back(Event::Readable(id));
        }
        if self.unread_bytes > limits.session_unread_soft_limit {
            self.is_over_soft_limit = true;
        }
        if unread > limits.stream_unread_hard_limit {
            self.close_on_overflow(id, limits.stream_unread_hard_limit);
        } else if self.unread_bytes > limits.session_unread_hard_limit {
            let largest = self
                .streams
                .iter()
                .max_by_key(|(id, stream)| (stream.receive_buffer.len(), **id))
                .map(|(id, _)| *id);
            self.close_on_overflow(largest.unwrap_or(id), limits.session_unread_hard_limit);
        } else if unread > limits.pause_above || self.is_over_soft_limit {
            self.pause(id);
        }
    }

    fn close_on_overflow(&mut self, id: StreamId, limit: usize) {
        self.stats.overflowed_streams += 1;
        self.fail(id, &format!("more than {limit} bytes unread: pause was ignored"));
    }

    fn handle_error(&mut self, id: StreamId, text: String) {
        if self.established_stream(id).is_none() {
            return;
        }
        self.control_frames.push_back(error_frame(id, &text));
        let reason = if text == "EOF" {
            CloseReason::Eof
        } else {
            CloseReason::Error(text)
        };
        self.mark_closed(id, reason);
    }

    fn pause(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id)
            && !stream.pausing_peer
        {
            stream.pausing_peer = true;
            self.stats.pauses_sent += 1;
            self.control_frames.push_back(Frame {
                id: 0,
                stream: id,
                kind: Kind::Pause,
            });
        }
    }

    /// Resumes paused streams after bytes were read (or dropped) from one stream.
    fn resume_after_read(&mut self, id: StreamId) {
        if self.is_over_soft_limit && self.unread_bytes <= self.config.limits.session_unread_soft_limit / 2 {
            self.is_over_soft_limit = false;
            let paused: Vec<StreamId> = self
                .streams
                .iter()
                .filter(|(_, stream)| stream.pausing_peer)
                .map(|(id, _)| *id)
                .collect();
            for id in paused {
                self.resume_if_low(id);
            }
        } else {
            self.resume_if_low(id);
        }
    }

    fn resume_if_low(&mut self, id: StreamId) {
        let is_over_soft_limit = self.is_over_soft_limit;
        let below = self.config.limits.resume_below;
        if let Some(stream) = self.established_stream(id)
            && stream.pausing_peer
            && (stream.receive_buffer.len() == 0
                || (stream.receive_buffer.len() < below && !is_over_soft_limit))
        {
            stream.pausing_peer = false;
            self.control_frames.push_back(Frame {
                id: 0,
                stream: id,
                kind: Kind::Resume,
            });
        }
    }

    /// Returns a stream if it is also open on the peer's side.
    fn established_stream(&mut self, id: StreamId) -> Option<&mut Stream> {
        self.streams
            .get_mut(&id)
            .filter(|stream| !matches!(stream.state, State::Ended(_)))
    }

    fn finish_flushing(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get(&id)
            && matches!(stream.state, State::Flushing)
            && stream.is_flushed()
        {
            self.control_frames.push_back(error_frame(id, "EOF"));
            self.mark_closed(id, CloseReason::Local);
        }
    }

    /// Marks a stream as closed. Its unread bytes are kept unless it was released.
    fn mark_closed(&mut self, id: StreamId, reason: CloseReason) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        self.unsent_bytes -= stream.clear_send_buffer();
        stream.state = State::Ended(reason);
        if std::mem::take(&mut stream.want_read) {
            self.events.push_back(Event::Readable(id));
        }
        if std::mem::take(&mut stream.want_write) {
            self.events.push_back(Event::Writable(id));
        }
        if stream.released_at.is_some() {
            self.streams.remove(&id);
        }
    }

    fn drop_unread(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id) {
            self.unread_bytes -= stream.receive_buffer.len();
            stream.receive_buffer.clear();
            self.resume_after_read(id);
        }
    }

    fn end(&mut self, reason: SessionEnd) {
        if self.ended.is_some() {
            return;
        }
        self.ended = Some(reason.clone());
        self.close_due = true;
        self.control_frames.clear();
        self.unknown_streams.clear();
        let ids: Vec<StreamId> = self.streams.keys().copied().collect();
        for id in ids {
            if self.established_stream(id).is_some() {
                self.mark_closed(id, CloseReason::Session(reason.clone()));
            }
        }
        self.events.push_back(Event::Ended(reason));
    }

    fn mark_ready(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id)
            && !stream.queued
            && stream.has_frame_to_send()
        {
            stream.queued = true;
            self.ready.push_back(id);
        }
    }

    fn allocate_frame_id(&mut self) -> i64 {
        let id = self.next_frame_id;
        self.next_frame_id = id.wrapping_add(1);
        id
    }

    fn record_sent(&mut self, bytes: Bytes) -> Outgoing {
        self.stats.frames_out += 1;
        self.stats.bytes_out += bytes.len() as u64;
        Outgoing::Frame(bytes)
    }
}

fn error_frame(stream: StreamId, text: &str) -> Frame {
    Frame {
        id: 0,
        stream,
        kind: Kind::Error(text.to_owned()),
    }
}

#[cfg(test)]
mod tests;
