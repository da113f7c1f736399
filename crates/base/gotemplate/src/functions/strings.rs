//! Functions that cut, search, pad and join strings. Positions and lengths count bytes, as in Go.

use std::collections::BTreeSet;

use memchr::memmem;

use super::{Call, Row, boolean, string};
use crate::format;
use crate::runtime::Result;
use crate::text::{self, Buffer};
use crate::value::{Element, Value};

pub(super) const TABLE: &[Row] = &[
    ("hello", "", |_| string("Hello!")),
    ("toString", "a", |c| c.format_argument(0).map(Value::String)),
    ("trim", "s", |c| string(trim(c.bytes(0), char::is_whitespace))),
    ("trimAll trimall", "ss", |c| {
        let cutset: BTreeSet<char> = c.text(0).chars().collect();
        string(trim(c.bytes(1), |c| cutset.contains(&c)))
    }),
    ("trimPrefix", "ss", |c| {
        string(c.bytes(1).strip_prefix(&**c.bytes(0)).unwrap_or(c.bytes(1)))
    }),
    ("trimSuffix", "ss", |c| {
        string(c.bytes(1).strip_suffix(&**c.bytes(0)).unwrap_or(c.bytes(1)))
    }),
    ("contains", "ss", |c| {
        boolean(memmem::find(c.bytes(1), c.bytes(0)).is_some())
    }),
    ("hasPrefix", "ss", |c| boolean(c.bytes(1).starts_with(c.bytes(0)))),
    ("hasSuffix", "ss", |c| boolean(c.bytes(1).ends_with(c.bytes(0)))),
    ("trunc", "is", |c| {
        let text = c.bytes(1);
        let length = text.len().min(c.int(0).unsigned_abs() as usize);
        string(if c.int(0) < 0 {
            &text[text.len() - length..]
        } else {
            &text[..length]
        })
    }),
    ("substr", "iis", |c| {
        let (text, end) = (c.bytes(2), usize::try_from(c.int(1)).unwrap_or(usize::MAX));
        let range = usize::try_from(c.int(0)).map_or(0..end, |start| start..end.min(text.len()));
        string(
            text.get(range)
                .ok_or_else(|| format!("the bounds are out of range for length {}", text.len()))?,
        )
    }),
    ("abbrev", "is", |c| match c.int(0) {
        ..4 => Ok(c.values[1].clone()),
        width => string(abbreviate(c.bytes(1), 0, width as usize)),
    }),
    ("abbrevboth", "iis", |c| match (c.int(0), c.int(1)) {
        (_, ..4) | (1.., ..7) => Ok(c.values[2].clone()),
        (offset, width) => string(abbreviate(c.bytes(2), offset.max(0) as usize, width as usize)),
    }),
    ("repeat", "is", |c| {
        build(|out| out.repeat(c.bytes(1), c.count(0)?))
    }),
    ("indent", "is", |c| indent(c, "")),
    ("nindent", "is", |c| indent(c, "\n")),
    ("replace", "sss", |c| {
        build(|out| replace(out, c.bytes(2), c.bytes(0), c.bytes(1)))
    }),
    ("plural", "ssi", |c| {
        Ok(c.values[usize::from(c.int(2) != 1)].clone())
    }),
    ("wrap", "is", |c| {
        wrap(c.bytes(1), c.int(0), b"\n", LongWords::Keep)
    }),
    ("wrapWith", "iss", |c| {
        let newline: &[u8] = if c.bytes(1).is_empty() { b"\n" } else { c.bytes(1) };
        wrap(c.bytes(2), c.int(0), newline, LongWords::Split)
    }),
    ("cat", "a*", |c| join_arguments(c, |out, word| out.push(word))),
    ("quote", "a*", |c| {
        join_arguments(c, |out, word| {
            out.push(text::quote(word, '"', text::is_printable))
        })
    }),
    ("squote", "a*", |c| {
        join_arguments(c, |out, word| out.push([b"'", word, b"'"].concat()))
    }),
    ("splitList", "ss", |c| {
        c.strings(split(c.bytes(1), c.bytes(0), usize::MAX))
    }),
    ("split", "ss", |c| {
        to_indexed_dict(c, split(c.bytes(1), c.bytes(0), usize::MAX))
    }),
    ("splitn", "sis", |c| {
        to_indexed_dict(c, split(c.bytes(2), c.bytes(0), c.count(1).unwrap_or(usize::MAX)))
    }),
    ("randAlpha", "i", |c| random_string(c, u8::is_ascii_alphabetic)),
    ("randAlphaNum", "i", |c| {
        random_string(c, u8::is_ascii_alphanumeric)
    }),
    ("randNumeric", "i", |c| random_string(c, u8::is_ascii_digit)),
    ("randAscii", "i", |c| random_string(c, |_| true)),
    ("shuffle", "s", |c| {
        let mut chars: Vec<char> = c.text(0).chars().collect();
        for last in (1..chars.len()).rev() {
            chars.swap(last, c.runtime.random_below(last as u64 + 1)? as usize);
        }
        string(String::from_iter(chars))
    }),
];

