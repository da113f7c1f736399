//! One end of a tunnel: its open streams, their flow control, and the peer's liveness.
//!
//! The state machine has no I/O and no clock: `now` is a monotonic time since any origin. After each call that takes
//! `&mut self`, the caller drains [`Session::poll_event`] and, as fast as its socket accepts messages,
//! [`Session::poll_transmit`].

mod conn;
mod liveness;
mod types;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use self::conn::{Conn, State};
use self::liveness::Liveness;
pub use self::types::{
    CloseReason, Config, DialError, Event, Incoming, Outgoing, Read, Role, SessionEnd, Stats, Write,
};
use crate::frame::{ConnId, Frame, Kind, MAX_TEXT};
use crate::payload::Payload;
use crate::ping;

/// The maximum number of queued errors for unknown streams. More are dropped; the peer's next Data frame triggers
/// another.
const MAX_UNKNOWN: usize = 1_024;

/// The maximum number of queued control frames. A peer that triggers more without reading them is disconnected.
const MAX_CONTROL: usize = 16_384;

/// One end of one tunnel.
#[derive(Debug)]
pub struct Session {
    config: Config,
    next_frame: i64,
    next_conn: i64,
    conns: BTreeMap<ConnId, Conn>,
    /// The round-robin queue of streams that may have data to send, without duplicates.
    ready: VecDeque<ConnId>,
    /// The queued control frames, at most a few per stream.
    control: VecDeque<Frame>,
    /// The unknown streams that the peer sent data on, each waiting for an Error frame in reply.
    unknown: BTreeSet<ConnId>,
    events: VecDeque<Event>,
    inbox_bytes: usize,
    outbox_bytes: usize,
    /// Whether the session's soft inbox limit is exceeded, which pauses streams with unread bytes.
    pressure: bool,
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
            next_frame: config.first_frame,
            next_conn: 1,
            conns: BTreeMap::new(),
            ready: VecDeque::new(),
            control: VecDeque::new(),
            unknown: BTreeSet::new(),
            events: VecDeque::new(),
            inbox_bytes: 0,
            outbox_bytes: 0,
            pressure: false,
            // Ping immediately, to announce the interval.
            ping_due: true,
            liveness: Liveness::new(config.role, config.limits.ping_every, now),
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
                self.config.limits.ping_every,
            )));
        }
        if let Some(mut frame) = self.control.pop_front() {
            frame.id = self.frame_id();
            return Some(self.record_sent(frame.encode()));
        }
        if let Some(conn) = self.unknown.pop_first() {
            let text = format!(
                "no stream {}/{}/{conn}",
                self.config.client_key, self.config.session_key
            );
            let frame = Frame {
                id: self.frame_id(),
                conn,
                kind: Kind::Error(text),
            };
            return Some(self.record_sent(frame.encode()));
        }
        while let Some(id) = self.ready.pop_front() {
            let Some(conn) = self.conns.get_mut(&id) else {
                continue;
            };
            conn.queued = false;
            let Some((bytes, payload)) = conn.take_frame() else {
                continue;
            };
            self.outbox_bytes -= payload;
            let wake = conn.want_write && conn.outbox_bytes <= self.config.limits.conn_outbox / 2;
            if wake {
                conn.want_write = false;
                self.events.push_back(Event::Writable(id));
            }
            if conn.has_frame_to_send() {
                conn.queued = true;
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
                    || !self.control.is_empty()
                    || !self.unknown.is_empty()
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
    pub fn dial(&mut self, proto: &str, address: &str) -> Result<ConnId, DialError> {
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
        if self.conns.len() >= self.config.limits.max_conns {
            self.evict_released();
        }
        if self.conns.len() >= self.config.limits.max_conns {
            self.stats.refused_conns += 1;
            return Err(DialError::TooManyConns {
                limit: self.config.limits.max_conns,
            });
        }
        self.next_conn += 1;
        let id = ConnId(self.next_conn);
        let mut conn = Conn::new();
        let frame = Frame {
            id: self.frame_id(),
            conn: id,
            kind: Kind::Connect(target.into()),
        };
        conn.push_connect(&frame);
        self.conns.insert(id, conn);
        self.stats.opened_conns += 1;
        self.queue(id);
        Ok(id)
    }

    /// Queues as many bytes on a stream as its outbox allows.
    pub fn write(&mut self, id: ConnId, bytes: &[u8]) -> Write {
        let max_payload = self.config.limits.max_payload;
        self.reserve_outbox(id, bytes.len(), |conn, frame, size| {
            conn.push_data(frame, id, &bytes[..size], max_payload);
        })
    }

    /// Like [`Session::write`], but consumes the accepted bytes from `payload`. A well-filled buffer is sent without a
    /// copy.
    pub fn write_payload(&mut self, id: ConnId, payload: &mut Payload) -> Write {
        let max_payload = self.config.limits.max_payload;
        self.reserve_outbox(id, payload.bytes().len(), |conn, frame, size| {
            if size == payload.bytes().len() && payload.is_well_filled() {
                conn.push_frame(std::mem::take(payload).into_frame(frame, id), size);
            } else {
                conn.push_data(frame, id, &payload.bytes()[..size], max_payload);
                payload.consume(size);
            }
        })
    }

    /// Reserves outbox space for up to `requested` bytes. `push` receives the stream, a frame ID and the accepted size.
    fn reserve_outbox(
        &mut self,
        id: ConnId,
        requested: usize,
        push: impl FnOnce(&mut Conn, i64, usize),
    ) -> Write {
        if self.outbox_bytes >= self.config.limits.session_outbox {
            self.evict_released();
        }
        let limits = &self.config.limits;
        let is_over_limit = self.outbox_bytes >= limits.session_outbox;
        let available = if is_over_limit {
            limits.conn_outbox.min(16 << 10)
        } else {
            limits.conn_outbox
        };
        let frame = self.next_frame;
        let Some(conn) = self.conns.get_mut(&id) else {
            return Write::Closed(CloseReason::Local);
        };
        match &conn.state {
            State::Open => {}
            State::Flushing => return Write::Closed(CloseReason::Local),
            State::Ended(reason) => return Write::Closed(reason.clone()),
        }
        let size = requested
            .min(limits.max_payload)
            .min(available.saturating_sub(conn.outbox_bytes));
        if size == 0 && requested > 0 {
            conn.want_write = true;
            return Write::Blocked;
        }
        push(conn, frame, size);
        self.next_frame = self.next_frame.wrapping_add(1);
        self.outbox_bytes += size;
        self.queue(id);
        Write::Accepted(size)
    }

    /// Reads up to `max` bytes. Buffered bytes are returned before the stream is reported as closed.
    pub fn read(&mut self, id: ConnId, max: usize) -> Read {
        let Some(conn) = self.conns.get_mut(&id) else {
            return Read::Closed(CloseReason::Local);
        };
        let Some(bytes) = conn.inbox.pop(max) else {
            return match &conn.state {
                State::Open | State::Flushing => {
                    conn.want_read = true;
                    Read::Blocked
                }
                State::Ended(reason) => Read::Closed(reason.clone()),
            };
        };
        self.inbox_bytes -= bytes.len();
        self.stats.bytes_read += bytes.len() as u64;
        self.resume_after_read(id);
        Read::Bytes(bytes)
    }

    /// Closes a stream gracefully: sends the queued bytes, then `EOF`. Both directions close (the protocol has no
    /// half-close), but received bytes stay readable.
    pub fn shutdown(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get_mut(&id)
            && matches!(conn.state, State::Open)
        {
            conn.state = State::Flushing;
            self.finish_flushing(id);
        }
    }

    /// Aborts a stream and sends the peer an error message, such as that of a failed dial.
    pub fn fail(&mut self, id: ConnId, text: &str) {
        let Some(conn) = self.conns.get(&id) else { return };
        match conn.state {
            State::Open | State::Flushing => {
                if !conn.is_connect_pending() {
                    self.control.push_back(error_frame(id, text));
                }
                self.finish(id, CloseReason::Error(text.to_owned()));
                self.drop_inbox(id);
            }
            State::Ended(_) => {}
        }
    }

    /// Releases a stream: shuts it down if it is open, and removes it once it is flushed. If the peer has paused it, it
    /// is kept until other streams need its capacity.
    pub fn release(&mut self, id: ConnId, now: Duration) {
        self.shutdown(id);
        self.drop_inbox(id);
        if let Some(conn) = self.conns.get_mut(&id) {
            match conn.state {
                State::Open | State::Flushing => {
                    conn.released_at = Some(now);
                    conn.want_read = false;
                    conn.want_write = false;
                }
                State::Ended(_) => {
                    self.conns.remove(&id);
                }
            }
        }
    }

    /// Closes the oldest released stream that the peer still pauses, if any.
    fn evict_released(&mut self) {
        let oldest = self
            .conns
            .iter()
            .filter(|(_, conn)| conn.paused_by_peer)
            .filter_map(|(id, conn)| Some((conn.released_at?, *id)))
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
            conns: self.conns.len(),
            inbox_bytes: self.inbox_bytes,
            outbox_bytes: self.outbox_bytes,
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
        let id = frame.conn;
        match frame.kind {
            Kind::Connect(target) => self.handle_connect(id, &target),
            Kind::Data(bytes) => self.handle_data(id, bytes),
            Kind::Error(text) => self.handle_error(id, text),
            Kind::Pause => {
                if let Some(conn) = self.established_conn(id) {
                    conn.paused_by_peer = true;
                }
            }
            Kind::Resume => {
                if let Some(conn) = self.established_conn(id) {
                    conn.paused_by_peer = false;
                    self.queue(id);
                }
            }
            Kind::AddClient | Kind::RemoveClient | Kind::Unknown(_) => {}
        }
        if self.control.len() > MAX_CONTROL {
            self.end(SessionEnd::Protocol("it does not read the replies to its frames"));
        }
    }

    fn handle_connect(&mut self, id: ConnId, target: &[u8]) {
        match self.config.role {
            Role::Hub => return self.end(SessionEnd::Protocol("an agent asked the hub to dial")),
            Role::Agent => {}
        }
        let text = String::from_utf8_lossy(target);
        let Some((proto, address)) = text.split_once('/') else {
            return self.end(SessionEnd::Protocol("a Connect frame has no protocol"));
        };
        if self.conns.contains_key(&id) {
            return self.end(SessionEnd::Protocol(
                "a Connect frame reuses the ID of an open stream",
            ));
        }
        let limit = self.config.limits.max_conns;
        if self.conns.len() >= limit {
            self.evict_released();
        }
        if target.len() > MAX_TEXT {
            let text = format!("the address is longer than {MAX_TEXT} bytes");
            self.reject(id, &text);
        } else if self.conns.len() >= limit {
            self.reject(id, &format!("too many streams (limit {limit})"));
        } else {
            self.conns.insert(id, Conn::new());
            self.stats.opened_conns += 1;
            self.events.push_back(Event::Opened {
                conn: id,
                proto: proto.to_owned(),
                address: address.to_owned(),
            });
        }
    }

    /// Rejects a stream that was never opened. At most [`MAX_UNKNOWN`] rejections wait to be sent.
    fn reject(&mut self, id: ConnId, text: &str) {
        self.stats.refused_conns += 1;
        if self.control.len() < MAX_UNKNOWN + 4 * self.conns.len() {
            self.control.push_back(error_frame(id, text));
        } else {
            self.stats.dropped_replies += 1;
        }
    }

    fn handle_data(&mut self, id: ConnId, bytes: Bytes) {
        let size = bytes.len();
        let limits = self.config.limits.clone();
        let Some(conn) = self.established_conn(id) else {
            if self.unknown.len() < MAX_UNKNOWN {
                self.unknown.insert(id);
            } else {
                self.stats.dropped_replies += 1;
            }
            return;
        };
        if conn.released_at.is_some() || size == 0 {
            return;
        }
        conn.inbox.push(bytes);
        let unread = conn.inbox.len();
        let wake = std::mem::take(&mut conn.want_read);
        self.inbox_bytes += size;
        if wake {
            self.events.push_back(Event::Readable(id));
        }
        if self.inbox_bytes > limits.session_inbox_soft {
            self.pressure = true;
        }
        if unread > limits.conn_inbox_hard {
            self.close_on_overflow(id, limits.conn_inbox_hard);
        } else if self.inbox_bytes > limits.session_inbox_hard {
            let largest = self
                .conns
                .iter()
                .max_by_key(|(id, conn)| (conn.inbox.len(), **id))
                .map(|(id, _)| *id);
            self.close_on_overflow(largest.unwrap_or(id), limits.session_inbox_hard);
        } else if unread > limits.pause_above || self.pressure {
            self.pause(id);
        }
    }

    fn close_on_overflow(&mut self, id: ConnId, limit: usize) {
        self.stats.overflowed_conns += 1;
        self.fail(id, &format!("more than {limit} bytes unread: pause was ignored"));
    }

    fn handle_error(&mut self, id: ConnId, text: String) {
        if self.established_conn(id).is_none() {
            return;
        }
        self.control.push_back(error_frame(id, &text));
        let reason = if text == "EOF" {
            CloseReason::Eof
        } else {
            CloseReason::Error(text)
        };
        self.finish(id, reason);
    }

    fn pause(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get_mut(&id)
            && !conn.pausing_peer
        {
            conn.pausing_peer = true;
            self.stats.pauses_sent += 1;
            self.control.push_back(Frame {
                id: 0,
                conn: id,
                kind: Kind::Pause,
            });
        }
    }

    /// Resumes paused streams after bytes were read (or dropped) from one stream.
    fn resume_after_read(&mut self, id: ConnId) {
        if self.pressure && self.inbox_bytes <= self.config.limits.session_inbox_soft / 2 {
            self.pressure = false;
            let paused: Vec<ConnId> = self
                .conns
                .iter()
                .filter(|(_, conn)| conn.pausing_peer)
                .map(|(id, _)| *id)
                .collect();
            for id in paused {
                self.resume_if_low(id);
            }
        } else {
            self.resume_if_low(id);
        }
    }

    fn resume_if_low(&mut self, id: ConnId) {
        let pressure = self.pressure;
        let below = self.config.limits.resume_below;
        if let Some(conn) = self.established_conn(id)
            && conn.pausing_peer
            && (conn.inbox.len() == 0 || (conn.inbox.len() < below && !pressure))
        {
            conn.pausing_peer = false;
            self.control.push_back(Frame {
                id: 0,
                conn: id,
                kind: Kind::Resume,
            });
        }
    }

    /// Returns a stream if it is also open on the peer's side.
    fn established_conn(&mut self, id: ConnId) -> Option<&mut Conn> {
        self.conns
            .get_mut(&id)
            .filter(|conn| !matches!(conn.state, State::Ended(_)))
    }

    fn finish_flushing(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get(&id)
            && matches!(conn.state, State::Flushing)
            && conn.outbox_is_empty()
        {
            self.control.push_back(error_frame(id, "EOF"));
            self.finish(id, CloseReason::Local);
        }
    }

    /// Marks a stream as closed. Its unread bytes are kept unless it was released.
    fn finish(&mut self, id: ConnId, reason: CloseReason) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        self.outbox_bytes -= conn.clear_outbox();
        conn.state = State::Ended(reason);
        if std::mem::take(&mut conn.want_read) {
            self.events.push_back(Event::Readable(id));
        }
        if std::mem::take(&mut conn.want_write) {
            self.events.push_back(Event::Writable(id));
        }
        if conn.released_at.is_some() {
            self.conns.remove(&id);
        }
    }

    fn drop_inbox(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get_mut(&id) {
            self.inbox_bytes -= conn.inbox.len();
            conn.inbox.clear();
            self.resume_after_read(id);
        }
    }

    fn end(&mut self, reason: SessionEnd) {
        if self.ended.is_some() {
            return;
        }
        self.ended = Some(reason.clone());
        self.close_due = true;
        self.control.clear();
        self.unknown.clear();
        let ids: Vec<ConnId> = self.conns.keys().copied().collect();
        for id in ids {
            if self.established_conn(id).is_some() {
                self.finish(id, CloseReason::Session(reason.clone()));
            }
        }
        self.events.push_back(Event::Ended(reason));
    }

    fn queue(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get_mut(&id)
            && !conn.queued
            && conn.has_frame_to_send()
        {
            conn.queued = true;
            self.ready.push_back(id);
        }
    }

    fn frame_id(&mut self) -> i64 {
        let id = self.next_frame;
        self.next_frame = id.wrapping_add(1);
        id
    }

    fn record_sent(&mut self, bytes: Bytes) -> Outgoing {
        self.stats.frames_out += 1;
        self.stats.bytes_out += bytes.len() as u64;
        Outgoing::Frame(bytes)
    }
}

fn error_frame(conn: ConnId, text: &str) -> Frame {
    Frame {
        id: 0,
        conn,
        kind: Kind::Error(text.to_owned()),
    }
}

#[cfg(test)]
mod tests;
