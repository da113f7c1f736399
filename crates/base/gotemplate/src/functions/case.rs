//! Functions on letter case and word boundaries.

use super::{Row, string};

pub(super) const TABLE: &[Row] = &[
    ("upper", "s", |c| {
        string(map_chars(&c.text(0), |_, c| to_upper(c)))
    }),
    ("lower", "s", |c| {
        string(map_chars(&c.text(0), |_, c| to_lower(c)))
    }),
    ("title", "s", |c| {
        string(map_chars(&c.text(0), |before, c| {
            if is_separator(before) { to_upper(c) } else { c }
        }))
    }),
    ("untitle", "s", |c| {
        string(map_chars(&c.text(0), |before, c| {
            if before.is_whitespace() { to_lower(c) } else { c }
        }))
    }),
    ("swapcase", "s", |c| {
        string(map_chars(&c.text(0), |_, c| {
            if c.is_uppercase() {
                to_lower(c)
            } else {
                to_upper(c)
            }
        }))
    }),
    ("camelcase", "s", |c| string(camel_case(&c.text(0)))),
    ("snakecase", "s", |c| string(to_delimited_case(&c.text(0), '_'))),
    ("kebabcase", "s", |c| string(to_delimited_case(&c.text(0), '-'))),
    // Sprig reads the bytes as Latin-1 in these two functions, which garbles non-ASCII text.
    ("nospace", "s", |c| {
        if !latin1(c.bytes(0)).contains(char::is_whitespace) {
            return Ok(c.values[0].clone());
        }
        string(latin1(c.bytes(0)).replace(char::is_whitespace, ""))
    }),
    ("initials", "s", |c| {
        string(
            latin1(c.bytes(0))
                .split_whitespace()
                .filter_map(|word| word.chars().next())
                .collect::<String>(),
        )
    }),
];

fn latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// Maps each character, given the one before it.
fn map_chars(text: &str, convert: fn(char, char) -> char) -> String {
    let before = std::iter::once(' ').chain(text.chars());
    before
        .zip(text.chars())
        .map(|(before, c)| convert(before, c))
        .collect()
}

/// Go maps one character to one: `ß` has no upper case.
fn to_upper(c: char) -> char {
    let mut mapped = c.to_uppercase();
    if mapped.len() == 1 {
        mapped.next().unwrap_or(c)
    } else {
        c
    }
}

fn to_lower(c: char) -> char {
    c.to_lowercase().next().unwrap_or(c)
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || (c.is_ascii() && !c.is_ascii_alphanumeric() && c != '_')
}

fn is_connector(c: char) -> bool {
    c == '-' || c == '_' || c.is_whitespace()
}

/// Joins words and capitalizes each. Leading and trailing connectors are kept; between words, only the last
/// connector is removed.
fn camel_case(text: &str) -> String {
    let words = text.trim_start_matches(is_connector);
    let mut out = text[..text.len() - words.len()].to_owned();
    if words.is_empty() {
        // Sprig doubles the last character of a string that has only connectors.
        out.extend(text.chars().last());
    }
    // Whether the word so far is all capitals.
    let mut is_acronym = false;
    let mut previous = None;
    for c in words.chars() {
        if !is_connector(c) && previous.is_none_or(is_connector) {
            if previous.is_some() {
                out.pop();
            }
            is_acronym = c.is_uppercase();
            out.push(to_upper(c));
        } else {
            is_acronym &= c.is_uppercase();
            out.push(if is_acronym { to_lower(c) } else { c });
        }
        previous = Some(c);
    }
    out
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Connector,
    Punctuation,
    Upper,
    Lower,
    Number,
    Other,
}

fn classify(c: char) -> Class {
    match c {
        _ if is_connector(c) => Class::Connector,
        '$' | '+' | '<' | '=' | '>' | '^' | '`' | '|' | '~' | '\u{3400}'..='\u{9fff}' => Class::Other,
        '¡' | '«' | '·' | '»' | '¿' | '\u{2010}'..='\u{2027}' | '、' | '。' => Class::Punctuation,
        _ if c.is_ascii_punctuation() => Class::Punctuation,
        _ if c.is_uppercase() => Class::Upper,
        _ if c.is_alphabetic() => Class::Lower,
        _ if c.is_numeric() => Class::Number,
        _ => Class::Other,
    }
}

/// Splits off the first word: a run of one class, or a capital with the lowercase letters after it.
fn first_word(text: &str) -> Option<(Class, &str, &str)> {
    let first = text.chars().next()?;
    let run_end = |from: usize, class: Class| {
        let continues =
            |c: char| classify(c) == class || (class == Class::Punctuation && matches!(c, '-' | '_'));
        text[from..]
            .find(|c| !continues(c))
            .map_or(text.len(), |length| from + length)
    };
    let mut end = run_end(0, classify(first));
    if classify(first) == Class::Upper && run_end(end, Class::Lower) > end {
        // In a run of capitals, the last one starts the next word, as in HTTPServer.
        end = match text[..end].char_indices().next_back() {
            Some((last, _)) if last > 0 => last,
            _ => run_end(end, Class::Lower),
        };
    }
    Some((classify(first), &text[..end], &text[end..]))
}

/// Lower case with `connector` between words. A number joins the word before it, unless lowercase letters follow it:
/// `Bld4Floor3rd` is `bld4_floor_3rd`.
fn to_delimited_case(text: &str, connector: char) -> String {
    use Class::{Connector, Lower, Number, Punctuation};

    let mut out = String::new();
    let mut rest = text;
    let mut previous = Connector;
    // Whether numbers and lowercase letters now run together, as in 2m3s.
    let mut is_in_number = false;
    while let Some((class, word, after)) = first_word(rest) {
        let is_suffix = class == Number && after.chars().next().map(self::classify) != Some(Lower);
        let continues = if is_in_number {
            matches!(class, Lower | Number)
        } else {
            is_suffix
        };
        if !continues
            && ![previous, class]
                .iter()
                .any(|class| matches!(class, Connector | Punctuation))
        {
            out.push(connector);
        }
        is_in_number = class == Number || (is_in_number && class == Lower);
        out.extend(word.chars().map(|c| {
            if class == Connector {
                connector
            } else {
                to_lower(c)
            }
        }));
        (previous, rest) = (class, after);
    }
    out
}
