//! Turns the bytes of a file into text, in the encodings that editors save and kubectl reads. The entry is [`decode`].

use encoding_rs::UTF_8;

/// Why bytes are not text. It never quotes them, because they may be a credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// There is a NUL, as in binary data, UTF-32, and UTF-16 without a byte order mark.
    #[error("the encoding is neither UTF-8 nor UTF-16 with a byte order mark; save it as UTF-8")]
    Unsupported,
    #[error("line {line} is not valid {encoding}; save the file as UTF-8")]
    InvalidBytes { encoding: &'static str, line: usize },
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. The result has no such mark at the start of any line.
///
/// # Errors
/// For any other bytes.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    let (text, encoding, has_invalid_bytes) = UTF_8.decode(bytes);
    if text.contains('\0') {
        return Err(DecodeError::Unsupported);
    }
    if has_invalid_bytes {
        let valid = text.chars().take_while(|it| *it != char::REPLACEMENT_CHARACTER);
        return Err(DecodeError::InvalidBytes {
            encoding: encoding.name(),
            line: 1 + valid.filter(|it| *it == '\n').count(),
        });
    }
    Ok(without_marks(&text))
}

/// Like [`decode`], but invalid bytes become U+FFFD. Use it to look for something in a file, never for data that is stored.
pub fn decode_lossy(bytes: &[u8]) -> String {
    without_marks(&UTF_8.decode(bytes).0)
}

/// Removes the byte order marks of concatenated files.
fn without_marks(text: &str) -> String {
    text.split_inclusive('\n')
        .map(|line| line.trim_start_matches('\u{feff}'))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_gives_the_same_text() {
        let text = "é😀\r\n\u{fffd}\n";
        let marked = "\u{feff}é😀\r\n\u{feff}\u{fffd}\n";
        for bytes in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(decode(&bytes).unwrap(), text);
            assert_eq!(decode_lossy(&bytes), text);
        }
    }

    #[test]
    fn other_bytes_are_refused_with_their_cause() {
        for (bytes, cause) in [
            (&b"a\n\xfcber"[..], "line 2 is not valid UTF-8"),
            (b"\xff\xfea\0:", "line 1 is not valid UTF-16LE"),
            (b"\xfe\xff\xd8\x00", "line 1 is not valid UTF-16BE"),
            (b"a\0:\0", "byte order mark"),
            (b"\xff\xfe\0\0a\0\0\0", "byte order mark"),
        ] {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
