//! The server side of a SPDY/3.1 session as kubectl opens it (draft-mbelshe-httpbis-spdy-00 with version 3 header
//! blocks): frames and streams, without I/O.
//!
//! It covers only what `exec` and `port-forward` use: client-opened streams, data in both directions, and pings. Like
//! the client's library, it ignores flow control windows.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress};

/// The maximum size of a data frame; clients send 32 KiB.
const MAX_DATA_FRAME_BYTES: usize = 1 << 20;
/// The maximum size of a control frame, also after header decompression.
const MAX_CONTROL_FRAME_BYTES: usize = 16 << 10;

const SYN_STREAM: u16 = 1;
const SYN_REPLY: u16 = 2;
const RST_STREAM: u16 = 3;
const PING: u16 = 6;
const GOAWAY: u16 = 7;
const HEADERS: u16 = 8;

const FIN: u8 = 1;
/// The status code in an `RST_STREAM` frame that rejects a stream.
const REFUSED_STREAM: u32 = 3;

/// The zlib dictionary for header blocks (the draft's appendix): length-prefixed words, then plain text.
static DICTIONARY: LazyLock<Vec<u8>> = LazyLock::new(|| {
    const WORDS: &str = "options|head|post|put|delete|trace|accept|accept-charset|accept-encoding|accept-language|\
        accept-ranges|age|allow|authorization|cache-control|connection|content-base|content-encoding|\
        content-language|content-length|content-location|content-md5|content-range|content-type|date|etag|expect|\
        expires|from|host|if-match|if-modified-since|if-none-match|if-range|if-unmodified-since|last-modified|\
        location|max-forwards|pragma|proxy-authenticate|proxy-authorization|range|referer|retry-after|server|te|\
        trailer|transfer-encoding|upgrade|user-agent|vary|via|warning|www-authenticate|method|get|status|200 OK|\
        version|HTTP/1.1|url|public|set-cookie|keep-alive|origin";
    const TEXT: &str = "100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505\
        203 Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 Unauthorized\
        403 Forbidden404 Not Found500 Internal Server Error501 Not Implemented503 Service Unavailable\
        Jan Feb Mar Apr May Jun Jul Aug Sept Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, Fri, Sat, Sun, GMT\
        chunked,text/html,image/png,image/jpg,image/gif,application/xml,application/xhtml+xml,text/plain,\
        text/javascript,publicprivatemax-age=gzip,deflate,sdchcharset=utf-8charset=iso-8859-1,utf-,*,enq=0.";
    let mut dictionary = Vec::with_capacity(1_423);
    for word in WORDS.split('|') {
        dictionary.extend(u32::try_from(word.len()).unwrap_or(0).to_be_bytes());
        dictionary.extend(word.as_bytes());
    }
    dictionary.extend(TEXT.as_bytes());
    dictionary
});

/// Headers of a stream, by their name in lower case.
pub(crate) type StreamHeaders = BTreeMap<String, String>;

/// An event received from the client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The client opened a stream; reply with [`Session::accept`] or [`Session::reject`].
    Opened { stream: u32, headers: StreamHeaders },
    /// The client sent bytes on a stream.
    Data { stream: u32, bytes: Vec<u8> },
    /// The client half-closed a stream.
    HalfClosed { stream: u32 },
    /// The client reset a stream.
    Reset { stream: u32 },
    /// The client ends the session.
    GoAway,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SpdyError {
    #[error("a frame of version {0} instead of 3")]
    Version(u16),
    #[error("a frame of {length} bytes (limit {limit})")]
    TooLong { length: usize, limit: usize },
    #[error("a frame that is too short for its type")]
    TooShort,
    #[error("a header block that cannot be decoded")]
    Headers,
}

/// One session: bytes in, events and bytes out.
pub(crate) struct Session {
    input: Vec<u8>,
    /// The number of input bytes already parsed.
    consumed: usize,
    /// The pending second event of a frame that produced two.
    pending_event: Option<Event>,
    output: Vec<u8>,
    decompressor: Decompress,
    compressor: Compress,
}

impl Session {
    pub(crate) fn new() -> Self {
        let mut compressor = Compress::new(Compression::fast(), true);
        compressor
            .set_dictionary(&DICTIONARY)
            .expect("a new zlib stream accepts a dictionary");
        Self {
            input: Vec::new(),
            consumed: 0,
            pending_event: None,
            output: Vec::new(),
            decompressor: Decompress::new(true),
            compressor,
        }
    }

