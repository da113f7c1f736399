//! Splits a template into tokens, applies trim markers and drops comments.

use crate::Located;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Text,
    Open,
    Close,
    Space,
    Word,
    Field,
    Dot,
    Variable,
    Number,
    Char,
    String,
    Declare,
    Assign,
    Pipe,
    Comma,
    LeftParen,
    RightParen,
    Eof,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Token<'a> {
    pub(crate) kind: Kind,
    pub(crate) text: &'a str,
    pub(crate) offset: usize,
}

const SPACE: [char; 4] = [' ', '\t', '\r', '\n'];

struct Lexer<'a> {
    source: &'a str,
    offset: usize,
    tokens: Vec<Token<'a>>,
}

/// The tokens of `source`; the last one is [`Kind::Eof`].
pub(crate) fn lex(source: &str) -> Result<Vec<Token<'_>>, Located> {
    let mut lexer = Lexer {
        source,
        offset: 0,
        tokens: Vec::new(),
    };
    while let Some(length) = lexer.rest().find("{{") {
        let (text, action) = lexer.rest().split_at(length);
        let trims = action[2..]
            .strip_prefix('-')
            .is_some_and(|rest| rest.starts_with(SPACE));
        let open = lexer.offset + length;
        let text = if trims { text.trim_end_matches(SPACE) } else { text };
        lexer.emit(Kind::Text, text.len());
        lexer.offset = open;
        lexer.lex_action(if trims { 4 } else { 2 })?;
    }
    lexer.emit(Kind::Text, lexer.rest().len());
    lexer.emit(Kind::Eof, 0);
    Ok(lexer.tokens)
}

fn is_word(c: char) -> bool {
    c == '_' || c.is_alphanumeric()
}

fn prefix_length(text: &str, accepts: impl Fn(char) -> bool) -> usize {
    text.find(|c| !accepts(c)).unwrap_or(text.len())
}

impl<'a> Lexer<'a> {
    fn rest(&self) -> &'a str {
        &self.source[self.offset..]
    }

    fn emit(&mut self, kind: Kind, length: usize) {
        let (text, offset) = (&self.rest()[..length], self.offset);
        if kind != Kind::Text || length > 0 {
            self.tokens.push(Token { kind, text, offset });
        }
        self.offset += length;
    }

    /// The length of the closing delimiter that starts here, including the white space that it trims.
    fn closing_delimiter_length(&self) -> Option<usize> {
        let rest = self.rest();
        if rest.starts_with("}}") {
            return Some(2);
        }
        let after = rest.strip_prefix(SPACE)?.strip_prefix("-}}")?;
        Some(rest.len() - after.trim_start_matches(SPACE).len())
    }

    fn lex_action(&mut self, opening: usize) -> Result<(), Located> {
        let start = self.offset;
        if let Some(comment) = self.rest()[opening..].strip_prefix("/*") {
            let length = comment
                .find("*/")
                .ok_or_else(|| Located::new(start, "unclosed comment"))?;
            self.offset += opening + length + 4;
            let closing = self.closing_delimiter_length();
            self.offset += closing.ok_or_else(|| Located::new(self.offset, "a comment must end at }}"))?;
            return Ok(());
        }
        self.emit(Kind::Open, opening);
        loop {
            if let Some(length) = self.closing_delimiter_length() {
                self.emit(Kind::Close, length);
                return Ok(());
            }
            let first = self.rest().chars().next();
            let first = first.ok_or_else(|| Located::new(start, "unclosed action: }} is missing"))?;
            let (kind, length) =
                scan_token(first, self.rest()).map_err(|message| Located::new(self.offset, message))?;
            self.emit(kind, length);
        }
    }
}

/// The kind and length of the token that `rest` starts with.
fn scan_token(first: char, rest: &str) -> Result<(Kind, usize), String> {
    Ok(match first {
        ' ' | '\t' | '\r' | '\n' => {
            let length = prefix_length(rest, |c| SPACE.contains(&c));
            // The last space belongs to a trim marker.
            (
                Kind::Space,
                length - usize::from(rest[length..].starts_with("-}}")),
            )
        }
        ':' if rest.starts_with(":=") => (Kind::Declare, 2),
        '=' => (Kind::Assign, 1),
        '|' => (Kind::Pipe, 1),
        ',' => (Kind::Comma, 1),
        '(' => (Kind::LeftParen, 1),
        ')' => (Kind::RightParen, 1),
        '"' => (Kind::String, quoted_length(rest).ok_or("unterminated string")?),
        '\'' => (
            Kind::Char,
            quoted_length(rest).ok_or("unterminated character constant")?,
        ),
        '`' => (
            Kind::String,
            rest[1..].find('`').ok_or("unterminated raw string")? + 2,
        ),
        '$' => (Kind::Variable, 1 + word_length(&rest[1..])?),
        '.' if !rest[1..].starts_with(|c: char| c.is_ascii_digit()) => match word_length(&rest[1..])? {
            0 => (Kind::Dot, 1),
            length => (Kind::Field, 1 + length),
        },
        '.' | '+' | '-' | '0'..='9' => (Kind::Number, number_length(rest)),
        c if is_word(c) => (Kind::Word, word_length(rest)?),
        c => return Err(format!("unexpected {c:?} in an action")),
    })
}

fn word_length(text: &str) -> Result<usize, String> {
    let length = prefix_length(text, is_word);
    match text[length..].chars().next() {
        None | Some(' ' | '\t' | '\r' | '\n' | '.' | ',' | '|' | ':' | '(' | ')') => Ok(length),
        Some(_) if text[length..].starts_with("}}") => Ok(length),
        Some('-') => Err("a name cannot contain '-': use index for such a key".into()),
        Some(c) => Err(format!("unexpected {c:?} after a name")),
    }
}

fn quoted_length(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let mut at = 1;
    loop {
        match *bytes.get(at)? {
            b'\n' => return None,
            b'\\' => at += 2,
            byte if byte == bytes[0] => return Some(at + 1),
            _ => at += 1,
        }
    }
}

/// Consumes everything that could belong to a number; the parser decides whether it is one.
fn number_length(text: &str) -> usize {
    prefix_length(text, |c| is_word(c) || matches!(c, '.' | '+' | '-'))
}
