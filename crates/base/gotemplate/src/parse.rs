//! Builds the parse tree from tokens, and checks that functions and variables exist.

use std::collections::{BTreeMap, BTreeSet};

use crate::ast::{Block, Command, Node, NodeKind, Operand, Pipeline, Templates, Term, Variable};
use crate::lex::{Token, TokenKind, lex};
use crate::limits::{MAX_NESTING, MAX_SOURCE_BYTES};
use crate::{OffsetError, functions, number, text};

type Result<T> = std::result::Result<T, OffsetError>;

struct Parser<'a> {
    tokens: Vec<Token<'a>>,
    position: usize,
    templates: Templates,
    /// The names of the templates that contain more than white space. A later definition may not replace these
    /// templates.
    non_blank_templates: BTreeSet<Vec<u8>>,
    variable_ids: BTreeMap<&'a str, Variable>,
    /// The variables in scope, besides `$`.
    scope: Vec<Variable>,
    /// How many `range` bodies of the current template are open.
    range_depth: usize,
    nesting_depth: usize,
    /// Whether the functions of a [`Host`](crate::Host) exist.
    has_host: bool,
}

pub(crate) fn parse(source: &str, has_host: bool) -> Result<Templates> {
    if source.len() > MAX_SOURCE_BYTES {
        let message = format!(
            "the template has {} bytes, the limit is {MAX_SOURCE_BYTES}",
            source.len()
        );
        return Err(OffsetError::new(0, message));
    }
    let mut parser = Parser {
        tokens: lex(source)?,
        position: 0,
        templates: Templates::new(),
        non_blank_templates: BTreeSet::new(),
        variable_ids: BTreeMap::from([("$", Variable::ROOT)]),
        scope: Vec::new(),
        range_depth: 0,
        nesting_depth: 0,
        has_host,
    };
    let (body, end) = parser.parse_body()?;
    if end.kind != TokenKind::Eof {
        return Err(unexpected_token(end));
    }
    parser.define(Vec::new(), body, 0)?;
    Ok(parser.templates)
}

fn unexpected_token(token: Token<'_>) -> OffsetError {
    OffsetError::new(token.offset, format!("unexpected {:?}", token.text.trim()))
}

fn is_blank(body: &[Node]) -> bool {
    body.iter()
        .all(|node| matches!(&node.kind, NodeKind::Text(text) if text.trim().is_empty()))
}