    /// Buffers bytes from the client. Drain all events before calling this again, so that at most one frame is
    /// buffered.
    pub(crate) fn receive(&mut self, bytes: &[u8]) {
        self.input.drain(..std::mem::take(&mut self.consumed));
        self.input.extend_from_slice(bytes);
    }

    /// Returns the next event, or `None` if more input is needed.
    pub(crate) fn poll_event(&mut self) -> Result<Option<Event>, SpdyError> {
        loop {
            if let Some(event) = self.pending_event.take() {
                return Ok(Some(event));
            }
            let Some((header, rest)) = self.input[self.consumed..].split_first_chunk::<8>() else {
                return Ok(None);
            };
            let is_control = header[0] & 0x80 != 0;
            let flags = header[4];
            let length = usize::from(header[5]) << 16 | usize::from(header[6]) << 8 | usize::from(header[7]);
            let limit = if is_control {
                MAX_CONTROL_FRAME_BYTES
            } else {
                MAX_DATA_FRAME_BYTES
            };
            if length > limit {
                return Err(SpdyError::TooLong { length, limit });
            }
            if rest.len() < length {
                return Ok(None);
            }
            // The version and type of a control frame, or the stream ID of a data frame.
            let first_word = u32::from_be_bytes([header[0] & 0x7f, header[1], header[2], header[3]]);
            let frame = rest[..length].to_vec();
            self.consumed += 8 + length;
            let event = if is_control {
                let (version, kind) = ((first_word >> 16) as u16, first_word as u16);
                if version != 3 {
                    return Err(SpdyError::Version(version));
                }
                self.handle_control_frame(kind, flags, &frame)?
            } else {
                if flags & FIN != 0 {
                    self.pending_event = Some(Event::HalfClosed { stream: first_word });
                }
                (!frame.is_empty()).then_some(Event::Data {
                    stream: first_word,
                    bytes: frame,
                })
            };
            if event.is_some() {
                return Ok(event);
            }
        }
    }

    fn handle_control_frame(
        &mut self,
        kind: u16,
        flags: u8,
        frame: &[u8],
    ) -> Result<Option<Event>, SpdyError> {
        let read_u32 = |at: usize| {
            let bytes = frame.get(at..at + 4).and_then(|bytes| bytes.try_into().ok());
            bytes
                .map(|bytes| u32::from_be_bytes(bytes) & 0x7fff_ffff)
                .ok_or(SpdyError::TooShort)
        };
        match kind {
            SYN_STREAM => {
                let stream = read_u32(0)?;
                let headers = self.decompress(frame.get(10..).ok_or(SpdyError::TooShort)?)?;
                if flags & FIN != 0 {
                    self.pending_event = Some(Event::HalfClosed { stream });
                }
                Ok(Some(Event::Opened { stream, headers }))
            }
            // Decompress the block anyway, because later blocks share its zlib state.
            HEADERS => {
                self.decompress(frame.get(4..).ok_or(SpdyError::TooShort)?)?;
                Ok(None)
            }
            RST_STREAM => Ok(Some(Event::Reset { stream: read_u32(0)? })),
            PING => {
                read_u32(0)?;
                self.write_control_frame(PING, 0, frame);
                Ok(None)
            }
            GOAWAY => Ok(Some(Event::GoAway)),
            // Ignore `SETTINGS`, `WINDOW_UPDATE` and unknown frames.
            _ => Ok(None),
        }
    }

    /// Accepts a stream with `SYN_REPLY`.
    pub(crate) fn accept(&mut self, stream: u32) {
        let mut frame = stream.to_be_bytes().to_vec();
        // An empty header block.
        let block = self.compress(&0_u32.to_be_bytes());
        frame.extend(block);
        self.write_control_frame(SYN_REPLY, 0, &frame);
    }

    /// Rejects a stream with `RST_STREAM`.
    pub(crate) fn reject(&mut self, stream: u32) {
        let frame = [stream.to_be_bytes(), REFUSED_STREAM.to_be_bytes()].concat();
        self.write_control_frame(RST_STREAM, 0, &frame);
    }

    pub(crate) fn send(&mut self, stream: u32, bytes: &[u8]) {
        for part in bytes.chunks(32 << 10) {
            self.write_data_frame(stream, 0, part);
        }
    }

    /// Half-closes a stream.
    pub(crate) fn half_close(&mut self, stream: u32) {
        self.write_data_frame(stream, FIN, &[]);
    }

    /// Takes the bytes to send to the client.
    pub(crate) fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    fn write_data_frame(&mut self, stream: u32, flags: u8, bytes: &[u8]) {
        self.output.extend(stream.to_be_bytes());
        self.write_flags_and_length(flags, bytes.len());
        self.output.extend_from_slice(bytes);
    }

