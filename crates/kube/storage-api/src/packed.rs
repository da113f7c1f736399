//! A compact binary encoding: LEB128 integers and length-prefixed strings.

pub use clock::varint::write as write_varint;

/// The input is truncated or invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Malformed;

pub fn write_string(out: &mut Vec<u8>, text: &str) {
    write_varint(out, text.len() as u64);
    out.extend_from_slice(text.as_bytes());
}

/// Decodes the values that this module's functions encode.
#[derive(Debug, Clone)]
pub struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Starts at the first byte.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Returns the unread bytes.
    pub fn rest(&self) -> &'a [u8] {
        self.0
    }

    /// Returns whether all bytes have been read.
    pub fn is_done(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads one byte.
    ///
    /// # Errors
    /// [`Malformed`] if no bytes remain.
    pub fn read_byte(&mut self) -> Result<u8, Malformed> {
        let (first, rest) = self.0.split_first().ok_or(Malformed)?;
        self.0 = rest;
        Ok(*first)
    }

    /// Reads an integer.
    ///
    /// # Errors
    /// [`Malformed`] if it is truncated or has more than 64 bits.
    pub fn read_varint(&mut self) -> Result<u64, Malformed> {
        clock::varint::read(&mut self.0).ok_or(Malformed)
    }

    /// Reads an integer as a `usize`.
    ///
    /// # Errors
    /// As [`Reader::read_varint`].
    pub fn read_usize(&mut self) -> Result<usize, Malformed> {
        usize::try_from(self.read_varint()?).map_err(|_| Malformed)
    }

    /// Reads an item count. It is bounded by the input length, so that a corrupt count cannot cause a large allocation.
    ///
    /// # Errors
    /// [`Malformed`] if the count exceeds the remaining bytes.
    pub fn read_count(&mut self) -> Result<usize, Malformed> {
        let count = self.read_usize()?;
        if count > self.0.len() {
            return Err(Malformed);
        }
        Ok(count)
    }

    /// Reads `size` bytes.
    ///
    /// # Errors
    /// [`Malformed`] if they are truncated.
    pub fn read_bytes(&mut self, size: usize) -> Result<&'a [u8], Malformed> {
        let (slice, rest) = self.0.split_at_checked(size).ok_or(Malformed)?;
        self.0 = rest;
        Ok(slice)
    }

    /// Reads length-prefixed bytes.
    ///
    /// # Errors
    /// [`Malformed`] if they are truncated.
    pub fn read_prefixed_bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let size = self.read_usize()?;
        self.read_bytes(size)
    }

    /// Reads a length-prefixed string.
    ///
    /// # Errors
    /// [`Malformed`] if it is truncated or not UTF-8.
    pub fn read_string(&mut self) -> Result<&'a str, Malformed> {
        std::str::from_utf8(self.read_prefixed_bytes()?).map_err(|_| Malformed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip() {
        let mut bytes = Vec::new();
        for value in [0, 1, 127, 128, 300, u64::MAX] {
            write_varint(&mut bytes, value);
        }
        write_string(&mut bytes, "é");
        let mut reader = Reader::new(&bytes);
        for value in [0, 1, 127, 128, 300, u64::MAX] {
            assert_eq!(reader.read_varint(), Ok(value));
        }
        assert_eq!(reader.read_string(), Ok("é"));
        assert!(reader.is_done());
        assert_eq!(reader.read_byte(), Err(Malformed));
    }

    #[test]
    fn rejects_invalid_lengths() {
        assert_eq!(Reader::new(&[0xff; 10]).read_varint(), Err(Malformed), "65 bits");
        assert_eq!(
            Reader::new(&[9, 1]).read_count(),
            Err(Malformed),
            "the count exceeds the remaining bytes"
        );
        assert_eq!(
            Reader::new(&[2, b'a']).read_string(),
            Err(Malformed),
            "truncated string"
        );
        assert_eq!(
            Reader::new(&[1, 0xff]).read_string(),
            Err(Malformed),
            "invalid UTF-8"
        );
    }
}
