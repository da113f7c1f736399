//! Regular expressions in Go's syntax, on top of a crate with a slightly different dialect.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use regex::bytes::{Captures, Regex, RegexBuilder};

use super::{Call, Row, boolean, or_default, string};
use crate::limits::{MAX_PATTERN_BYTES, MAX_PATTERN_NESTING, MAX_REGEX_BYTES};
use crate::runtime::{Fault, Result};
use crate::text::Buffer;
use crate::value::{Element, Str, Value};

pub(super) const TABLE: &[Row] = &[
    ("regexMatch", "ss", |c| {
        or_default(is_match(c), Value::Bool(false))
    }),
    ("mustRegexMatch", "ss", is_match),
    ("regexFind mustRegexFind", "ss", |c| {
        string(&c.bytes(1)[find(c, 1)?.pop().unwrap_or_default()])
    }),
    ("regexFindAll mustRegexFindAll", "ssi", |c| {
        match find(c, c.count(2).unwrap_or(usize::MAX))? {
            ranges if ranges.is_empty() => c.runtime.nil_list(Element::String),
            ranges => c.strings(ranges.into_iter().map(|range| &c.bytes(1)[range])),
        }
    }),
    ("regexSplit mustRegexSplit", "ssi", split),
    ("regexReplaceAll mustRegexReplaceAll", "sss", |c| {
        replace(c, expand)
    }),
    ("regexReplaceAllLiteral mustRegexReplaceAllLiteral", "sss", |c| {
        replace(c, |out, text, _| out.push(text))
    }),
    ("regexQuoteMeta", "s", |c| {
        let escaped = |byte: &u8| {
            br"\.+*?()|[]{}^$"
                .contains(byte)
                .then_some(b'\\')
                .into_iter()
                .chain([*byte])
        };
        string(c.bytes(0).iter().flat_map(escaped).collect::<Vec<u8>>())
    }),
];

/// The initial size limit for compiling a pattern. It is raised until the pattern fits, and the final limit is used to
/// estimate the cost of a search.
const SMALLEST_BYTES: usize = 4 << 10;
const CACHED_PATTERNS: usize = 8;
const POSIX_CLASSES: &str =
    "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";

struct Pattern {
    source: Str,
    regex: Regex,
    /// The steps for searching 16 bytes.
    weight: usize,
}

/// The most recently compiled patterns of a rendering.
#[derive(Default)]
pub(crate) struct RegexCache(RefCell<VecDeque<Rc<Pattern>>>);

/// Compiles the first argument.
fn compile(call: &Call<'_>) -> Result<Rc<Pattern>> {
    let source = call.bytes(0);
    let mut cache = call.runtime.regexes.0.borrow_mut();
    if let Some(pattern) = cache.iter().find(|pattern| pattern.source == *source) {
        return Ok(Rc::clone(pattern));
    }
    if source.len() > MAX_PATTERN_BYTES {
        return Err(Fault::Limit(format!(
            "the pattern is longer than the limit of {MAX_PATTERN_BYTES} bytes"
        )));
    }
    let translated = translate(str::from_utf8(source).map_err(|_| "the pattern is not UTF-8")?)?;
    // Unicode classes are large, and slow to case-fold for (?i), regardless of their compiled size.
    let unicode_classes = translated.matches(r"\p").count() + translated.matches(r"\P").count();
    let mut flags = translated
        .split("(?")
        .skip(1)
        .filter_map(|group| group.split([':', ')', '<']).next());
    let case_folded_classes = if flags.any(|flags| flags.contains('i')) {
        translated.matches('[').count()
    } else {
        0
    };
    let mut builder = RegexBuilder::new(&translated);
    builder
        .octal(true)
        .nest_limit(MAX_PATTERN_NESTING as u32)
        .dfa_size_limit(256 << 10);
    let mut size = SMALLEST_BYTES;
    let regex = loop {
        call.runtime
            .step(size / 16 + 4 * source.len() + 2_000 * (unicode_classes + case_folded_classes))?;
        match builder.size_limit(size).build() {
            Ok(regex) => break regex,
            Err(regex::Error::CompiledTooBig(_)) if size < MAX_REGEX_BYTES => size *= 4,
            Err(regex::Error::Syntax(report)) => {
                let reason = report
                    .lines()
                    .last()
                    .unwrap_or_default()
                    .trim_start_matches("error: ");
                // Only the message distinguishes this from a syntax error, which regexMatch ignores.
                if reason.contains("maximum number of nested") {
                    return Err(Fault::Limit(format!(
                        "the pattern is nested deeper than the limit of {MAX_PATTERN_NESTING}"
                    )));
                }
                return Err(format!("invalid pattern: {reason}").into());
            }
            Err(_) => {
                return Err(Fault::Limit(format!(
                    "the pattern compiles to more than the limit of {MAX_REGEX_BYTES} bytes"
                )));
            }
        }
    };
    // A search keeps every group's position for every state.
    let groups = regex.captures_len();
    call.runtime.allocate(size * groups)?;
    let pattern = Rc::new(Pattern {
        source: source.clone(),
        regex,
        weight: size / SMALLEST_BYTES * groups.div_ceil(8),
    });
    cache.truncate(CACHED_PATTERNS - 1);
    cache.push_front(Rc::clone(&pattern));
    Ok(pattern)
}