    fn write_control_frame(&mut self, kind: u16, flags: u8, bytes: &[u8]) {
        self.output.extend(0x8003_u16.to_be_bytes());
        self.output.extend(kind.to_be_bytes());
        self.write_flags_and_length(flags, bytes.len());
        self.output.extend_from_slice(bytes);
    }

    fn write_flags_and_length(&mut self, flags: u8, length: usize) {
        let length = u32::try_from(length).expect("frames are short").to_be_bytes();
        self.output.extend([flags, length[1], length[2], length[3]]);
    }

    fn compress(&mut self, block: &[u8]) -> Vec<u8> {
        let mut compressed = Vec::with_capacity(block.len() + 64);
        self.compressor
            .compress_vec(block, &mut compressed, FlushCompress::Sync)
            .expect("compression into a large enough buffer succeeds");
        compressed
    }

    fn decompress(&mut self, block: &[u8]) -> Result<StreamHeaders, SpdyError> {
        let mut text = vec![0; MAX_CONTROL_FRAME_BYTES];
        let start = (self.decompressor.total_in(), self.decompressor.total_out());
        let progress = |decompress: &Decompress| {
            let since = |total: u64, start: u64| usize::try_from(total - start).unwrap_or(usize::MAX);
            (
                since(decompress.total_in(), start.0),
                since(decompress.total_out(), start.1),
            )
        };
        loop {
            let (read, written) = progress(&self.decompressor);
            if read >= block.len() {
                text.truncate(written);
                return parse_header_block(&text).ok_or(SpdyError::Headers);
            }
            let result =
                self.decompressor
                    .decompress(&block[read..], &mut text[written..], FlushDecompress::Sync);
            match result {
                Ok(_) if progress(&self.decompressor) == (read, written) => return Err(SpdyError::Headers),
                Ok(_) => {}
                Err(error) if error.needs_dictionary().is_some() => {
                    self.decompressor
                        .set_dictionary(&DICTIONARY)
                        .map_err(|_| SpdyError::Headers)?;
                }
                Err(_) => return Err(SpdyError::Headers),
            }
        }
    }
}

