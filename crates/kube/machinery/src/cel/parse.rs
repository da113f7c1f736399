//! The CEL parser.

use super::ast::{Access, CallStyle, Expr, ExprKind, Issue, Literal, Macro};
use super::lex::{Token, tokenize};
use super::signatures;
use super::value::find_type_name;

/// How deep brackets may nest.
const MAX_NESTING: usize = 48;
/// The maximum depth of a syntax tree or computed value, because both are traversed recursively.
pub(super) const MAX_DEPTH: usize = 250;
/// How long an expression may be, in characters.
const MAX_LENGTH: usize = 100_000;

/// Reserved words, which cannot be identifiers.
const RESERVED: &str = "true false null in as break const continue else for function if import let loop package namespace return var void while";

/// The left-associative operators, lowest precedence first.
const PRECEDENCE_LEVELS: [&[&str]; 3] = [
    &["in", "==", "!=", "<", "<=", ">", ">="],
    &["+", "-"],
    &["*", "/", "%"],
];

pub(super) fn parse_program(text: &str) -> Result<Expr, Issue> {
    let size = text.chars().count();
    if size > MAX_LENGTH {
        let message = format!("expression code point size exceeds limit: size: {size}, limit {MAX_LENGTH}");
        return Err(Issue::new(0, message));
    }
    let mut parser = Parser {
        tokens: tokenize(text)?,
        next: 0,
        nesting: 0,
    };
    let tree = parser.parse_expr()?;
    if parser.peek() != &Token::End {
        return Err(parser.expected_error("an operator"));
    }
    Ok(tree.expr)
}

/// An expression with the depth of its tree.
struct Tree {
    expr: Expr,
    depth: usize,
    /// The maximum number of nesting levels that the expression can add to the values of its variables. For example,
    /// `[x]` nests deeper than `x`.
    value_depth: usize,
}

type Parsed = Result<Tree, Issue>;

fn build_tree(offset: usize, kind: ExprKind, children: Vec<Tree>) -> Parsed {
    let depth = 1 + children.iter().map(|child| child.depth).max().unwrap_or(0);
    let value_depth = if let (ExprKind::Macro(..), [range, rest @ ..]) = (&kind, children.as_slice()) {
        // A macro's body can wrap each element of the range in further levels. The depths of range and body therefore
        // add up, although the two are siblings in the syntax tree.
        range.value_depth.max(1) + rest.iter().map(|child| child.value_depth).max().unwrap_or(0)
    } else {
        children
            .iter()
            .map(|child| child.value_depth + 1)
            .max()
            .unwrap_or(0)
    };
    if depth.max(value_depth) > MAX_DEPTH {
        return Err(Issue::new(
            offset,
            format!("expression recursion limit exceeded: {MAX_DEPTH}"),
        ));
    }
    let children = children.into_iter().map(|child| child.expr).collect();
    Ok(Tree {
        expr: Expr {
            offset,
            kind,
            children,
        },
        depth,
        value_depth,
    })
}

fn build_operator(offset: usize, name: impl Into<String>, operands: Vec<Tree>) -> Parsed {
    build_tree(offset, ExprKind::Call(CallStyle::Function, name.into()), operands)
}

/// Builds a balanced tree from the operands of an associative operator.
fn build_balanced(operator: &str, positions: &[usize], mut operands: Vec<Tree>) -> Parsed {
    if positions.is_empty() {
        return Ok(operands.remove(0));
    }
    let middle = positions.len() / 2;
    let right = build_balanced(operator, &positions[middle + 1..], operands.split_off(middle + 1))?;
    let left = build_balanced(operator, &positions[..middle], operands)?;
    build_operator(positions[middle], format!("_{operator}_"), vec![left, right])
}

struct Parser<'a> {
    tokens: Vec<(usize, Token<'a>)>,
    next: usize,
    nesting: usize,
}