/// Charges each match in the second argument against the step limit. Finding a match may scan all the remaining text.
fn metered_matches<'a, T: 'a>(
    call: &'a Call<'_>,
    pattern: &'a Pattern,
    mut matches: impl Iterator<Item = T> + 'a,
    end: fn(&T) -> usize,
) -> impl Iterator<Item = Result<T>> + 'a {
    let mut offset = 0;
    std::iter::from_fn(move || {
        let cost = pattern.weight * (1 + (call.bytes(1).len() - offset) / 16);
        let next_match = call.runtime.step(cost).map(|()| matches.next()).transpose()?;
        Some(next_match.inspect(|next_match| offset = end(next_match)))
    })
}

fn find(call: &Call<'_>, max_count: usize) -> Result<Vec<Range<usize>>> {
    let pattern = compile(call)?;
    let ranges = pattern
        .regex
        .find_iter(call.bytes(1))
        .map(|matched| matched.range());
    let ranges = ranges.filter(|range| is_on_char_boundaries(call.bytes(1), range));
    metered_matches(call, &pattern, ranges, |range| range.end)
        .take(max_count)
        .collect()
}

/// Returns whether a match is on character boundaries. An empty match inside a character does not count.
fn is_on_char_boundaries(text: &[u8], range: &Range<usize>) -> bool {
    let spans = |start: usize| {
        crate::text::runes(&text[start..])
            .next()
            .is_some_and(|(_, rune)| start + rune.len() > range.start)
    };
    !range.is_empty() || !(range.start.saturating_sub(3)..range.start).any(spans)
}

fn is_match(call: &Call<'_>) -> Result<Value> {
    boolean(!find(call, 1)?.is_empty())
}

fn split(call: &Call<'_>) -> Result<Value> {
    let (text, max_count) = (call.bytes(1), call.count(2).unwrap_or(usize::MAX));
    let separators = find(call, max_count)?;
    if max_count == 0 {
        return call.runtime.nil_list(Element::String);
    }
    if text.is_empty() && !call.bytes(0).is_empty() {
        return call.strings([""]);
    }
    let (mut parts, mut last) = (Vec::new(), 0..0);
    for range in separators {
        if parts.len() + 1 == max_count {
            break;
        }
        if range.end > 0 {
            parts.push(&text[last.end..range.start]);
        }
        last = range;
    }
    parts.extend((last.start < text.len()).then(|| &text[last.end..]));
    call.strings(parts)
}

fn replace(call: &Call<'_>, write: fn(&mut Buffer, &[u8], &Captures<'_>) -> Result<()>) -> Result<Value> {
    let (pattern, text) = (compile(call)?, call.bytes(1));
    let matches = pattern.regex.captures_iter(text);
    let matches = matches.filter(|groups| is_on_char_boundaries(text, &groups.get_match().range()));
    let (mut out, mut offset) = (Buffer::default(), 0);
    for groups in metered_matches(call, &pattern, matches, |groups| groups.get_match().end()) {
        let groups = groups?;
        call.runtime.scan(call.bytes(2).len())?;
        out.push(&text[offset..groups.get_match().start()])?;
        write(&mut out, call.bytes(2), &groups)?;
        offset = groups.get_match().end();
    }
    out.push(&text[offset..]).map(|()| out.into())
}

