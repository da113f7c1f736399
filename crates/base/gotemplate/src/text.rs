//! Go strings, which are bytes that are usually UTF-8: their characters, their quoting, and a buffer with a size limit.

use std::sync::LazyLock;

use crate::limits::MAX_STRING_BYTES;
use crate::runtime::{EvalError, Result};

/// The characters with their bytes. Each byte that is not UTF-8 is one U+FFFD.
pub(crate) fn runes(mut bytes: &[u8]) -> impl Iterator<Item = (char, &[u8])> {
    std::iter::from_fn(move || {
        let first = *bytes.first()?;
        let decoded = if first.is_ascii() {
            Some(char::from(first))
        } else {
            let encoded = bytes.get(..first.leading_ones() as usize);
            encoded.and_then(|encoded| str::from_utf8(encoded).ok()?.chars().next())
        };
        let (head, rest) = bytes.split_at(decoded.map_or(1, char::len_utf8));
        bytes = rest;
        Some((decoded.unwrap_or(char::REPLACEMENT_CHARACTER), head))
    })
}

/// Whether an item of [`runes`] stands for a byte that is not UTF-8.
pub(crate) fn is_invalid_utf8(c: char, bytes: &[u8]) -> bool {
    c.len_utf8() != bytes.len()
}

pub(crate) fn to_string_lossy(bytes: &[u8]) -> String {
    str::from_utf8(bytes).map_or_else(|_| runes(bytes).map(|(c, _)| c).collect(), str::to_owned)
}

/// Go's `unicode.IsPrint`.
pub(crate) fn is_printable(c: char) -> bool {
    static PRINTABLE: LazyLock<regex::Regex> =
        LazyLock::new(|| regex::Regex::new(r"[\pL\pM\pN\pP\pS]").expect("the pattern is valid"));
    if c.is_ascii() {
        !c.is_ascii_control()
    } else {
        PRINTABLE.is_match(c.encode_utf8(&mut [0; 4]))
    }
}

/// The letters of Go's escapes, and the bytes that they stand for.
const ESCAPES: [(u8, u8); 8] = [
    (b'a', 7),
    (b'b', 8),
    (b'f', 12),
    (b'n', b'\n'),
    (b'r', b'\r'),
    (b't', b'\t'),
    (b'v', 11),
    (b'\\', b'\\'),
];

/// Quotes bytes as a Go literal, delimited by `quote_char`. Characters that `is_allowed` rejects are escaped.
pub(crate) fn quote(bytes: &[u8], quote_char: char, is_allowed: fn(char) -> bool) -> String {
    let mut out = String::from(quote_char);
    for (c, encoded) in runes(bytes) {
        let code = u32::from(c);
        match ESCAPES.iter().find(|(_, byte)| encoded == [*byte]) {
            Some((letter, _)) => out.extend(['\\', char::from(*letter)]),
            None if c == quote_char => out.extend(['\\', c]),
            None if is_invalid_utf8(c, encoded) || c.is_ascii_control() => {
                out += &format!("\\x{:02x}", encoded[0])
            }
            None if is_allowed(c) => out.push(c),
            None if code <= 0xffff => out += &format!("\\u{code:04x}"),
            None => out += &format!("\\U{code:08x}"),
        }
    }
    out.push(quote_char);
    out
}

/// The value of one character or escape sequence in a literal.
enum Unescaped {
    Byte(u8),
    Char(char),
}

/// Reads the first character or escape sequence of a literal's content, and also returns the remaining text.
fn unescape_next(text: &str, quote_char: char) -> Option<(Unescaped, &str)> {
    let mut chars = text.chars();
    let first = chars.next()?;
    if first != '\\' {
        return Some((Unescaped::Char(first), chars.as_str()));
    }
    let letter = chars.next()?;
    let (digits, count, radix) = match letter {
        'x' => (chars.as_str(), 2, 16),
        'u' => (chars.as_str(), 4, 16),
        'U' => (chars.as_str(), 8, 16),
        '0'..='7' => (&text[1..], 3, 8),
        _ if letter == quote_char => return Some((Unescaped::Char(quote_char), chars.as_str())),
        _ => {
            let (_, byte) = ESCAPES.iter().find(|(escape, _)| char::from(*escape) == letter)?;
            return Some((Unescaped::Byte(*byte), chars.as_str()));
        }
    };
    let (digits, rest) = digits
        .split_at_checked(count)
        .filter(|_| !digits.starts_with('+'))?;
    let code = u32::from_str_radix(digits, radix).ok()?;
    let unescaped = if count < 4 {
        Unescaped::Byte(code.try_into().ok()?)
    } else {
        Unescaped::Char(char::from_u32(code)?)
    };
    Some((unescaped, rest))
}

/// The value of a string literal, given with its quotes.
pub(crate) fn unquote(literal: &str) -> Option<Vec<u8>> {
    let mut rest = &literal[1..literal.len() - 1];
    if literal.starts_with('`') {
        return Some(rest.replace('\r', "").into_bytes());
    }
    let mut out = Vec::new();
    while !rest.is_empty() {
        let (unescaped, after) = unescape_next(rest, '"')?;
        match unescaped {
            Unescaped::Byte(byte) => out.push(byte),
            Unescaped::Char(c) => out.extend(c.encode_utf8(&mut [0; 4]).bytes()),
        }
        rest = after;
    }
    Some(out)
}

/// The value of a character constant, given with its quotes.
pub(crate) fn unquote_char(literal: &str) -> Option<u32> {
    match unescape_next(&literal[1..literal.len() - 1], '\'')? {
        (Unescaped::Byte(byte), "") => Some(byte.into()),
        (Unescaped::Char(c), "") => Some(c.into()),
        _ => None,
    }
}

pub(crate) fn check_string_length(length: usize) -> Result<()> {
    if length > MAX_STRING_BYTES {
        return Err(EvalError::Limit(format!(
            "text is longer than the limit of {MAX_STRING_BYTES} bytes"
        )));
    }
    Ok(())
}

/// A string under construction, limited to [`MAX_STRING_BYTES`].
#[derive(Default)]
pub(crate) struct Buffer(Vec<u8>);

impl Buffer {
    pub(crate) fn push(&mut self, bytes: impl AsRef<[u8]>) -> Result<()> {
        check_string_length(self.0.len() + bytes.as_ref().len())?;
        self.0.extend_from_slice(bytes.as_ref());
        Ok(())
    }

    pub(crate) fn repeat(&mut self, bytes: &[u8], count: usize) -> Result<()> {
        check_string_length(bytes.len().saturating_mul(count))?;
        self.push(bytes.repeat(count))
    }

    /// Writes each item with `write`, and `separator` between them.
    pub(crate) fn join<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        separator: impl AsRef<[u8]>,
        mut write: impl FnMut(&mut Self, T) -> Result<()>,
    ) -> Result<()> {
        for (index, item) in items.into_iter().enumerate() {
            if index > 0 {
                self.push(&separator)?;
            }
            write(self, item)?;
        }
        Ok(())
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }
}
