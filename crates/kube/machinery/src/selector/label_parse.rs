//! The label selector lexer and parser.

use std::collections::BTreeSet;

use super::SelectorError;
use super::label::{LabelOp, LabelRequirement};
use crate::names;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TokenKind {
    Identifier,
    In,
    NotIn,
    Equals,
    DoubleEquals,
    NotEquals,
    Greater,
    Less,
    Bang,
    OpenParen,
    CloseParen,
    Comma,
    End,
}

struct Token<'a> {
    kind: TokenKind,
    text: &'a str,
}

fn is_special(byte: u8) -> bool {
    matches!(byte, b'=' | b'!' | b'(' | b')' | b',' | b'>' | b'<')
}

fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

fn tokenize(text: &str) -> Vec<Token<'_>> {
    // A NUL byte ends the input, as in Kubernetes' lexer.
    let text = text.split('\0').next().unwrap_or_default();
    let bytes = text.as_bytes();
    let mut tokens = Vec::new();
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        let start = at;
        let kind = match byte {
            byte if is_blank(byte) => {
                at += 1;
                continue;
            }
            b'(' => TokenKind::OpenParen,
            b')' => TokenKind::CloseParen,
            b',' => TokenKind::Comma,
            b'>' => TokenKind::Greater,
            b'<' => TokenKind::Less,
            b'=' if bytes.get(at + 1) == Some(&b'=') => TokenKind::DoubleEquals,
            b'=' => TokenKind::Equals,
            b'!' if bytes.get(at + 1) == Some(&b'=') => TokenKind::NotEquals,
            b'!' => TokenKind::Bang,
            _ => {
                while bytes
                    .get(at)
                    .is_some_and(|&byte| !is_special(byte) && !is_blank(byte))
                {
                    at += 1;
                }
                match &text[start..at] {
                    "in" => TokenKind::In,
                    "notin" => TokenKind::NotIn,
                    _ => TokenKind::Identifier,
                }
            }
        };
        if at == start {
            at += if matches!(kind, TokenKind::DoubleEquals | TokenKind::NotEquals) {
                2
            } else {
                1
            };
        }
        tokens.push(Token {
            kind,
            text: &text[start..at],
        });
    }
    tokens
}

struct Parser<'a> {
    tokens: Vec<Token<'a>>,
    at: usize,
}

type Lexeme<'a> = (TokenKind, &'a str);

