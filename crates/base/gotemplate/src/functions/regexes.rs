//! Regular expressions in Go's syntax, on top of a crate with a slightly different dialect.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use regex::bytes::{Captures, Regex, RegexBuilder};

use super::{Call, FunctionSpec, boolean, or_default, string};
use crate::limits::{MAX_PATTERN_BYTES, MAX_PATTERN_NESTING, MAX_REGEX_BYTES};
use crate::runtime::{EvalError, Result};
use crate::text::Buffer;
use crate::value::{ElementType, Str, Value};

/// Each entry is the space-separated names, the signature and the implementation. A signature has one letter per
/// parameter: `i` int, `s` string.
pub(super) const FUNCTIONS: &[FunctionSpec] = &[
    ("regexMatch", "ss", |call| {
        or_default(is_match(call), Value::Bool(false))
    }),
    ("mustRegexMatch", "ss", is_match),
    ("regexFind mustRegexFind", "ss", |call| {
        string(&call.bytes_arg(1)[find_matches(call, 1)?.pop().unwrap_or_default()])
    }),
    ("regexFindAll mustRegexFindAll", "ssi", |call| match find_matches(
        call,
        call.count_arg(2).unwrap_or(usize::MAX),
    )? {
        ranges if ranges.is_empty() => call.runtime.nil_list(ElementType::String),
        ranges => call.new_string_list(ranges.into_iter().map(|range| &call.bytes_arg(1)[range])),
    }),
    ("regexSplit mustRegexSplit", "ssi", split),
    ("regexReplaceAll mustRegexReplaceAll", "sss", |call| {
        replace(call, expand_replacement)
    }),
    (
        "regexReplaceAllLiteral mustRegexReplaceAllLiteral",
        "sss",
        |call| replace(call, |out, text, _| out.push(text)),
    ),
    ("regexQuoteMeta", "s", |call| {
        let escaped = |byte: &u8| {
            br"\.+*?()|[]{}^$"
                .contains(byte)
                .then_some(b'\\')
                .into_iter()
                .chain([*byte])
        };
        string(call.bytes_arg(0).iter().flat_map(escaped).collect::<Vec<u8>>())
    }),
];

/// The initial size limit for compiling a pattern. It is raised until the pattern fits, and the final limit is used to
/// estimate the cost of a search.
const INITIAL_SIZE_LIMIT: usize = 4 << 10;
const MAX_CACHED_PATTERNS: usize = 8;
const POSIX_CLASSES: &str =
    "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";

struct CompiledPattern {
    source: Str,
    regex: Regex,
    /// The cost of a search, charged against the step limit.
    steps_per_16_bytes: usize,
}

/// The most recently compiled patterns of a rendering.
#[derive(Default)]
pub(crate) struct RegexCache {
    patterns: RefCell<VecDeque<Rc<CompiledPattern>>>,
}

/// Compiles the first argument.
fn compile(call: &Call<'_>) -> Result<Rc<CompiledPattern>> {
    let source = call.bytes_arg(0);
    let mut cache = call.runtime.regexes.patterns.borrow_mut();
    if let Some(pattern) = cache.iter().find(|pattern| pattern.source == *source) {
        return Ok(Rc::clone(pattern));
    }
    if source.len() > MAX_PATTERN_BYTES {
        return Err(EvalError::Limit(format!(
            "the pattern is longer than the limit of {MAX_PATTERN_BYTES} bytes"
        )));
    }
    let translated = to_rust_syntax(str::from_utf8(source).map_err(|_| "the pattern is not UTF-8")?)?;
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
    let mut size = INITIAL_SIZE_LIMIT;
    let regex = loop {
        call.runtime
            .charge_steps(size / 16 + 4 * source.len() + 2_000 * (unicode_classes + case_folded_classes))?;
        match builder.size_limit(size).build() {
            Ok(regex) => break regex,
            Err(regex::Error::CompiledTooBig(_)) if size < MAX_REGEX_BYTES => size *= 4,
            Err(regex::Error::Syntax(report)) => {
                let reason = report
                    .lines()
                    .last()
                    .unwrap_or_default()
                    .trim_start_matches("error: ");
                // Report excessive nesting as a limit error, because `regexMatch` ignores ordinary syntax errors. The
                // `regex` crate reports both as syntax errors, so only the message tells them apart.
                if reason.contains("maximum number of nested") {
                    return Err(EvalError::Limit(format!(
                        "the pattern is nested deeper than the limit of {MAX_PATTERN_NESTING}"
                    )));
                }
                return Err(format!("invalid pattern: {reason}").into());
            }
            Err(_) => {
                return Err(EvalError::Limit(format!(
                    "the pattern compiles to more than the limit of {MAX_REGEX_BYTES} bytes"
                )));
            }
        }
    };
    // The cost grows with the number of capture groups, because a search stores their positions for every automaton
    // state.
    let groups = regex.captures_len();
    call.runtime.charge_memory(size * groups)?;
    let pattern = Rc::new(CompiledPattern {
        source: source.clone(),
        regex,
        steps_per_16_bytes: size / INITIAL_SIZE_LIMIT * groups.div_ceil(8),
    });
    cache.truncate(MAX_CACHED_PATTERNS - 1);
    cache.push_front(Rc::clone(&pattern));
    Ok(pattern)
}