/// Parses a header block: a count, then length-prefixed names and values.
fn parse_header_block(block: &[u8]) -> Option<StreamHeaders> {
    fn read_u32(rest: &mut &[u8]) -> Option<usize> {
        let (bytes, tail) = rest.split_first_chunk::<4>()?;
        *rest = tail;
        usize::try_from(u32::from_be_bytes(*bytes)).ok()
    }
    fn read_string(rest: &mut &[u8]) -> Option<String> {
        let length = read_u32(rest)?;
        let (bytes, tail) = rest.split_at_checked(length)?;
        *rest = tail;
        Some(String::from_utf8_lossy(bytes).into_owned())
    }
    let mut rest = block;
    let count = read_u32(&mut rest)?;
    let mut headers = StreamHeaders::new();
    for _ in 0..count {
        let name = read_string(&mut rest)?.to_ascii_lowercase();
        headers.insert(name, read_string(&mut rest)?);
    }
    Some(headers)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A test client that compresses headers as kubectl does.
    pub(crate) struct TestClient(Session);

    impl TestClient {
        pub(crate) fn new() -> Self {
            Self(Session::new())
        }

        pub(crate) fn open(&mut self, stream: u32, headers: &[(&str, &str)]) -> Vec<u8> {
            let mut block = u32::try_from(headers.len()).unwrap().to_be_bytes().to_vec();
            for text in headers.iter().flat_map(|(name, value)| [name, value]) {
                block.extend(u32::try_from(text.len()).unwrap().to_be_bytes());
                block.extend(text.as_bytes());
            }
            let mut frame = stream.to_be_bytes().to_vec();
            frame.extend([0; 6]);
            frame.extend(self.0.compress(&block));
            self.0.write_control_frame(SYN_STREAM, 0, &frame);
            self.0.take_output()
        }

        pub(crate) fn send(&mut self, stream: u32, bytes: &[u8]) -> Vec<u8> {
            self.0.send(stream, bytes);
            self.0.take_output()
        }

        pub(crate) fn half_close(&mut self, stream: u32) -> Vec<u8> {
            self.0.half_close(stream);
            self.0.take_output()
        }

        /// Parses the server's output into events.
        pub(crate) fn read(&mut self, bytes: &[u8]) -> Vec<Event> {
            self.0.receive(bytes);
            std::iter::from_fn(|| self.0.poll_event().unwrap()).collect()
        }
    }

    fn events(session: &mut Session) -> Vec<Event> {
        std::iter::from_fn(|| session.poll_event().unwrap()).collect()
    }

    #[test]
    fn dictionary_matches_the_draft() {
        // The dictionary's Adler-32 checksum, which is its ID in a zlib stream.
        let sums = DICTIONARY.iter().fold((1_u32, 0_u32), |(a, b), byte| {
            let a = (a + u32::from(*byte)) % 65_521;
            (a, (b + a) % 65_521)
        });
        assert_eq!((DICTIONARY.len(), sums.1 << 16 | sums.0), (1_423, 0xe3c6_a7c2));
    }

    #[test]
    fn streams_work_with_any_input_split() {
        for chunk_size in [1, 7, 10_000] {
            let (mut client, mut session) = (TestClient::new(), Session::new());
            let mut bytes = client.open(1, &[("streamtype", "error"), ("port", "80")]);
            bytes.extend(client.open(3, &[("streamtype", "data"), ("port", "80")]));
            bytes.extend(client.send(3, b"hello"));
            bytes.extend(client.half_close(3));
            let mut received = Vec::new();
            for part in bytes.chunks(chunk_size) {
                session.receive(part);
                received.extend(events(&mut session));
            }
            let headers = |kind: &str| {
                [("port", "80"), ("streamtype", kind)]
                    .map(|(key, value)| (key.to_owned(), value.to_owned()))
                    .into_iter()
                    .collect::<StreamHeaders>()
            };
            assert_eq!(
                received,
                [
                    Event::Opened {
                        stream: 1,
                        headers: headers("error")
                    },
                    Event::Opened {
                        stream: 3,
                        headers: headers("data")
                    },
                    Event::Data {
                        stream: 3,
                        bytes: b"hello".to_vec()
                    },
                    Event::HalfClosed { stream: 3 },
                ]
            );
        }
    }

    #[test]
    fn reads_many_small_frames_in_one_pass() {
        let mut session = Session::new();
        let mut bytes = [0, 0, 0, 1, 0, 0, 0, 0].repeat(1 << 18);
        bytes.extend([0, 0, 0, 1, FIN, 0, 0, 0]);
        // This guards against shifting the input buffer after every frame, which would make the test take most of a
        // minute.
        session.receive(&bytes);
        assert_eq!(events(&mut session), [Event::HalfClosed { stream: 1 }]);
    }

    #[test]
    fn echoes_pings_and_parses_replies() {
        let mut session = Session::new();
        let ping = [0x80, 3, 0, 6, 0, 0, 0, 4, 0, 0, 0, 1];
        session.receive(&ping);
        assert_eq!(session.poll_event(), Ok(None));
        assert_eq!(session.take_output(), ping);
        session.accept(1);
        session.accept(3);
        session.send(3, b"x");
        session.half_close(3);
        session.reject(5);
        let response = session.take_output();
        assert_eq!(
            TestClient::new().read(&response),
            [
                Event::Data {
                    stream: 3,
                    bytes: b"x".to_vec()
                },
                Event::HalfClosed { stream: 3 },
                Event::Reset { stream: 5 },
            ]
        );
    }

    #[test]
    fn hostile_frames_end_the_session() {
        let check = |bytes: &[u8], expected: SpdyError| {
            let mut session = Session::new();
            session.receive(bytes);
            assert_eq!(session.poll_event(), Err(expected), "{bytes:?}");
        };
        check(&[0x80, 2, 0, 6, 0, 0, 0, 0], SpdyError::Version(2));
        check(&[0x80, 3, 0, 6, 0, 0, 0, 0], SpdyError::TooShort);
        check(&[0x80, 3, 0, 1, 0, 0, 0, 2, 0, 0], SpdyError::TooShort);
        check(
            &[0, 0, 0, 1, 0, 0xff, 0xff, 0xff],
            SpdyError::TooLong {
                length: 0xff_ffff,
                limit: MAX_DATA_FRAME_BYTES,
            },
        );
        check(
            &[0x80, 3, 0, 1, 0, 1, 0, 0],
            SpdyError::TooLong {
                length: 1 << 16,
                limit: MAX_CONTROL_FRAME_BYTES,
            },
        );
        check(
            &[0x80, 3, 0, 1, 0, 0, 0, 12, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 1, 2],
            SpdyError::Headers,
        );
        // A small block that decompresses to a large one.
        let mut client = TestClient::new();
        let bomb = "x".repeat(2 * MAX_CONTROL_FRAME_BYTES);
        check(&client.open(1, &[("a", &bomb)]), SpdyError::Headers);
    }
}