/// Writes a replacement, in which `$1`, `$name` and `${name}` stand for groups and `$$` for a dollar sign.
fn expand(out: &mut Buffer, mut rest: &[u8], groups: &Captures<'_>) -> Result<()> {
    while let Some(at) = memchr::memchr(b'$', rest) {
        out.push(&rest[..at])?;
        rest = &rest[at + 1..];
        let brace = usize::from(rest.starts_with(b"{"));
        let name = crate::text::runes(&rest[brace..]).map(|(c, _)| c);
        let name: String = name.take_while(|c| c.is_alphanumeric() || *c == '_').collect();
        if name.is_empty() || (brace == 1 && rest.get(1 + name.len()) != Some(&b'}')) {
            out.push("$")?;
            rest = rest.strip_prefix(b"$").unwrap_or(rest);
            continue;
        }
        rest = &rest[name.len() + 2 * brace..];
        let group = match name.parse() {
            Ok(number) if name == "0" || !name.starts_with('0') => groups.get(number),
            _ => groups.name(&name),
        };
        out.push(group.map_or(&[][..], |group| group.as_bytes()))?;
    }
    out.push(rest)
}

/// Makes `\d`, `\s`, `\w` and `\b` mean ASCII, expands `\Q...\E`, and escapes characters that only the `regex` crate
/// treats as special.
fn translate(mut rest: &str) -> Result<String> {
    let mut out = String::new();
    let mut is_in_class = false;
    while let Some(c) = rest.chars().next() {
        let length_through = |end: &str| rest.find(end).map_or(rest.len(), |at| at + end.len());
        let mut length = c.len_utf8();
        let replacement = match c {
            '\\' => {
                let letter = rest[1..]
                    .chars()
                    .next()
                    .ok_or("invalid pattern: it ends in a backslash")?;
                length += letter.len_utf8();
                match letter {
                    'd' => Some("[0-9]".into()),
                    'D' => Some("[^0-9]".into()),
                    'w' => Some("[[:word:]]".into()),
                    'W' => Some("[[:^word:]]".into()),
                    's' => Some(r"[\t\n\f\r ]".into()),
                    'S' => Some(r"[^\t\n\f\r ]".into()),
                    'b' | 'B' if !is_in_class => Some(format!(r"(?-u:\{letter})")),
                    '<' | '>' => Some(letter.into()),
                    'Q' if !is_in_class => {
                        length = length_through(r"\E");
                        Some(regex::escape(rest[2..length].trim_end_matches(r"\E")))
                    }
                    'p' | 'P' | 'x' if rest[2..].starts_with('{') => {
                        length = length_through("}");
                        None
                    }
                    '1'..='7' if rest[2..].starts_with(|c: char| c.is_digit(8)) => None,
                    '1'..='9' | 'b' | 'B' | 'u' | 'U' => {
                        return Err("invalid pattern: unrecognized escape sequence".into());
                    }
                    _ => None,
                }
            }
            '[' if !is_in_class => {
                is_in_class = true;
                length += usize::from(rest[1..].starts_with('^'));
                // A leading `]` is a literal.
                length += usize::from(rest[length..].starts_with(']'));
                None
            }
            '[' if rest.starts_with("[:") && rest[2..].contains(":]") => {
                let (name, _) = rest[2..].split_once(":]").unwrap_or_default();
                // The `regex` crate would take an unknown name as a set of its letters.
                if !POSIX_CLASSES
                    .split(' ')
                    .any(|class| class == name.strip_prefix('^').unwrap_or(name))
                {
                    return Err("invalid pattern: unknown character class".into());
                }
                length = name.len() + 4;
                None
            }
            ']' => {
                is_in_class = false;
                None
            }
            '[' | '&' | '~' if is_in_class => Some(format!(r"\{c}")),
            '-' if is_in_class && out.ends_with('-') => Some(r"\-".into()),
            '{' if !is_in_class && !is_repetition(&rest[1..])? => Some(r"\{".into()),
            _ => None,
        };
        out.push_str(replacement.as_deref().unwrap_or(&rest[..length]));
        rest = &rest[length..];
    }
    Ok(out)
}

/// Whether `2}`, `2,}` or `2,5}` follows a brace. Any other brace is a literal.
fn is_repetition(text: &str) -> Result<bool> {
    let (bounds, after) = text.split_at(
        text.find(|c: char| !c.is_ascii_digit() && c != ',')
            .unwrap_or(text.len()),
    );
    if !after.starts_with('}')
        || !bounds.starts_with(|c: char| c.is_ascii_digit())
        || bounds.matches(',').count() > 1
    {
        return Ok(false);
    }
    if bounds.split(',').any(|bound| super::math::atoi(bound) > 1_000) {
        return Err("invalid pattern: a repeat count is above 1000".into());
    }
    Ok(true)
}