impl<'a> Parser<'a> {
    fn peek_raw(&self) -> Lexeme<'a> {
        self.tokens
            .get(self.at)
            .map_or((TokenKind::End, ""), |token| (token.kind, token.text))
    }

    /// Peeks at the next token, treating `in` and `notin` as identifiers.
    fn peek(&self) -> Lexeme<'a> {
        match self.peek_raw() {
            (TokenKind::In | TokenKind::NotIn, text) => (TokenKind::Identifier, text),
            other => other,
        }
    }

    fn take(&mut self) -> Lexeme<'a> {
        let next = self.peek();
        self.at += 1;
        next
    }

    fn take_operator(&mut self) -> Lexeme<'a> {
        let next = self.peek_raw();
        self.at += 1;
        next
    }

    fn parse_requirement(&mut self) -> Result<LabelRequirement, SelectorError> {
        let mut next = self.take();
        let is_negated = next.0 == TokenKind::Bang;
        if is_negated {
            next = self.take();
        }
        let (TokenKind::Identifier, key) = next else {
            return Err(syntax_error(format!("found '{}', expected: identifier", next.1)));
        };
        names::validate_label_key(key).map_err(|problem| {
            SelectorError::Requirement(format!("<nil>: Invalid value: {key:?}: {problem}"))
        })?;
        if is_negated {
            return LabelRequirement::new(key, LabelOp::DoesNotExist, []);
        }
        if matches!(self.peek().0, TokenKind::End | TokenKind::Comma) {
            return LabelRequirement::new(key, LabelOp::Exists, []);
        }
        let (kind, text) = self.take_operator();
        let op = match kind {
            TokenKind::In => LabelOp::In,
            TokenKind::NotIn => LabelOp::NotIn,
            TokenKind::Equals => LabelOp::Equals,
            TokenKind::DoubleEquals => LabelOp::DoubleEquals,
            TokenKind::NotEquals => LabelOp::NotEquals,
            TokenKind::Greater => LabelOp::GreaterThan,
            TokenKind::Less => LabelOp::LessThan,
            TokenKind::Identifier
            | TokenKind::Bang
            | TokenKind::OpenParen
            | TokenKind::CloseParen
            | TokenKind::Comma
            | TokenKind::End => {
                return Err(syntax_error(format!(
                    "found '{text}', expected: in, notin, =, ==, !=, gt, lt"
                )));
            }
        };
        let values = if matches!(op, LabelOp::In | LabelOp::NotIn) {
            self.parse_set()?
        } else {
            BTreeSet::from([self.parse_single_value()?])
        };
        LabelRequirement::new(key, op, values)
    }

    fn parse_single_value(&mut self) -> Result<String, SelectorError> {
        if matches!(self.peek().0, TokenKind::End | TokenKind::Comma) {
            return Ok(String::new());
        }
        match self.take() {
            (TokenKind::Identifier, text) => Ok(text.to_owned()),
            (_, text) => Err(syntax_error(format!("found '{text}', expected: identifier"))),
        }
    }

    fn parse_set(&mut self) -> Result<BTreeSet<String>, SelectorError> {
        let (kind, text) = self.take();
        if kind != TokenKind::OpenParen {
            return Err(syntax_error(format!("found '{text}' expected: '('")));
        }
        match self.peek() {
            (TokenKind::CloseParen, _) => {
                self.at += 1;
                Ok(BTreeSet::new())
            }
            (TokenKind::Identifier | TokenKind::Comma, _) => {
                let values = self.parse_values()?;
                match self.take() {
                    (TokenKind::CloseParen, _) => Ok(values),
                    (_, text) => Err(syntax_error(format!("found '{text}', expected: ')'"))),
                }
            }
            (_, text) => Err(syntax_error(format!(
                "found '{text}', expected: ',', ')' or identifier"
            ))),
        }
    }

    /// Parses comma-separated values, without consuming the closing parenthesis. A missing value is the empty string.
    fn parse_values(&mut self) -> Result<BTreeSet<String>, SelectorError> {
        let mut values = BTreeSet::new();
        loop {
            match self.take() {
                (TokenKind::Identifier, text) => {
                    values.insert(text.to_owned());
                    match self.peek() {
                        (TokenKind::Comma, _) => {}
                        (TokenKind::CloseParen, _) => return Ok(values),
                        (_, text) => {
                            return Err(syntax_error(format!("found '{text}', expected: ',' or ')'")));
                        }
                    }
                }
                (TokenKind::Comma, _) => {
                    if values.is_empty() {
                        values.insert(String::new());
                    }
                    let next = self.peek().0;
                    if next == TokenKind::CloseParen {
                        values.insert(String::new());
                        return Ok(values);
                    }
                    if next == TokenKind::Comma {
                        self.at += 1;
                        values.insert(String::new());
                    }
                }
                (_, text) => {
                    return Err(syntax_error(format!(
                        "found '{text}', expected: ',', or identifier"
                    )));
                }
            }
        }
    }
}

fn syntax_error(text: String) -> SelectorError {
    SelectorError::Syntax(text)
}

/// Parses a selector's requirements in input order.
pub(super) fn parse(text: &str) -> Result<Vec<LabelRequirement>, SelectorError> {
    let mut parser = Parser {
        tokens: tokenize(text),
        at: 0,
    };
    let mut requirements = Vec::new();
    loop {
        match parser.peek() {
            (TokenKind::End, _) => return Ok(requirements),
            (TokenKind::Identifier | TokenKind::Bang, _) => {}
            (_, text) => {
                return Err(syntax_error(format!(
                    "found '{text}', expected: !, identifier, or 'end of string'"
                )));
            }
        }
        let requirement = parser.parse_requirement().map_err(|error| match error {
            SelectorError::Syntax(text) => {
                SelectorError::Syntax(format!("unable to parse requirement: {text}"))
            }
            SelectorError::Requirement(text) => {
                SelectorError::Requirement(format!("unable to parse requirement: {text}"))
            }
        })?;
        requirements.push(requirement);
        match parser.take() {
            (TokenKind::End, _) => return Ok(requirements),
            (TokenKind::Comma, _) => match parser.peek() {
                (TokenKind::Identifier | TokenKind::Bang, _) => {}
                (_, text) => {
                    return Err(syntax_error(format!(
                        "found '{text}', expected: identifier after ','"
                    )));
                }
            },
            (_, text) => {
                return Err(syntax_error(format!(
                    "found '{text}', expected: ',' or 'end of string'"
                )));
            }
        }
    }
}
