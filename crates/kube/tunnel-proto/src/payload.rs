//! A read buffer with space for a frame header in front, so that it becomes a frame without a copy.

use bytes::{Buf as _, BufMut, BytesMut};

use crate::frame::{self, MAX_HEADER, StreamId};
use crate::limits::Limits;

/// Up to [`Limits::PAYLOAD`] bytes, after space reserved for a frame header.
#[derive(Debug)]
pub struct Payload(BytesMut);

impl Default for Payload {
    fn default() -> Self {
        let mut buffer = BytesMut::with_capacity(MAX_HEADER + Limits::PAYLOAD);
        buffer.resize(MAX_HEADER, 0);
        Self(buffer)
    }
}

impl Payload {
    /// Returns the unsent bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.0[MAX_HEADER..]
    }

    /// Returns the spare capacity to read into.
    pub fn spare(&mut self) -> impl BufMut {
        let spare = Limits::PAYLOAD - self.bytes().len();
        (&mut self.0).limit(spare)
    }

    /// Returns whether the buffer is full enough to be queued without wasting memory.
    pub(crate) fn is_well_filled(&self) -> bool {
        self.bytes().len() >= Limits::PAYLOAD / 4 * 3
    }

    /// Discards the first `size` bytes.
    pub(crate) fn consume(&mut self, size: usize) {
        self.0.copy_within(MAX_HEADER + size.., MAX_HEADER);
        self.0.truncate(self.0.len() - size);
    }

    /// Converts the buffer into a Data frame.
    pub(crate) fn into_frame(mut self, id: i64, stream: StreamId) -> BytesMut {
        let header = frame::start_data(id, stream, 0);
        self.0.advance(MAX_HEADER - header.len());
        self.0[..header.len()].copy_from_slice(&header);
        self.0
    }
}
