//! Functions on letter case and word boundaries.

use super::{FunctionSpec, string};

/// Each entry is the space-separated names, the signature and the implementation. A signature has one letter per
/// parameter: `s` string.
pub(super) const FUNCTIONS: &[FunctionSpec] = &[
    ("upper", "s", |call| {
        string(map_chars(&call.text_arg(0), |_, ch| to_upper(ch)))
    }),
    ("lower", "s", |call| {
        string(map_chars(&call.text_arg(0), |_, ch| to_lower(ch)))
    }),
    ("title", "s", |call| {
        string(map_chars(&call.text_arg(0), |previous_char, ch| {
            if is_separator(previous_char) {
                to_upper(ch)
            } else {
                ch
            }
        }))
    }),
    ("untitle", "s", |call| {
        string(map_chars(&call.text_arg(0), |previous_char, ch| {
            if previous_char.is_whitespace() {
                to_lower(ch)
            } else {
                ch
            }
        }))
    }),
    ("swapcase", "s", |call| {
        string(map_chars(&call.text_arg(0), |_, ch| {
            if ch.is_uppercase() {
                to_lower(ch)
            } else {
                to_upper(ch)
            }
        }))
    }),
    ("camelcase", "s", |call| string(camel_case(&call.text_arg(0)))),
    ("snakecase", "s", |call| {
        string(to_delimited_case(&call.text_arg(0), '_'))
    }),
    ("kebabcase", "s", |call| {
        string(to_delimited_case(&call.text_arg(0), '-'))
    }),
    // Sprig reads the bytes as Latin-1 in these two functions, which garbles non-ASCII text.
    ("nospace", "s", |call| {
        if !latin1(call.bytes_arg(0)).contains(char::is_whitespace) {
            return Ok(call.args[0].clone());
        }
        string(latin1(call.bytes_arg(0)).replace(char::is_whitespace, ""))
    }),
    ("initials", "s", |call| {
        string(
            latin1(call.bytes_arg(0))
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
    let previous_chars = std::iter::once(' ').chain(text.chars());
    previous_chars
        .zip(text.chars())
        .map(|(previous_char, c)| convert(previous_char, c))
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

/// Whether the character separates words in camel, snake and kebab case.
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
enum CharClass {
    Connector,
    Punctuation,
    Upper,
    Lower,
    Number,
    Other,
}

fn classify(c: char) -> CharClass {
    match c {
        _ if is_connector(c) => CharClass::Connector,
        '$' | '+' | '<' | '=' | '>' | '^' | '`' | '|' | '~' | '\u{3400}'..='\u{9fff}' => CharClass::Other,
        '¡' | '«' | '·' | '»' | '¿' | '\u{2010}'..='\u{2027}' | '、' | '。' => CharClass::Punctuation,
        _ if c.is_ascii_punctuation() => CharClass::Punctuation,
        _ if c.is_uppercase() => CharClass::Upper,
        _ if c.is_alphabetic() => CharClass::Lower,
        _ if c.is_numeric() => CharClass::Number,
        _ => CharClass::Other,
    }
}

/// Splits off the first word: a run of one class, or a capital with the lowercase letters after it.
fn first_word(text: &str) -> Option<(CharClass, &str, &str)> {
    let first = text.chars().next()?;
    let run_end = |from: usize, class: CharClass| {
        let continues =
            |c: char| classify(c) == class || (class == CharClass::Punctuation && matches!(c, '-' | '_'));
        text[from..]
            .find(|c| !continues(c))
            .map_or(text.len(), |length| from + length)
    };
    let mut end = run_end(0, classify(first));
    if classify(first) == CharClass::Upper && run_end(end, CharClass::Lower) > end {
        // In a run of capitals, the last one starts the next word, as in HTTPServer.
        end = match text[..end].char_indices().next_back() {
            Some((last, _)) if last > 0 => last,
            _ => run_end(end, CharClass::Lower),
        };
    }
    Some((classify(first), &text[..end], &text[end..]))
}

/// Converts text to lower case, with `connector` between words. A number is attached to the preceding word, unless
/// lowercase letters follow the number: `Bld4Floor3rd` becomes `bld4_floor_3rd`.
fn to_delimited_case(text: &str, connector: char) -> String {
    use CharClass::{Connector, Lower, Number, Punctuation};

    let mut out = String::new();
    let mut rest = text;
    let mut previous = Connector;
    // Whether the current word mixes digits and lowercase letters without connectors, as in `2m3s`.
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
