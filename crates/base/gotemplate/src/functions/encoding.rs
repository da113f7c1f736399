//! Base64 and base32. For bad input sprig returns Go's error text instead of failing, so that text is reproduced.

use std::sync::LazyLock;

use data_encoding::{BASE32, BASE32_NOPAD, BASE64, BASE64_NOPAD, Encoding};

use super::{FunctionSpec, string};

/// Each entry is the space-separated names, the signature and the implementation. A signature has one letter per
/// parameter: `s` string.
pub(super) const FUNCTIONS: &[FunctionSpec] = &[
    ("b64enc", "s", |call| string(BASE64.encode(call.bytes_arg(0)))),
    ("b32enc", "s", |call| string(BASE32.encode(call.bytes_arg(0)))),
    ("b64dec", "s", |call| {
        string(
            decode_base64(call.bytes_arg(0)).unwrap_or_else(|offset| illegal_data_message("base64", offset)),
        )
    }),
    ("b32dec", "s", |call| {
        string(
            decode_base32(call.bytes_arg(0)).unwrap_or_else(|offset| illegal_data_message("base32", offset)),
        )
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
    let data_end = text.iter().take_while(is_data).count();
    let last_group_len = text[..data_end]
        .iter()
        .filter(|byte| !is_line_break(byte))
        .count()
        % 4;
    let mut tail = (data_end..text.len()).filter(|offset| !is_line_break(&text[*offset]));
    match tail.next() {
        None if last_group_len == 0 => {}
        None => return Err(text.len() - last_group_len),
        Some(offset) if text[offset] != b'=' || last_group_len < 2 => return Err(offset),
        Some(_) if last_group_len == 3 => {}
        Some(_) => match tail.next() {
            None => return Err(text.len()),
            Some(offset) if text[offset] != b'=' => return Err(offset - 1),
            Some(_) => {}
        },
    }
    match tail.next() {
        Some(offset) => Err(offset),
        None => DECODER.decode(&text[..data_end]).map_err(|error| error.position),
    }
}

/// Returns the decoded bytes, or the error offset that Go reports, which excludes line breaks.
fn decode_base32(text: &[u8]) -> Result<Vec<u8>, usize> {
    static DECODER: LazyLock<Encoding> = LazyLock::new(|| lenient_encoding(&BASE32_NOPAD));
    let text: Vec<u8> = text.iter().copied().filter(|byte| !is_line_break(byte)).collect();
    let data_end = text
        .iter()
        .take_while(|byte| matches!(byte, b'A'..=b'Z' | b'2'..=b'7'))
        .count();
    let (tail, last_group_len) = (&text[data_end..], data_end % 8);
    if tail.is_empty() && last_group_len > 0 {
        return Err(data_end - last_group_len);
    }
    if !tail.is_empty() {
        if tail[0] != b'=' || last_group_len < 2 || tail.len() > 8 {
            return Err(data_end);
        }
        let padding = tail.get(..8 - last_group_len).ok_or(text.len())?;
        if let Some(offset) = padding.iter().position(|byte| *byte != b'=') {
            return Err(data_end + offset - 1);
        }
    }
    DECODER.decode(&text[..data_end]).map_err(|_| data_end)
}
