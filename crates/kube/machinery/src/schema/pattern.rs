//! Regular expressions in Go's `regexp` syntax, translated for the `regex` crate.

use std::fmt;
use std::sync::Arc;

use regex::{Regex, RegexBuilder};

/// How many bytes a pattern may have.
const MAX_LENGTH: usize = 128 << 10;
/// The maximum number of Unicode classes in a pattern. Each takes kilobytes before the `regex` crate's limits apply.
const MAX_CLASSES: usize = 256;

/// A compiled pattern with its original text. Copies share it.
#[derive(Clone)]
pub struct Pattern {
    text: String,
    regex: Arc<Regex>,
    bytes: usize,
}

impl Pattern {
    /// The most memory that one compiled pattern may take, in bytes: enough for `\pL{1,256}`.
    pub(crate) const SIZE_LIMIT: usize = 16 << 20;

    /// Compiles a pattern in Go's (RE2) syntax.
    ///
    /// # Errors
    /// A one-line description of why the pattern is invalid.
    pub fn new(text: &str) -> Result<Self, String> {
        Self::with_size_limit(text, Self::SIZE_LIMIT)
    }

    /// Like [`Self::new`], with a custom memory limit in bytes.
    pub(crate) fn with_size_limit(text: &str, limit: usize) -> Result<Self, String> {
        let mut builder = builder(text)?;
        // The `regex` crate does not report the compiled size, only whether it fits a limit.
        let mut bytes = 16 << 10;
        loop {
            match builder.nest_limit(64).size_limit(bytes).build() {
                Ok(regex) => {
                    let (text, regex) = (text.to_owned(), Arc::new(regex));
                    return Ok(Self { text, regex, bytes });
                }
                Err(regex::Error::CompiledTooBig(_)) if bytes < limit => bytes *= 4,
                Err(error) => return Err(error_message(&error)),
            }
        }
    }

    /// Returns a pattern's syntax error without compiling it.
    pub(crate) fn syntax_error(text: &str) -> Option<String> {
        let error = match builder(text) {
            Ok(mut builder) => builder.size_limit(0).build().err()?,
            Err(too_long) => return Some(too_long),
        };
        matches!(error, regex::Error::Syntax(_))
            .then(|| format!("error parsing regexp: {}", error_message(&error)))
    }

    /// Returns an approximate upper bound of its memory use.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn is_match(&self, text: &str) -> bool {
        self.regex.is_match(text)
    }

    /// Returns the first `limit` matches.
    pub(crate) fn find_all<'t>(&self, text: &'t str, limit: usize) -> Vec<&'t str> {
        let matched = self.regex.find_iter(text).take(limit);
        matched.map(|matched| matched.as_str()).collect()
    }
}

fn builder(text: &str) -> Result<RegexBuilder, String> {
    if text.len() > MAX_LENGTH || text.matches(r"\p").chain(text.matches(r"\P")).count() > MAX_CLASSES {
        return Err(format!(
            "a pattern may have at most {MAX_LENGTH} bytes and {MAX_CLASSES} Unicode classes"
        ));
    }
    Ok(RegexBuilder::new(&translate(text)))
}

fn error_message(error: &regex::Error) -> String {
    let text = error.to_string();
    text.lines()
        .last()
        .unwrap_or_default()
        .trim_start_matches("error: ")
        .to_owned()
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "/{}/", self.text)
    }
}

