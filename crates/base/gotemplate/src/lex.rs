//! Splits a template into tokens, applies trim markers and drops comments.

use crate::OffsetError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenKind {
    Text,
    OpenDelimiter,
    CloseDelimiter,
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
    pub(crate) kind: TokenKind,
    pub(crate) text: &'a str,
    pub(crate) offset: usize,
}

const SPACE: [char; 4] = [' ', '\t', '\r', '\n'];

struct Lexer<'a> {
    source: &'a str,
    offset: usize,
    tokens: Vec<Token<'a>>,
}

/// The tokens of `source`; the last one is [`TokenKind::Eof`].
pub(crate) fn lex(source: &str) -> Result<Vec<Token<'_>>, OffsetError> {
    let mut lexer = Lexer {
        source,
        offset: 0,
        tokens: Vec::new(),
    };
    while let Some(length) = lexer.rest().find("{{") {
        let (text, action) = lexer.rest().split_at(length);
        let has_trim_marker = action[2..]
            .strip_prefix('-')
            .is_some_and(|rest| rest.starts_with(SPACE));
        let action_start = lexer.offset + length;
        let text = if has_trim_marker {
            text.trim_end_matches(SPACE)
        } else {
            text
        };
        lexer.emit(TokenKind::Text, text.len());
        lexer.offset = action_start;
        lexer.lex_action(if has_trim_marker { 4 } else { 2 })?;
    }
    lexer.emit(TokenKind::Text, lexer.rest().len());
    lexer.emit(TokenKind::Eof, 0);
    Ok(lexer.tokens)
}

fn is_word_char(c: char) -> bool {
    c == '_' || c.is_alphanumeric()
}

fn prefix_length(text: &str, accepts: impl Fn(char) -> bool) -> usize {
    text.find(|c| !accepts(c)).unwrap_or(text.len())
}

impl<'a> Lexer<'a> {
    fn rest(&self) -> &'a str {
        &self.source[self.offset..]
    }

    fn emit(&mut self, kind: TokenKind, length: usize) {
        let (text, offset) = (&self.rest()[..length], self.offset);
        if kind != TokenKind::Text || length > 0 {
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

    fn lex_action(&mut self, opening_length: usize) -> Result<(), OffsetError> {
        let start = self.offset;
        if let Some(comment) = self.rest()[opening_length..].strip_prefix("/*") {
            let length = comment
                .find("*/")
                .ok_or_else(|| OffsetError::new(start, "unclosed comment"))?;
            self.offset += opening_length + length + 4;
            let closing = self.closing_delimiter_length();
            self.offset +=
                closing.ok_or_else(|| OffsetError::new(self.offset, "a comment must end at }}"))?;
            return Ok(());
        }
        self.emit(TokenKind::OpenDelimiter, opening_length);
        loop {
            if let Some(length) = self.closing_delimiter_length() {
                self.emit(TokenKind::CloseDelimiter, length);
                return Ok(());
            }
            let first = self.rest().chars().next();
            let first = first.ok_or_else(|| OffsetError::new(start, "unclosed action: }} is missing"))?;
            let (kind, length) =
                scan_token(first, self.rest()).map_err(|message| OffsetError::new(self.offset, message))?;
            self.emit(kind, length);
        }
    }
}

/// The kind and length of the token that `rest` starts with.
fn scan_token(first: char, rest: &str) -> Result<(TokenKind, usize), String> {
    Ok(match first {
        ' ' | '\t' | '\r' | '\n' => {
            let length = prefix_length(rest, |c| SPACE.contains(&c));
            // The last space belongs to a trim marker.
            (
                TokenKind::Space,
                length - usize::from(rest[length..].starts_with("-}}")),
            )
        }
        ':' if rest.starts_with(":=") => (TokenKind::Declare, 2),
        '=' => (TokenKind::Assign, 1),
        '|' => (TokenKind::Pipe, 1),
        ',' => (TokenKind::Comma, 1),
        '(' => (TokenKind::LeftParen, 1),
        ')' => (TokenKind::RightParen, 1),
        '"' => (
            TokenKind::String,
            quoted_length(rest).ok_or("unterminated string")?,
        ),
        '\'' => (
            TokenKind::Char,
            quoted_length(rest).ok_or("unterminated character constant")?,
        ),
        '`' => (
            TokenKind::String,
            rest[1..].find('`').ok_or("unterminated raw string")? + 2,
        ),
        '$' => (TokenKind::Variable, 1 + word_length(&rest[1..])?),
        '.' if !rest[1..].starts_with(|c: char| c.is_ascii_digit()) => match word_length(&rest[1..])? {
            0 => (TokenKind::Dot, 1),
            length => (TokenKind::Field, 1 + length),
        },
        '.' | '+' | '-' | '0'..='9' => (TokenKind::Number, number_length(rest)),
        c if is_word_char(c) => (TokenKind::Word, word_length(rest)?),
        c => return Err(format!("unexpected {c:?} in an action")),
    })
}

fn word_length(text: &str) -> Result<usize, String> {
    let length = prefix_length(text, is_word_char);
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
    prefix_length(text, |c| is_word_char(c) || matches!(c, '.' | '+' | '-'))
}
