//! Functions that cut, search, pad and join strings. Positions and lengths count bytes, as in Go.

use std::collections::BTreeSet;

use memchr::memmem;

use super::{Call, FunctionSpec, boolean, string};
use crate::format;
use crate::runtime::Result;
use crate::text::{self, Buffer};
use crate::value::{ElementType, Value};

/// Each entry is the space-separated names, the signature and the implementation. A signature has one letter per
/// parameter: `a` any, `i` int, `s` string. A final `*` makes the last parameter variadic.
pub(super) const FUNCTIONS: &[FunctionSpec] = &[
    ("hello", "", |_| string("Hello!")),
    ("toString", "a", |call| call.format_argument(0).map(Value::String)),
    ("trim", "s", |call| {
        string(trim(call.bytes_arg(0), char::is_whitespace))
    }),
    ("trimAll trimall", "ss", |call| {
        let cutset: BTreeSet<char> = call.text_arg(0).chars().collect();
        string(trim(call.bytes_arg(1), |ch| cutset.contains(&ch)))
    }),
    ("trimPrefix", "ss", |call| {
        string(
            call.bytes_arg(1)
                .strip_prefix(&**call.bytes_arg(0))
                .unwrap_or(call.bytes_arg(1)),
        )
    }),
    ("trimSuffix", "ss", |call| {
        string(
            call.bytes_arg(1)
                .strip_suffix(&**call.bytes_arg(0))
                .unwrap_or(call.bytes_arg(1)),
        )
    }),
    ("contains", "ss", |call| {
        boolean(memmem::find(call.bytes_arg(1), call.bytes_arg(0)).is_some())
    }),
    ("hasPrefix", "ss", |call| {
        boolean(call.bytes_arg(1).starts_with(call.bytes_arg(0)))
    }),
    ("hasSuffix", "ss", |call| {
        boolean(call.bytes_arg(1).ends_with(call.bytes_arg(0)))
    }),
    ("trunc", "is", |call| {
        let text = call.bytes_arg(1);
        let length = text.len().min(call.int_arg(0).unsigned_abs() as usize);
        string(if call.int_arg(0) < 0 {
            &text[text.len() - length..]
        } else {
            &text[..length]
        })
    }),
    ("substr", "iis", |call| {
        let (text, end) = (
            call.bytes_arg(2),
            usize::try_from(call.int_arg(1)).unwrap_or(usize::MAX),
        );
        let range = usize::try_from(call.int_arg(0)).map_or(0..end, |start| start..end.min(text.len()));
        string(
            text.get(range)
                .ok_or_else(|| format!("the bounds are out of range for length {}", text.len()))?,
        )
    }),
    ("abbrev", "is", |call| match call.int_arg(0) {
        ..4 => Ok(call.args[1].clone()),
        width => string(abbreviate(call.bytes_arg(1), 0, width as usize)),
    }),
    ("abbrevboth", "iis", |call| {
        match (call.int_arg(0), call.int_arg(1)) {
            (_, ..4) | (1.., ..7) => Ok(call.args[2].clone()),
            (offset, width) => string(abbreviate(
                call.bytes_arg(2),
                offset.max(0) as usize,
                width as usize,
            )),
        }
    }),
    ("repeat", "is", |call| {
        build_string(|out| out.repeat(call.bytes_arg(1), call.count_arg(0)?))
    }),
    ("indent", "is", |call| indent(call, "")),
    ("nindent", "is", |call| indent(call, "\n")),
    ("replace", "sss", |call| {
        build_string(|out| replace(out, call.bytes_arg(2), call.bytes_arg(0), call.bytes_arg(1)))
    }),
    ("plural", "ssi", |call| {
        Ok(call.args[usize::from(call.int_arg(2) != 1)].clone())
    }),
    ("wrap", "is", |call| {
        wrap(call.bytes_arg(1), call.int_arg(0), b"\n", LongWords::Keep)
    }),
    ("wrapWith", "iss", |call| {
        let newline: &[u8] = if call.bytes_arg(1).is_empty() {
            b"\n"
        } else {
            call.bytes_arg(1)
        };
        wrap(call.bytes_arg(2), call.int_arg(0), newline, LongWords::Split)
    }),
    ("cat", "a*", |call| {
        join_arguments(call, |out, word| out.push(word))
    }),
    ("quote", "a*", |call| {
        join_arguments(call, |out, word| {
            out.push(text::quote(word, '"', text::is_printable))
        })
    }),
    ("squote", "a*", |call| {
        join_arguments(call, |out, word| out.push([b"'", word, b"'"].concat()))
    }),
    ("splitList", "ss", |call| {
        call.new_string_list(split(call.bytes_arg(1), call.bytes_arg(0), usize::MAX))
    }),
    ("split", "ss", |call| {
        to_indexed_dict(call, split(call.bytes_arg(1), call.bytes_arg(0), usize::MAX))
    }),
    ("splitn", "sis", |call| {
        to_indexed_dict(
            call,
            split(
                call.bytes_arg(2),
                call.bytes_arg(0),
                call.count_arg(1).unwrap_or(usize::MAX),
            ),
        )
    }),
    ("randAlpha", "i", |call| {
        random_string(call, u8::is_ascii_alphabetic)
    }),
    ("randAlphaNum", "i", |call| {
        random_string(call, u8::is_ascii_alphanumeric)
    }),
    ("randNumeric", "i", |call| random_string(call, u8::is_ascii_digit)),
    ("randAscii", "i", |call| random_string(call, |_| true)),
    ("shuffle", "s", |call| {
        let mut chars: Vec<char> = call.text_arg(0).chars().collect();
        for last in (1..chars.len()).rev() {
            chars.swap(last, call.runtime.random_below(last as u64 + 1)? as usize);
        }
        string(String::from_iter(chars))
    }),
];

fn build_string(write: impl FnOnce(&mut Buffer) -> Result<()>) -> Result<Value> {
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
    call.runtime
        .new_dict(ElementType::String, parts.enumerate().map(entry))
}

fn replace(out: &mut Buffer, text: &[u8], old: &[u8], new: &[u8]) -> Result<()> {
    // An empty string also matches at both ends.
    let empty_edge_part = old.is_empty().then_some(old);
    out.join(
        empty_edge_part
            .into_iter()
            .chain(split(text, old, usize::MAX))
            .chain(empty_edge_part),
        new,
        Buffer::push,
    )
}

fn indent(call: &Call<'_>, prefix: &str) -> Result<Value> {
    let width = call.count_arg(0)?;
    build_string(|out| {
        out.push(prefix)?;
        out.join(
            call.bytes_arg(1).split(|byte| *byte == b'\n'),
            "\n",
            |out, line| {
                out.repeat(b" ", width)?;
                out.push(line)
            },
        )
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
    let values = call.args.iter().filter(|value| !value.is_nil());
    build_string(|out| {
        out.join(values, " ", |out, value| {
            write(out, &format::to_string(call.runtime, value)?)
        })
    })
}

/// Returns a random string of the printable ASCII characters that `class` accepts.
fn random_string(call: &Call<'_>, class: fn(&u8) -> bool) -> Result<Value> {
    let alphabet: Vec<u8> = (b' '..=b'~').filter(class).collect();
    let pick = |_| Ok(alphabet[call.runtime.random_below(alphabet.len() as u64)? as usize]);
    string((0..call.int_arg(0)).map(pick).collect::<Result<Vec<u8>>>()?)
}