/// Translates Go syntax: restricts classes to ASCII, escapes characters that only `regex` treats as special, and
/// expands `\Q…\E`.
fn translate(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len() + 16);
    let mut chars = pattern.chars().peekable();
    // Inside a character class, the number of characters so far.
    let mut class_length: Option<usize> = None;
    while let Some(c) = chars.next() {
        match (c, class_length) {
            ('\\', _) => {
                let Some(next) = chars.next() else {
                    out.push('\\');
                    break;
                };
                match next {
                    'd' => out.push_str("[0-9]"),
                    'D' => out.push_str("[^0-9]"),
                    'w' => out.push_str("[0-9A-Za-z_]"),
                    'W' => out.push_str("[^0-9A-Za-z_]"),
                    's' => out.push_str(r"[\t\n\x0c\r ]"),
                    'S' => out.push_str(r"[^\t\n\x0c\r ]"),
                    'b' if class_length.is_none() => out.push_str(r"(?-u:\b)"),
                    'B' if class_length.is_none() => out.push_str(r"(?-u:\B)"),
                    'Q' => {
                        let mut literal = String::new();
                        while let Some(c) = chars.next() {
                            if c == '\\' && chars.peek() == Some(&'E') {
                                chars.next();
                                break;
                            }
                            literal.push(c);
                        }
                        out.push_str(&regex::escape(&literal));
                    }
                    'E' => {}
                    // The `regex` crate would treat these as word boundaries.
                    '<' | '>' => out.push(next),
                    'p' | 'P' | 'x' => {
                        out.extend(['\\', next]);
                        out.extend(chars.next_if_eq(&'{'));
                    }
                    other => {
                        out.push('\\');
                        out.push(other);
                    }
                }
                class_length = class_length.map(|n| n + 1);
            }
            ('[', None) => {
                class_length = Some(0);
                out.push('[');
                if chars.peek() == Some(&'^') {
                    out.push('^');
                    chars.next();
                }
            }
            // Both syntaxes have `[[:alpha:]]`. Any other `[` in a class is a literal.
            ('[', Some(n)) => {
                if chars.peek() == Some(&':') {
                    out.push('[');
                    for c in chars.by_ref() {
                        out.push(c);
                        if c == ']' {
                            break;
                        }
                    }
                } else {
                    out.push_str(r"\[");
                }
                class_length = Some(n + 1);
            }
            // A leading `]` is a literal.
            (']', Some(0)) => {
                out.push_str(r"\]");
                class_length = Some(1);
            }
            (']', Some(_)) => {
                out.push(']');
                class_length = None;
            }
            ('&' | '~', Some(n)) => {
                out.push('\\');
                out.push(c);
                class_length = Some(n + 1);
            }
            // A leading dash is a literal, as is the second of two, which ends a range.
            ('-', Some(0)) => {
                out.push_str(r"\-");
                class_length = Some(1);
            }
            ('-', Some(n)) => {
                out.push('-');
                if chars.next_if_eq(&'-').is_some() {
                    out.push_str(r"\-");
                }
                class_length = Some(n + 1);
            }
            (_, Some(n)) => {
                out.push(c);
                class_length = Some(n + 1);
            }
            ('{', None) if !is_repetition(chars.clone()) => out.push_str(r"\{"),
            (_, None) => out.push(c),
        }
    }
    out
}

/// Whether `2}`, `2,}` or `2,5}` follows a brace. Any other brace is a literal.
fn is_repetition(mut rest: impl Iterator<Item = char>) -> bool {
    if !rest.next().is_some_and(|c| c.is_ascii_digit()) {
        return false;
    }
    let mut non_digits = rest.filter(|c| !c.is_ascii_digit());
    matches!(
        (non_digits.next(), non_digits.next()),
        (Some('}'), _) | (Some(','), Some('}'))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_go_syntax() {
        for (pattern, text, want) in [
            (r"^\d+$", "12", true),
            (r"^\d+$", "١", false),
            (r"^[\w-]+$", "a_b-1", true),
            (r"^\w+$", "é", false),
            (r"^[[a]$", "[", true),
            (r"^[]a]$", "]", true),
            (r"^[a&&b]$", "&", true),
            (r"^[a~~b]+$", "~a", true),
            (r"^[[:alpha:]]+$", "ab", true),
            (r"^\Qa.b\E$", "a.b", true),
            (r"^\Qa.b\E$", "axb", false),
            (r"^[^\s]+$", "a b", false),
            (r"\bfoo\b", "a foo b", true),
            (r"^(?i)ab$", "AB", true),
            (r"^[+--]$", ",", true),
            (r"^\${[a-z]+}$", "${ab}", true),
            (r"^{{.*}}$", "{{ a }}", true),
            (r"^a{,2}$", "a{,2}", true),
            (r"^a{2}b{1,}c{1,12}$", "aabcc", true),
            (r"^\p{Lu}\x{6a}\pL{2}$", "Ajbc", true),
            (r"^[\p{L}\p{Z}\p{N}_.:/=+\-@]{0,256}$", "é 1", true),
            (r"^\<[^\>]\>$", "<a>", true),
            (r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$", "my-name", true),
        ] {
            let compiled = Pattern::new(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
            assert_eq!(compiled.is_match(text), want, "{pattern} {text:?}");
        }
        assert!(Pattern::new("(").is_err());
        for long in [r"\pL".repeat(MAX_CLASSES + 1), "a".repeat(MAX_LENGTH + 1)] {
            assert!(Pattern::new(&long).is_err() && Pattern::syntax_error(&long).is_some());
        }
        assert!(
            Pattern::new("(((a{900}){900}){900})").is_err(),
            "an oversized pattern is rejected"
        );
    }
}