impl<'a> Parser<'a> {
    fn peek(&self) -> &Token<'a> {
        &self.tokens[self.next].1
    }

    fn position(&self) -> usize {
        self.tokens[self.next].0
    }

    fn expected_error(&self, what: &str) -> Issue {
        Issue::syntax(self.position(), format_args!("expected {what}"))
    }

    /// Consumes a punctuation token if it is next, and returns its offset.
    fn take_punct(&mut self, punct: &'static str) -> Option<usize> {
        let offset = (self.peek() == &Token::Punct(punct)).then(|| self.position())?;
        self.next += 1;
        Some(offset)
    }

    fn expect(&mut self, punct: &'static str) -> Result<usize, Issue> {
        self.take_punct(punct)
            .ok_or_else(|| self.expected_error(&format!("'{punct}'")))
    }

    fn expect_identifier(&mut self, what: &str) -> Result<&'a str, Issue> {
        let Token::Ident(word) = *self.peek() else {
            return Err(self.expected_error(what));
        };
        self.next += 1;
        Ok(word)
    }

    fn parse_expr(&mut self) -> Parsed {
        self.nesting += 1;
        if self.nesting > MAX_NESTING {
            return Err(Issue::new(
                self.position(),
                format!("brackets may not nest deeper than {MAX_NESTING} levels"),
            ));
        }
        // Chained conditionals do not count as nesting.
        let mut branches = Vec::new();
        let mut last = self.parse_logical("||")?;
        while let Some(offset) = self.take_punct("?") {
            branches.push((offset, last, self.parse_logical("||")?));
            self.expect(":")?;
            last = self.parse_logical("||")?;
        }
        self.nesting -= 1;
        let conditional =
            |otherwise, (offset, test, then)| build_operator(offset, "_?_:_", vec![test, then, otherwise]);
        branches.into_iter().try_rfold(last, conditional)
    }

    fn parse_logical(&mut self, operator: &'static str) -> Parsed {
        let (mut positions, mut operands) = (Vec::new(), Vec::new());
        loop {
            operands.push(if operator == "||" {
                self.parse_logical("&&")
            } else {
                self.parse_binary(&PRECEDENCE_LEVELS)
            }?);
            match self.take_punct(operator) {
                Some(offset) => positions.push(offset),
                None => return build_balanced(operator, &positions, operands),
            }
        }
    }

    fn parse_binary(&mut self, levels: &[&[&'static str]]) -> Parsed {
        let Some((operators, higher_precedence_levels)) = levels.split_first() else {
            return self.parse_unary();
        };
        let mut left = self.parse_binary(higher_precedence_levels)?;
        while let Some((offset, operator)) = operators
            .iter()
            .find_map(|operator| Some((self.take_punct(operator)?, *operator)))
        {
            let name = if operator == "in" {
                "@in".to_owned()
            } else {
                format!("_{operator}_")
            };
            left = build_operator(
                offset,
                name,
                vec![left, self.parse_binary(higher_precedence_levels)?],
            )?;
        }
        Ok(left)
    }

    /// Parses unary operators. Pairs cancel out, and a minus before a number is part of the literal.
    fn parse_unary(&mut self) -> Parsed {
        let offset = self.position();
        let operator = if self.peek() == &Token::Punct("!") {
            "!"
        } else {
            "-"
        };
        let has_odd_operator_count = std::iter::from_fn(|| self.take_punct(operator)).count() % 2 == 1;
        let is_number = matches!(
            self.peek(),
            Token::Integer(_) | Token::Literal(Literal::Double(_))
        );
        let is_negative = has_odd_operator_count && operator == "-" && is_number;
        let mut operand = if is_number {
            self.parse_number(offset, if is_negative { -1 } else { 1 })
        } else {
            self.parse_primary()
        }?;
        while matches!(self.peek(), Token::Punct("." | "[")) {
            operand = match self.take_punct("[") {
                Some(offset) => self.parse_index(offset, operand),
                None => self.parse_member(operand),
            }?;
        }
        if has_odd_operator_count && !is_negative {
            build_operator(offset, format!("{operator}_"), vec![operand])
        } else {
            Ok(operand)
        }
    }

    fn parse_number(&mut self, offset: usize, sign: i8) -> Parsed {
        let literal = match *self.peek() {
            Token::Integer(magnitude) => i64::try_from(i128::from(magnitude) * i128::from(sign))
                .ok()
                .map(Literal::Int),
            Token::Literal(Literal::Double(float)) => Some(Literal::Double(float * f64::from(sign))),
            Token::Literal(_) | Token::Ident(_) | Token::Punct(_) | Token::End => None,
        };
        let literal = literal.ok_or_else(|| Issue::new(offset, "invalid int literal"))?;
        self.next += 1;
        build_tree(offset, ExprKind::Literal(literal), Vec::new())
    }

    fn parse_index(&mut self, offset: usize, target: Tree) -> Parsed {
        let name = self.take_punct("?").map_or("_[_]", |_| "_[?_]");
        let index = self.parse_expr()?;
        self.expect("]")?;
        build_operator(offset, name, vec![target, index])
    }

    fn parse_member(&mut self, target: Tree) -> Parsed {
        let offset = self.expect(".")?;
        let access = self.take_punct("?").map_or(Access::Plain, |_| Access::Optional);
        let name = self.expect_identifier("a name")?;
        if access == Access::Plain
            && let Some(offset) = self.take_punct("(")
        {
            return build_method(offset, target, name, self.parse_arguments()?);
        }
        build_select(offset, target, access, name)
    }

    fn parse_arguments(&mut self) -> Result<Vec<Tree>, Issue> {
        let mut arguments = Vec::new();
        while self.take_punct(")").is_none() {
            if !arguments.is_empty() {
                self.take_punct(",")
                    .ok_or_else(|| self.expected_error("',' or ')'"))?;
            }
            arguments.push(self.parse_expr()?);
        }
        Ok(arguments)
    }

    fn parse_primary(&mut self) -> Parsed {
        if let Token::Literal(literal) = self.peek() {
            return build_tree(self.position(), ExprKind::Literal(literal.clone()), Vec::new())
                .inspect(|_| self.next += 1);
        }
        if self.take_punct("(").is_some() {
            return self
                .parse_expr()
                .and_then(|inner| self.expect(")").map(|_| inner));
        }
        if let Some(offset) = self.take_punct("[") {
            return self.parse_collection(offset, ExprKind::List, "]");
        }
        if let Some(offset) = self.take_punct("{") {
            return self.parse_collection(offset, ExprKind::Map, "}");
        }
        self.parse_identifier()
    }

    fn parse_identifier(&mut self) -> Parsed {
        self.take_punct(".");
        let (offset, name) = (self.position(), self.expect_identifier("a value")?);
        if is_reserved(name) {
            return Err(Issue::new(offset, format!("reserved identifier: {name}")));
        }
        match self.take_punct("(") {
            Some(offset) => build_function(offset, name, self.parse_arguments()?),
            None => build_tree(offset, ExprKind::Ident(name.to_owned()), Vec::new()),
        }
    }

    fn parse_collection(&mut self, offset: usize, kind: ExprKind, close: &'static str) -> Parsed {
        let mut children = Vec::new();
        while self.take_punct(close).is_none() {
            let optional = self.take_punct("?");
            if kind == ExprKind::Map {
                children.push(self.parse_expr()?);
                self.expect(":")?;
            }
            let value = self.parse_expr()?;
            children.push(match optional {
                Some(offset) => build_tree(offset, ExprKind::OptionalElement, vec![value])?,
                None => value,
            });
            if self.take_punct(",").is_none() {
                self.expect(close)?;
                break;
            }
        }
        build_tree(offset, kind, children)
    }
}

/// `a.b`: a field, or a type whose name has dots.
fn build_select(offset: usize, target: Tree, access: Access, name: &str) -> Parsed {
    fn qualified_name(expr: &Expr) -> Option<String> {
        if let ExprKind::Select(Access::Plain, field) = &expr.kind {
            return Some(format!("{}.{field}", qualified_name(&expr.children[0])?));
        }
        let ExprKind::Ident(name) = &expr.kind else {
            return None;
        };
        Some(name.clone())
    }
    if target.depth <= 2
        && let Some(type_name) =
            qualified_name(&target.expr).and_then(|target| find_type_name(&format!("{target}.{name}")))
    {
        return build_tree(offset, ExprKind::Ident(type_name.to_owned()), Vec::new());
    }
    build_tree(offset, ExprKind::Select(access, unescape(name)), vec![target])
}

fn build_function(offset: usize, name: &str, mut arguments: Vec<Tree>) -> Parsed {
    if name != "has" || arguments.len() != 1 {
        return build_operator(offset, name, arguments);
    }
    let mut test = arguments.remove(0);
    let ExprKind::Select(access @ Access::Plain, _) = &mut test.expr.kind else {
        return Err(Issue::new(test.expr.offset, "invalid argument to has() macro"));
    };
    (*access, test.expr.offset) = (Access::PresenceTest, offset);
    Ok(test)
}

/// `a.f(…)`: a method, a macro, or a function whose name has a dot.
fn build_method(offset: usize, receiver: Tree, name: &str, mut arguments: Vec<Tree>) -> Parsed {
    if let ExprKind::Ident(namespace) = &receiver.expr.kind
        && signatures::overloads(&format!("{namespace}.{name}"))
            .next()
            .is_some()
    {
        return build_operator(offset, format!("{namespace}.{name}"), arguments);
    }
    let kind = match macro_of(name, arguments.len()) {
        Some((macro_kind, count)) => ExprKind::Macro(macro_kind, macro_variables(arguments.drain(..count))?),
        None => ExprKind::Call(CallStyle::Method, name.to_owned()),
    };
    arguments.insert(0, receiver);
    build_tree(offset, kind, arguments)
}

/// Looks up a macro by name and argument count. Also returns its number of variables.
fn macro_of(name: &str, arguments: usize) -> Option<(Macro, usize)> {
    Some(match (name, arguments) {
        ("all", 2 | 3) => (Macro::All, arguments - 1),
        ("exists", 2 | 3) => (Macro::Exists, arguments - 1),
        ("exists_one", 2 | 3) | ("existsOne", 3) => (Macro::ExistsOne, arguments - 1),
        ("filter", 2) => (Macro::Filter, 1),
        ("map", 2 | 3) => (Macro::Map, 1),
        ("transformList", 3 | 4) => (Macro::Map, 2),
        ("transformMap", 3 | 4) => (Macro::TransformMap, 2),
        ("transformMapEntry", 3 | 4) => (Macro::TransformMapEntry, 2),
        ("sortBy", 2) => (Macro::SortBy, 1),
        ("optMap", 2) => (Macro::OptMap, 1),
        ("optFlatMap", 2) => (Macro::OptFlatMap, 1),
        _ => return None,
    })
}

fn macro_variables(arguments: impl Iterator<Item = Tree>) -> Result<Vec<String>, Issue> {
    let mut names = Vec::new();
    for Tree { expr, .. } in arguments {
        let ExprKind::Ident(name) = expr.kind else {
            return Err(Issue::new(expr.offset, "argument must be a simple name"));
        };
        if names.contains(&name) {
            return Err(Issue::new(
                expr.offset,
                format!("duplicate variable name: {name}"),
            ));
        }
        names.push(name);
    }
    Ok(names)
}

fn is_reserved(name: &str) -> bool {
    RESERVED.split(' ').any(|word| word == name)
}

/// Converts an escaped CEL identifier back to the field name. Special characters are escaped as `__dot__`, `__dash__`,
/// `__slash__` and `__underscores__`. A reserved word is enclosed in double underscores, as in `__namespace__`.
fn unescape(name: &str) -> String {
    let inner = name.strip_prefix("__").and_then(|rest| rest.strip_suffix("__"));
    if let Some(word) = inner.filter(|inner| is_reserved(inner)) {
        return word.to_owned();
    }
    name.replace("__dot__", ".")
        .replace("__dash__", "-")
        .replace("__slash__", "/")
        .replace("__underscores__", "__")
}
