//! One stream of a session.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::types::CloseReason;
use crate::frame::{self, Frame, StreamId};
use crate::receive_buffer::ReceiveBuffer;

/// New data is appended to a queued Data frame that is shorter than this.
const COALESCE_THRESHOLD_BYTES: usize = 16 << 10;

/// The lifecycle state of a stream.
#[derive(Debug)]
pub(crate) enum State {
    /// A Connect was sent or received.
    Open,
    /// Shut down locally. Buffered data is sent first, followed by `EOF`.
    Flushing,
    /// Closed, possibly with unread bytes. The stream is removed when its owner releases it.
    Ended(CloseReason),
}

#[derive(Debug)]
enum PendingFrame {
    Connect(Bytes),
    Data { frame: BytesMut, payload: usize },
}

/// A stream's state, buffers and flags.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) state: State,
    pub(crate) receive_buffer: ReceiveBuffer,
    send_buffer: VecDeque<PendingFrame>,
    /// Payload bytes in `send_buffer`.
    pub(crate) unsent_bytes: usize,
    /// The peer sent Pause.
    pub(crate) paused_by_peer: bool,
    /// This end sent Pause. (Clusternet uses one flag for both sent and received Pause frames.)
    pub(crate) pausing_peer: bool,
    /// In the session's `ready` queue.
    pub(crate) queued: bool,
    /// The reader is blocked on an empty receive buffer.
    pub(crate) want_read: bool,
    /// The writer is blocked on a full send buffer.
    pub(crate) want_write: bool,
    /// When the owner released the stream.
    pub(crate) released_at: Option<Duration>,
}

impl Stream {
    pub(crate) fn new() -> Self {
        Self {
            state: State::Open,
            receive_buffer: ReceiveBuffer::default(),
            send_buffer: VecDeque::new(),
            unsent_bytes: 0,
            paused_by_peer: false,
            pausing_peer: false,
            queued: false,
            want_read: false,
            want_write: false,
            released_at: None,
        }
    }

    pub(crate) fn push_connect(&mut self, frame: &Frame) {
        self.send_buffer.push_back(PendingFrame::Connect(frame.encode()));
    }

    pub(crate) fn push_data(&mut self, frame_id: i64, id: StreamId, bytes: &[u8], max_payload: usize) {
        if let Some(PendingFrame::Data { frame, payload }) = self.send_buffer.back_mut()
            && *payload < COALESCE_THRESHOLD_BYTES
            && *payload + bytes.len() <= max_payload
        {
            frame.extend_from_slice(bytes);
            *payload += bytes.len();
            self.unsent_bytes += bytes.len();
            return;
        }
        let mut frame = frame::start_data(frame_id, id, bytes.len());
        frame.extend_from_slice(bytes);
        self.push_frame(frame, bytes.len());
    }

    /// Queues a Data frame with `payload` bytes of data.
    pub(crate) fn push_frame(&mut self, frame: BytesMut, payload: usize) {
        self.unsent_bytes += payload;
        self.send_buffer.push_back(PendingFrame::Data { frame, payload });
    }

    /// Whether [`Stream::take_frame`] would return a frame.
    pub(crate) fn has_frame_to_send(&self) -> bool {
        match self.send_buffer.front() {
            Some(PendingFrame::Connect(_)) => true,
            Some(PendingFrame::Data { .. }) => !self.paused_by_peer,
            None => false,
        }
    }

    /// The next frame with the size of its payload.
    pub(crate) fn take_frame(&mut self) -> Option<(Bytes, usize)> {
        if !self.has_frame_to_send() {
            return None;
        }
        match self.send_buffer.pop_front()? {
            PendingFrame::Connect(bytes) => Some((bytes, 0)),
            PendingFrame::Data { frame, payload } => {
                self.unsent_bytes -= payload;
                Some((frame.freeze(), payload))
            }
        }
    }

    /// Returns whether the stream's Connect is still unsent.
    pub(crate) fn is_connect_pending(&self) -> bool {
        matches!(self.send_buffer.front(), Some(PendingFrame::Connect(_)))
    }

    pub(crate) fn is_flushed(&self) -> bool {
        self.send_buffer.is_empty()
    }

    /// Drops the queued frames and returns their payload size.
    pub(crate) fn clear_send_buffer(&mut self) -> usize {
        self.send_buffer.clear();
        std::mem::take(&mut self.unsent_bytes)
    }
}
