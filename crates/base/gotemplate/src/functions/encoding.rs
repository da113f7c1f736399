//! Base64 and base32. For bad input sprig returns Go's error text instead of failing, so that text is reproduced.

use std::sync::LazyLock;

use data_encoding::{BASE32, BASE32_NOPAD, BASE64, BASE64_NOPAD, Encoding};

use super::{Row, string};

pub(super) const TABLE: &[Row] = &[
    ("b64enc", "s", |c| string(BASE64.encode(c.bytes(0)))),
    ("b32enc", "s", |c| string(BASE32.encode(c.bytes(0)))),
    ("b64dec", "s", |c| {
        string(decode_base64(c.bytes(0)).unwrap_or_else(|at| illegal_data_message("base64", at)))
    }),
    ("b32dec", "s", |c| {
        string(decode_base32(c.bytes(0)).unwrap_or_else(|at| illegal_data_message("base32", at)))
    }),
];

fn illegal_data_message(encoding: &str, offset: usize) -> Vec<u8> {
    format!("illegal {encoding} data at input byte {offset}").into_bytes()
}

/// Go ignores line breaks, and the bits that are left over at the end.
fn lenient_encoding(encoding: &Encoding) -> Encoding {
    let mut specification = encoding.specification();
    specification.check_trailing_bits = false;
    specification.ignore.push_str("\r\n");
    specification
        .encoding()
        .expect("the alphabet contains no line breaks")
}

fn is_line_break(byte: &u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}

/// Returns the decoded bytes, or the error offset that Go reports.
pub(super) fn decode_base64(text: &[u8]) -> Result<Vec<u8>, usize> {
    static DECODER: LazyLock<Encoding> = LazyLock::new(|| lenient_encoding(&BASE64_NOPAD));
    let is_data = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+/\r\n".contains(byte);
    let end = text.iter().take_while(is_data).count();
    let partial = text[..end].iter().filter(|byte| !is_line_break(byte)).count() % 4;
    let mut tail = (end..text.len()).filter(|at| !is_line_break(&text[*at]));
    match tail.next() {
        None if partial == 0 => {}
        None => return Err(text.len() - partial),
        Some(at) if text[at] != b'=' || partial < 2 => return Err(at),
        Some(_) if partial == 3 => {}
        Some(_) => match tail.next() {
            None => return Err(text.len()),
            Some(at) if text[at] != b'=' => return Err(at - 1),
            Some(_) => {}
        },
    }
    match tail.next() {
        Some(at) => Err(at),
        None => DECODER.decode(&text[..end]).map_err(|error| error.position),
    }
}

/// Returns the decoded bytes, or the error offset that Go reports, which excludes line breaks.
fn decode_base32(text: &[u8]) -> Result<Vec<u8>, usize> {
    static DECODER: LazyLock<Encoding> = LazyLock::new(|| lenient_encoding(&BASE32_NOPAD));
    let text: Vec<u8> = text.iter().copied().filter(|byte| !is_line_break(byte)).collect();
    let end = text
        .iter()
        .take_while(|byte| matches!(byte, b'A'..=b'Z' | b'2'..=b'7'))
        .count();
    let (tail, partial) = (&text[end..], end % 8);
    if tail.is_empty() && partial > 0 {
        return Err(end - partial);
    }
    if !tail.is_empty() {
        if tail[0] != b'=' || partial < 2 || tail.len() > 8 {
            return Err(end);
        }
        let padding = tail.get(..8 - partial).ok_or(text.len())?;
        if let Some(at) = padding.iter().position(|byte| *byte != b'=') {
            return Err(end + at - 1);
        }
    }
    DECODER.decode(&text[..end]).map_err(|_| end)
}