/// Charges each match in the second argument against the step limit. Finding a match may scan all the remaining text.
fn metered_matches<'a, T: 'a>(
    call: &'a Call<'_>,
    pattern: &'a CompiledPattern,
    mut matches: impl Iterator<Item = T> + 'a,
    end: fn(&T) -> usize,
) -> impl Iterator<Item = Result<T>> + 'a {
    let mut offset = 0;
    std::iter::from_fn(move || {
        let cost = pattern.steps_per_16_bytes * (1 + (call.bytes_arg(1).len() - offset) / 16);
        let next_match = call
            .runtime
            .charge_steps(cost)
            .map(|()| matches.next())
            .transpose()?;
        Some(next_match.inspect(|next_match| offset = end(next_match)))
    })
}

fn find_matches(call: &Call<'_>, max_count: usize) -> Result<Vec<Range<usize>>> {
    let pattern = compile(call)?;
    let ranges = pattern
        .regex
        .find_iter(call.bytes_arg(1))
        .map(|matched| matched.range());
    let ranges = ranges.filter(|range| is_on_char_boundaries(call.bytes_arg(1), range));
    metered_matches(call, &pattern, ranges, |range| range.end)
        .take(max_count)
        .collect()
}

/// Returns whether a match is on character boundaries. An empty match inside a character does not count.
fn is_on_char_boundaries(text: &[u8], range: &Range<usize>) -> bool {
    let rune_covers_match = |start: usize| {
        crate::text::runes(&text[start..])
            .next()
            .is_some_and(|(_, rune)| start + rune.len() > range.start)
    };
    !range.is_empty() || !(range.start.saturating_sub(3)..range.start).any(rune_covers_match)
}

fn is_match(call: &Call<'_>) -> Result<Value> {
    boolean(!find_matches(call, 1)?.is_empty())
}

fn split(call: &Call<'_>) -> Result<Value> {
    let (text, max_count) = (call.bytes_arg(1), call.count_arg(2).unwrap_or(usize::MAX));
    let separators = find_matches(call, max_count)?;
    if max_count == 0 {
        return call.runtime.nil_list(ElementType::String);
    }
    if text.is_empty() && !call.bytes_arg(0).is_empty() {
        return call.new_string_list([""]);
    }
    let (mut parts, mut previous_match) = (Vec::new(), 0..0);
    for range in separators {
        if parts.len() + 1 == max_count {
            break;
        }
        if range.end > 0 {
            parts.push(&text[previous_match.end..range.start]);
        }
        previous_match = range;
    }
    parts.extend((previous_match.start < text.len()).then(|| &text[previous_match.end..]));
    call.new_string_list(parts)
}

fn replace(call: &Call<'_>, write: fn(&mut Buffer, &[u8], &Captures<'_>) -> Result<()>) -> Result<Value> {
    let (pattern, text) = (compile(call)?, call.bytes_arg(1));
    let matches = pattern.regex.captures_iter(text);
    let matches = matches.filter(|groups| is_on_char_boundaries(text, &groups.get_match().range()));
    let (mut out, mut offset) = (Buffer::default(), 0);
    for groups in metered_matches(call, &pattern, matches, |groups| groups.get_match().end()) {
        let groups = groups?;
        call.runtime.charge_scan(call.bytes_arg(2).len())?;
        out.push(&text[offset..groups.get_match().start()])?;
        write(&mut out, call.bytes_arg(2), &groups)?;
        offset = groups.get_match().end();
    }
    out.push(&text[offset..]).map(|()| out.into())
}

/// Writes a replacement, in which `$1`, `$name` and `${name}` stand for groups and `$$` for a dollar sign.
fn expand_replacement(out: &mut Buffer, mut rest: &[u8], groups: &Captures<'_>) -> Result<()> {
    while let Some(at) = memchr::memchr(b'$', rest) {
        out.push(&rest[..at])?;
        rest = &rest[at + 1..];
        let brace_len = usize::from(rest.starts_with(b"{"));
        let name = crate::text::runes(&rest[brace_len..]).map(|(c, _)| c);
        let name: String = name.take_while(|c| c.is_alphanumeric() || *c == '_').collect();
        if name.is_empty() || (brace_len == 1 && rest.get(1 + name.len()) != Some(&b'}')) {
            out.push("$")?;
            rest = rest.strip_prefix(b"$").unwrap_or(rest);
            continue;
        }
        rest = &rest[name.len() + 2 * brace_len..];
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
fn to_rust_syntax(mut rest: &str) -> Result<String> {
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

/// Returns whether the text after a `{` is a repeat count, such as `2}`, `2,}` or `2,5}`. If it is not, the brace is a
/// literal character.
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