impl<'a> Parser<'a> {
    fn peek(&self) -> Token<'a> {
        self.tokens[self.position.min(self.tokens.len() - 1)]
    }

    fn next(&mut self) -> Token<'a> {
        let token = self.peek();
        self.position += 1;
        token
    }

    fn peek_past_space(&mut self) -> Token<'a> {
        while self.peek().kind == TokenKind::Space {
            self.position += 1;
        }
        self.peek()
    }

    fn accept(&mut self, kind: TokenKind) -> Option<Token<'a>> {
        (self.peek_past_space().kind == kind).then(|| self.next())
    }

    fn expect(&mut self, kind: TokenKind) -> Result<Token<'a>> {
        self.accept(kind).ok_or_else(|| unexpected_token(self.peek()))
    }

    fn parse_nested<T>(&mut self, offset: usize, parse: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.nesting_depth == MAX_NESTING {
            let message = format!("blocks and parentheses are nested deeper than the limit of {MAX_NESTING}");
            return Err(OffsetError::new(offset, message));
        }
        self.nesting_depth += 1;
        let parsed = parse(self);
        self.nesting_depth -= 1;
        parsed
    }

    /// Parses nodes up to `end`, `else` or the end of the input, and also returns that token.
    fn parse_body(&mut self) -> Result<(Vec<Node>, Token<'a>)> {
        let mut nodes = Vec::new();
        loop {
            let token = self.next();
            let kind = if token.kind == TokenKind::Eof {
                return Ok((nodes, token));
            } else if token.kind == TokenKind::Text {
                NodeKind::Text(token.text.to_owned())
            } else {
                match self.peek_past_space().text {
                    "end" | "else" => return Ok((nodes, self.next())),
                    "define" if self.nesting_depth == 0 => {
                        let keyword = self.next();
                        let name = self.parse_template_name()?;
                        self.expect(TokenKind::CloseDelimiter)?;
                        self.parse_definition(keyword, name)?;
                        continue;
                    }
                    _ => self.parse_action()?,
                }
            };
            let offset = token.offset;
            nodes.push(Node { offset, kind });
        }
    }

    fn parse_action(&mut self) -> Result<NodeKind> {
        let keyword = self.next();
        match keyword.text {
            "if" => self.parse_block(keyword).map(NodeKind::If),
            "with" => self.parse_block(keyword).map(NodeKind::With),
            "range" => self.parse_block(keyword).map(NodeKind::Range),
            "template" | "block" => self.parse_template_call(keyword),
            "break" | "continue" if self.range_depth == 0 => Err(OffsetError::new(
                keyword.offset,
                format!("{} outside a range", keyword.text),
            )),
            "break" => self.expect(TokenKind::CloseDelimiter).map(|_| NodeKind::Break),
            "continue" => self.expect(TokenKind::CloseDelimiter).map(|_| NodeKind::Continue),
            _ => {
                self.position -= 1;
                self.parse_pipeline(1, TokenKind::CloseDelimiter)
                    .map(NodeKind::Action)
            }
        }
    }

    fn parse_template_call(&mut self, keyword: Token<'a>) -> Result<NodeKind> {
        let name = self.parse_template_name()?;
        if keyword.text == "template" && self.accept(TokenKind::CloseDelimiter).is_some() {
            return Ok(NodeKind::Template(name, None));
        }
        let pipeline = self.parse_pipeline(1, TokenKind::CloseDelimiter)?;
        if keyword.text == "block" {
            self.parse_definition(keyword, name.clone())?;
        }
        Ok(NodeKind::Template(name, Some(pipeline)))
    }

    fn parse_block(&mut self, keyword: Token<'a>) -> Result<Block> {
        let scope = self.scope.len();
        // This is 1 for a `range` and 0 otherwise. A `range` adds one level of loop nesting, and may declare one more
        // variable than `if` or `with`.
        let range_count = usize::from(keyword.text == "range");
        let mut block = Block::default();
        let end = loop {
            let pipeline = self.parse_pipeline(1 + range_count, TokenKind::CloseDelimiter)?;
            self.range_depth += range_count;
            let (body, end) = self.parse_nested(keyword.offset, Self::parse_body)?;
            self.range_depth -= range_count;
            block.branches.push((pipeline, body));
            if end.text != "else" {
                break end;
            }
            if range_count == 0 && self.peek_past_space().text == keyword.text {
                self.next();
                continue;
            }
            self.expect(TokenKind::CloseDelimiter)?;
            let (body, end) = self.parse_nested(keyword.offset, Self::parse_body)?;
            block.else_body = body;
            break end;
        };
        self.expect_end(keyword, end)?;
        self.scope.truncate(scope);
        Ok(block)
    }

    fn expect_end(&mut self, keyword: Token<'a>, end: Token<'a>) -> Result<()> {
        match end.text {
            "end" => self.expect(TokenKind::CloseDelimiter).map(drop),
            "else" => Err(unexpected_token(end)),
            _ => Err(OffsetError::new(
                keyword.offset,
                format!("this {} has no end", keyword.text),
            )),
        }
    }

    fn parse_template_name(&mut self) -> Result<Vec<u8>> {
        parse_string(self.expect(TokenKind::String)?)
    }

    /// Parses the body of a `define` or a `block`. Enclosing variables and loops are not in scope there.
    fn parse_definition(&mut self, keyword: Token<'a>, name: Vec<u8>) -> Result<()> {
        let outer = (
            std::mem::take(&mut self.scope),
            std::mem::take(&mut self.range_depth),
        );
        let (body, end) = self.parse_nested(keyword.offset, Self::parse_body)?;
        self.expect_end(keyword, end)?;
        (self.scope, self.range_depth) = outer;
        self.define(name, body, keyword.offset)
    }

    fn define(&mut self, name: Vec<u8>, body: Vec<Node>, offset: usize) -> Result<()> {
        if !self.non_blank_templates.contains(&name) {
            if !is_blank(&body) {
                self.non_blank_templates.insert(name.clone());
            }
            self.templates.insert(name, body);
        } else if !is_blank(&body) {
            let message = format!("template {:?} is defined twice", text::to_string_lossy(&name));
            return Err(OffsetError::new(offset, message));
        }
        Ok(())
    }

    /// Parses up to `max_count` variables before `:=` or `=`, and also returns whether the operator is `=`.
    fn parse_declarations(&mut self, max_count: usize) -> (Vec<Variable>, bool) {
        let start = self.position;
        let mut variables = Vec::new();
        while let Some(token) = self.accept(TokenKind::Variable) {
            let next_id = Variable(self.variable_ids.len());
            variables.push(*self.variable_ids.entry(token.text).or_insert(next_id));
            if let Some(operator) = self
                .accept(TokenKind::Declare)
                .or_else(|| self.accept(TokenKind::Assign))
            {
                self.scope.extend(&variables);
                return (variables, operator.kind == TokenKind::Assign);
            }
            if variables.len() == max_count || self.accept(TokenKind::Comma).is_none() {
                break;
            }
        }
        self.position = start;
        (Vec::new(), false)
    }

    fn parse_pipeline(&mut self, max_variables: usize, closing_token: TokenKind) -> Result<Pipeline> {
        let offset = self.peek_past_space().offset;
        let (variables, is_assignment) = self.parse_declarations(max_variables);
        let mut commands = Vec::new();
        while self.accept(closing_token).is_none() {
            let command = self.parse_command()?;
            if !commands.is_empty() && is_constant(&command.head) {
                return Err(OffsetError::new(
                    command.head.offset,
                    "only a function can follow |",
                ));
            }
            commands.push(command);
        }
        if commands.is_empty() {
            return Err(OffsetError::new(offset, "a value is missing"));
        }
        Ok(Pipeline {
            offset,
            variables,
            is_assignment,
            commands,
        })
    }

    fn parse_command(&mut self) -> Result<Command> {
        let head = self.parse_operand()?;
        let mut arguments = Vec::new();
        loop {
            let is_separated = self.peek().kind == TokenKind::Space;
            if self.accept(TokenKind::Pipe).is_some()
                || matches!(
                    self.peek().kind,
                    TokenKind::CloseDelimiter | TokenKind::RightParen
                )
            {
                return Ok(Command { head, arguments });
            }
            if !is_separated {
                return Err(unexpected_token(self.peek()));
            }
            arguments.push(self.parse_operand()?);
        }
    }

    fn parse_operand(&mut self) -> Result<Operand> {
        let token = self.peek_past_space();
        let offset = token.offset;
        let term = if token.kind == TokenKind::Field {
            Term::Dot
        } else if self.next().kind == TokenKind::LeftParen {
            let pipeline =
                self.parse_nested(offset, |parser| parser.parse_pipeline(1, TokenKind::RightParen))?;
            Term::Pipeline(Box::new(pipeline))
        } else {
            self.parse_term(token)?
        };
        let mut operand = Operand {
            offset,
            term,
            fields: Vec::new(),
        };
        while self.peek().kind == TokenKind::Field
            && (token.kind == TokenKind::Field || !is_constant(&operand))
        {
            operand.fields.push(self.next().text[1..].to_owned());
        }
        Ok(operand)
    }

    fn parse_term(&self, token: Token<'a>) -> Result<Term> {
        let token_error =
            |description: &str| OffsetError::new(token.offset, format!("{description} {}", token.text));
        match (token.kind, token.text) {
            (TokenKind::Dot, _) => Ok(Term::Dot),
            (TokenKind::String, _) => parse_string(token).map(Term::String),
            (TokenKind::Number, text) => parse_number(text).ok_or_else(|| token_error("invalid number")),
            (TokenKind::Char, text) => {
                let code =
                    text::unquote_char(text).ok_or_else(|| token_error("invalid character constant"))?;
                Ok(Term::Int(code.into()))
            }
            (TokenKind::Variable, name) => {
                let declared = self.variable_ids.get(name);
                let visible = declared.filter(|variable| name == "$" || self.scope.contains(variable));
                visible
                    .copied()
                    .map(Term::Variable)
                    .ok_or_else(|| token_error("undefined variable"))
            }
            (TokenKind::Word, "nil") => Ok(Term::Nil),
            (TokenKind::Word, "true" | "false") => Ok(Term::Bool(token.text == "true")),
            (TokenKind::Word, "define") => Err(OffsetError::new(
                token.offset,
                "define is allowed at the top level only",
            )),
            (TokenKind::Word, name) => functions::find(name)
                .or_else(|| functions::of_host(name).filter(|_| self.has_host))
                .map(Term::Function)
                .ok_or_else(|| token_error("unknown function")),
            _ => Err(unexpected_token(token)),
        }
    }
}

/// Whether the operand is a literal or a bare dot.
fn is_constant(operand: &Operand) -> bool {
    operand.fields.is_empty()
        && !matches!(
            operand.term,
            Term::Variable(_) | Term::Function(_) | Term::Pipeline(_)
        )
}

fn parse_string(token: Token<'_>) -> Result<Vec<u8>> {
    text::unquote(token.text).ok_or_else(|| OffsetError::new(token.offset, "invalid escape in a string"))
}

fn parse_number(text: &str) -> Option<Term> {
    match number::parse_integer(text) {
        Some(integer) => match i64::try_from(integer) {
            Ok(integer) => Some(Term::Int(integer)),
            Err(_) => u64::try_from(integer)
                .ok()
                .map(|integer| Term::LargeUint(integer as f64)),
        },
        None if text.contains(['.', 'e', 'E', 'p', 'P']) => number::parse_float(text).map(Term::Float),
        None => None,
    }
}
