//! The CEL lexer.

use super::ast::{Issue, Literal};

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Token<'a> {
    Literal(Literal),
    /// An integer literal without its sign.
    Integer(u64),
    Ident(&'a str),
    /// An operator or bracket.
    Punct(&'static str),
    End,
}

const PUNCTUATION: [&str; 24] = [
    "&&", "||", "==", "!=", "<=", ">=", "<", ">", "!", "+", "-", "*", "/", "%", "?", ":", "(", ")", "[", "]",
    "{", "}", ",", ".",
];

/// A token and the remaining input.
type Lexed<'a> = Option<(Token<'a>, &'a str)>;

/// Returns each token with its byte offset; the last is [`Token::End`].
pub(super) fn tokenize(text: &str) -> Result<Vec<(usize, Token<'_>)>, Issue> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let offset = text.len() - rest.len();
        if rest.starts_with("//") {
            rest = rest.split_once('\n').map_or("", |(_, rest)| rest.trim_start());
            continue;
        }
        let unknown = || Issue::syntax(offset, format_args!("token recognition error at: '{rest:.2}'"));
        let (token, after) = lex_token(rest).ok_or_else(unknown)?;
        tokens.push((offset, token));
        rest = after.trim_start();
    }
    tokens.push((text.len(), Token::End));
    Ok(tokens)
}

fn split_while(text: &str, matches: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !matches(c)).unwrap_or(text.len()))
}

fn lex_token(text: &str) -> Lexed<'_> {
    if text
        .strip_prefix('.')
        .unwrap_or(text)
        .starts_with(|c: char| c.is_ascii_digit())
    {
        return lex_number(text);
    }
    let (word, rest) = split_while(text, |c| c == '_' || c.is_ascii_alphanumeric());
    if rest.starts_with(['"', '\''])
        && ["", "r", "b", "br"]
            .iter()
            .any(|prefix| prefix.eq_ignore_ascii_case(word))
    {
        return lex_quoted(word, rest);
    }
    let token = match word {
        "" => {
            return PUNCTUATION
                .into_iter()
                .find_map(|punct| Some((Token::Punct(punct), text.strip_prefix(punct)?)));
        }
        "true" | "false" => Token::Literal(Literal::Bool(word == "true")),
        "null" => Token::Literal(Literal::Null),
        "in" => Token::Punct("in"),
        _ => Token::Ident(word),
    };
    Some((token, rest))
}

fn lex_number(text: &str) -> Lexed<'_> {
    /// Skips one or more digits and returns the remaining input.
    fn skip_digits(text: &str) -> Option<&str> {
        let (digits, rest) = split_while(text, |c| c.is_ascii_digit());
        (!digits.is_empty()).then_some(rest)
    }
    let (radix, body) = text.strip_prefix("0x").map_or((10, text), |hex| (16, hex));
    let (digits, rest) = split_while(body, |c| c.is_digit(radix));
    let fraction = rest.strip_prefix('.').and_then(skip_digits);
    let exponent = fraction.unwrap_or(rest).strip_prefix(['e', 'E']);
    let exponent = exponent.and_then(|rest| skip_digits(rest.strip_prefix(['+', '-']).unwrap_or(rest)));
    if let Some(rest) = exponent.or(fraction) {
        let float: f64 = text[..text.len() - rest.len()].parse().ok()?;
        return float
            .is_finite()
            .then_some((Token::Literal(Literal::Double(float)), rest));
    }
    let integer = u64::from_str_radix(digits, radix).ok()?;
    Some(match rest.strip_prefix(['u', 'U']) {
        Some(rest) => (Token::Literal(Literal::Uint(integer)), rest),
        None => (Token::Integer(integer), rest),
    })
}

/// Lexes a string or bytes literal in single, double or triple quotes. `prefix` marks raw and bytes literals.
fn lex_quoted<'a>(prefix: &str, text: &'a str) -> Lexed<'a> {
    let (is_bytes, is_raw) = (prefix.contains(['b', 'B']), prefix.contains(['r', 'R']));
    let quote = ["\"\"\"", "'''", "\"", "'"]
        .into_iter()
        .find(|quote| text.starts_with(quote))?;
    let (mut out, mut rest) = (Vec::new(), &text[quote.len()..]);
    while !rest.starts_with(quote) {
        let mut c = rest
            .chars()
            .next()
            .filter(|c| quote.len() == 3 || !matches!(c, '\n' | '\r'))?;
        rest = &rest[c.len_utf8()..];
        if c == '\\' && !is_raw {
            (c, rest) = decode_escape(rest)?;
            if is_bytes {
                out.push(u8::try_from(c).ok()?);
                continue;
            }
        }
        out.extend(c.encode_utf8(&mut [0; 4]).bytes());
    }
    let literal = if is_bytes {
        Literal::Bytes(out)
    } else {
        Literal::Text(String::from_utf8(out).ok()?)
    };
    Some((Token::Literal(literal), &rest[quote.len()..]))
}

/// The escape letters and their control characters.
pub(super) const ESCAPES: [(char, char); 7] = [
    ('a', '\u{7}'),
    ('b', '\u{8}'),
    ('f', '\u{c}'),
    ('n', '\n'),
    ('r', '\r'),
    ('t', '\t'),
    ('v', '\u{b}'),
];

/// Decodes the escape sequence after a backslash.
fn decode_escape(text: &str) -> Option<(char, &str)> {
    let (digits, radix) = match text.chars().next()? {
        'x' | 'X' => (1..3, 16),
        'u' => (1..5, 16),
        'U' => (1..9, 16),
        '0'..='3' => (0..3, 8),
        itself @ ('\\' | '"' | '\'' | '`' | '?') => return Some((itself, &text[1..])),
        letter => {
            return ESCAPES
                .into_iter()
                .find(|(escape_letter, _)| *escape_letter == letter)
                .map(|(_, c)| (c, &text[1..]));
        }
    };
    let code = u32::from_str_radix(text.get(digits.clone())?, radix).ok()?;
    Some((char::from_u32(code)?, &text[digits.end..]))
}
