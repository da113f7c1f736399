//! The buffer of received, unread bytes.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};

/// Payloads shorter than this are copied into one shared chunk. That avoids a per-frame overhead for tiny frames, and
/// prevents a short slice from keeping a large read buffer alive.
const COPY_BELOW: usize = 16 << 10;

/// A queue of chunks.
#[derive(Debug, Default)]
pub(crate) struct ReceiveBuffer {
    chunks: VecDeque<Bytes>,
    /// The last chunk, to which short payloads are appended.
    tail: BytesMut,
    len: usize,
}

impl ReceiveBuffer {
    /// Unread bytes.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn push(&mut self, bytes: Bytes) {
        self.len += bytes.len();
        if bytes.len() < COPY_BELOW {
            self.tail.extend_from_slice(&bytes);
            if self.tail.len() >= COPY_BELOW {
                self.chunks.push_back(self.tail.split().freeze());
            }
        } else {
            if !self.tail.is_empty() {
                self.chunks.push_back(self.tail.split().freeze());
            }
            self.chunks.push_back(bytes);
        }
    }

    /// Removes and returns up to `max` bytes.
    pub(crate) fn pop(&mut self, max: usize) -> Option<Bytes> {
        if self.chunks.is_empty() && !self.tail.is_empty() {
            self.chunks.push_back(self.tail.split().freeze());
        }
        let first = self.chunks.front_mut()?;
        let bytes = if first.len() <= max {
            self.chunks.pop_front()?
        } else {
            let part = first.slice(..max);
            first.advance(max);
            part
        };
        self.len -= bytes.len();
        Some(bytes)
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preserves_bytes_for_any_chunk_sizes() {
        let mut receive_buffer = ReceiveBuffer::default();
        let mut sent = Vec::new();
        for size in [1, 0, 5, COPY_BELOW, 3, COPY_BELOW - 1, 2, COPY_BELOW + 7] {
            let bytes: Vec<u8> = (0..size).map(|n| (n * 7 + size) as u8).collect();
            sent.extend_from_slice(&bytes);
            receive_buffer.push(bytes.into());
        }
        assert_eq!(receive_buffer.len(), sent.len());
        let mut read = Vec::new();
        while let Some(bytes) = receive_buffer.pop(1_000) {
            assert!(bytes.len() <= 1_000);
            read.extend_from_slice(&bytes);
        }
        assert_eq!(read, sent);
        assert_eq!(receive_buffer.len(), 0);
    }

    #[test]
    fn many_one_byte_frames_share_chunks() {
        let mut receive_buffer = ReceiveBuffer::default();
        for _ in 0..100_000 {
            receive_buffer.push(Bytes::from_static(b"x"));
        }
        assert!(receive_buffer.chunks.len() <= 100_000 / COPY_BELOW + 1);
    }
}