fn build(write: impl FnOnce(&mut Buffer) -> Result<()>) -> Result<Value> {
    let mut out = Buffer::default();
    write(&mut out)?;
    Ok(out.into())
}

fn trim(bytes: &[u8], should_trim: impl Fn(char) -> bool) -> &[u8] {
    let (mut range, mut offset) = (None, 0);
    for (c, rune) in text::runes(bytes) {
        if !should_trim(c) {
            range.get_or_insert(offset..offset).end = offset + rune.len();
        }
        offset += rune.len();
    }
    &bytes[range.unwrap_or_default()]
}

/// Shortens text to at most `width` bytes that include the byte at `offset`, with an ellipsis at each truncated end.
/// The width is at least 4, and at least 7 with an offset.
fn abbreviate(text: &[u8], offset: usize, width: usize) -> Vec<u8> {
    if text.len() <= width {
        return text.to_vec();
    }
    let last_start = text.len() - (width - 3);
    match offset.min(last_start) {
        ..=4 => [&text[..width - 3], b"..."].concat(),
        start if start < last_start => [b"...", &abbreviate(&text[start..], 0, width - 3)[..]].concat(),
        start => [b"...", &text[start..]].concat(),
    }
}

/// Splits text into at most `max_count` parts. An empty separator splits between characters.
fn split<'a>(text: &'a [u8], separator: &'a [u8], max_count: usize) -> impl Iterator<Item = &'a [u8]> {
    let finder = memmem::Finder::new(separator);
    let mut rest = Some(text).filter(|text| !text.is_empty() || !separator.is_empty());
    (1..=max_count).map_while(move |number| {
        let text = rest.take()?;
        let end = match separator {
            _ if number == max_count => None,
            [] => text::runes(text)
                .next()
                .map(|(_, rune)| rune.len())
                .filter(|end| *end < text.len()),
            _ => finder.find(text),
        };
        rest = end.map(|end| &text[end + separator.len()..]);
        Some(&text[..end.unwrap_or(text.len())])
    })
}

/// A dict with the keys `_0`, `_1` and so on.
fn to_indexed_dict<'a>(call: &Call<'_>, parts: impl Iterator<Item = &'a [u8]>) -> Result<Value> {
    let entry = |(index, part)| (format!("_{index}").as_bytes().into(), Value::string(part));
    call.runtime.dict(Element::String, parts.enumerate().map(entry))
}

fn replace(out: &mut Buffer, text: &[u8], old: &[u8], new: &[u8]) -> Result<()> {
    // An empty string also matches at both ends.
    let edge = old.is_empty().then_some(old);
    out.join(
        edge.into_iter().chain(split(text, old, usize::MAX)).chain(edge),
        new,
        Buffer::push,
    )
}

fn indent(call: &Call<'_>, prefix: &str) -> Result<Value> {
    let width = call.count(0)?;
    build(|out| {
        out.push(prefix)?;
        out.join(call.bytes(1).split(|byte| *byte == b'\n'), "\n", |out, line| {
            out.repeat(b" ", width)?;
            out.push(line)
        })
    })
}

#[derive(PartialEq, Eq)]
enum LongWords {
    Keep,
    Split,
}

fn wrap(mut rest: &[u8], width: i64, newline: &[u8], long_words: LongWords) -> Result<Value> {
    let width = width.max(1) as usize;
    let mut out = Buffer::default();
    while rest.len() > width {
        if rest[0] == b' ' {
            rest = &rest[1..];
            continue;
        }
        let (end, next) = match memchr::memrchr(b' ', &rest[..=width]) {
            Some(space) => (space, space + 1),
            None if long_words == LongWords::Split => (width, width),
            None => match memchr::memchr(b' ', rest) {
                Some(space) => (space, space + 1),
                None => break,
            },
        };
        out.push(&rest[..end])?;
        out.push(newline)?;
        rest = &rest[next..];
    }
    out.push(rest).map(|()| out.into())
}

/// The arguments that are not null, printed and separated by spaces.
fn join_arguments(call: &Call<'_>, write: fn(&mut Buffer, &[u8]) -> Result<()>) -> Result<Value> {
    let values = call.values.iter().filter(|value| !value.is_nil());
    build(|out| {
        out.join(values, " ", |out, value| {
            write(out, &format::to_string(call.runtime, value)?)
        })
    })
}

/// Random printable ASCII characters of a class.
fn random_string(call: &Call<'_>, class: fn(&u8) -> bool) -> Result<Value> {
    let alphabet: Vec<u8> = (b' '..=b'~').filter(class).collect();
    let pick = |_| Ok(alphabet[call.runtime.random_below(alphabet.len() as u64)? as usize]);
    string((0..call.int(0)).map(pick).collect::<Result<Vec<u8>>>()?)
}
