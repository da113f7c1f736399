//! A recursive-descent parser for one boolean SQL expression over the columns of `resources`. It takes the JSON
//! operators of PostgreSQL, MySQL and SQLite alike.

use serde_json::Value;

use super::lexer::{Token, tokenize};
use crate::expression::{Column, Operand, Predicate, Type, compare, unify};
use crate::path::{self, FieldPath, Step};

const MAX_DEPTH: usize = 24;
const MAX_VALUES: usize = 5_000;
const MAX_ARGUMENTS: usize = 16;
const MAX_PATTERN_BYTES: usize = 4_096;
const COMPARISONS: [(&str, &str); 8] = [
    ("=", "="),
    ("==", "="),
    ("<>", "<>"),
    ("!=", "<>"),
    ("<", "<"),
    ("<=", "<="),
    (">", ">"),
    (">=", ">="),
];

type Parsed<T> = Result<T, String>;

/// Parses a condition, and binds the values to its `?` placeholders in order.
pub(super) fn predicate(text: &str, values: Vec<Value>) -> Parsed<Predicate> {
    parse_all(text, values)?.into_predicate()
}

pub(crate) fn operand(text: &str) -> Parsed<Operand> {
    parse_all(text, Vec::new())?.into_operand()
}

fn parse_all(text: &str, values: Vec<Value>) -> Parsed<Node> {
    let count: usize = values.iter().map(|value| path::elements(value).len()).sum();
    if count > MAX_VALUES {
        return Err(format!("{count} parameter values, the limit is {MAX_VALUES}"));
    }
    let mut parser = Parser {
        tokens: tokenize(text)?.into_iter().peekable(),
        values: values.into_iter(),
        depth: 0,
    };
    let node = parser.or()?;
    match (parser.next(), parser.values.len()) {
        (Token::End, 0) => Ok(node),
        (Token::End, unused) => Err(format!("there are {unused} more parameters than ? placeholders")),
        (token, _) => Err(format!("unexpected {}", token.describe())),
    }
}

/// A parsed subexpression: a predicate or an operand.
enum Node {
    Predicate(Predicate),
    Operand(Operand),
    Boolean(bool),
    List(Vec<Operand>),
}

impl Node {
    fn into_predicate(self) -> Parsed<Predicate> {
        match self {
            Self::Predicate(predicate) => Ok(predicate),
            Self::Boolean(true) => Ok(Predicate::And(Vec::new())),
            Self::Boolean(false) => Ok(Predicate::Or(Vec::new())),
            Self::Operand(_) | Self::List(_) => Err("expected a condition, found a value".into()),
        }
    }

    fn into_operand(self) -> Parsed<Operand> {
        match self {
            Self::Operand(operand) => Ok(operand),
            Self::Boolean(flag) => Ok(Operand::Text(flag.to_string())),
            Self::Predicate(_) => Err("expected a value, found a condition".into()),
            Self::List(_) => Err("a list may only follow IN".into()),
        }
    }

    fn from_json(value: Value) -> Parsed<Self> {
        Ok(match value {
            Value::Null => Self::Operand(Operand::Null),
            Value::Bool(flag) => Self::Boolean(flag),
            Value::Number(number) => Self::Operand(
                number
                    .as_f64()
                    .map(crate::compare::check_exact_bound)
                    .transpose()?
                    .map_or(Operand::Null, Operand::Number),
            ),
            Value::String(text) if text.contains('\0') => {
                return Err("a parameter holds a NUL character".into());
            }
            Value::String(text) => Self::Operand(Operand::Text(text)),
            Value::Array(items) => Self::List(
                items
                    .into_iter()
                    .map(|item| Self::from_json(item)?.into_operand())
                    .collect::<Parsed<_>>()?,
            ),
            Value::Object(_) => return Err("a parameter is a JSON object".into()),
        })
    }
}

struct Parser {
    tokens: std::iter::Peekable<std::vec::IntoIter<Token>>,
    values: std::vec::IntoIter<Value>,
    depth: usize,
}

impl Parser {
    fn or(&mut self) -> Parsed<Node> {
        self.parse_joined("or", Self::and, Predicate::Or)
    }

    fn and(&mut self) -> Parsed<Node> {
        self.parse_joined("and", Self::not, Predicate::And)
    }

    fn parse_joined(
        &mut self,
        word: &str,
        part: fn(&mut Self) -> Parsed<Node>,
        join: fn(Vec<Predicate>) -> Predicate,
    ) -> Parsed<Node> {
        let first = part(self)?;
        let mut rest = Vec::new();
        while self.consume(word) {
            rest.push(part(self)?.into_predicate()?);
        }
        if rest.is_empty() {
            return Ok(first);
        }
        rest.insert(0, first.into_predicate()?);
        Ok(Node::Predicate(join(rest)))
    }

    /// Every recursion passes through here, so this bounds the depth.
    fn not(&mut self) -> Parsed<Node> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(format!("the expression is nested more than {MAX_DEPTH} deep"));
        }
        let node = if self.consume("not") {
            Node::Predicate(negate(true, self.not()?.into_predicate()?))
        } else {
            self.comparison()?
        };
        self.depth -= 1;
        Ok(node)
    }

    fn comparison(&mut self) -> Parsed<Node> {
        let left = self.postfix()?;
        if let Some((_, operator)) = COMPARISONS.into_iter().find(|(symbol, _)| self.consume(symbol)) {
            return compare(left.into_operand()?, operator, self.operand()?).map(Node::Predicate);
        }
        if self.consume("is") {
            let negated = self.consume("not");
            self.expect("null")?;
            return Ok(Node::Predicate(negate(
                negated,
                Predicate::IsNull(left.into_operand()?),
            )));
        }
        let negated = self.consume("not");
        let predicate = if self.consume("in") {
            self.in_list(left.into_operand()?)?
        } else if self.consume("like") {
            Predicate::Like(left.into_operand()?.convert(Type::Text)?, self.pattern()?)
        } else if self.consume("ilike") {
            Predicate::Like(
                function_call("lower", vec![left.into_operand()?])?,
                self.pattern()?.to_ascii_lowercase(),
            )
        } else if self.consume("between") {
            let (value, low) = (left.into_operand()?, self.operand()?);
            self.expect("and")?;
            Predicate::And(vec![
                compare(value.clone(), ">=", low)?,
                compare(value, "<=", self.operand()?)?,
            ])
        } else if negated {
            return Err("expected IN, LIKE, ILIKE or BETWEEN after NOT".into());
        } else {
            return Ok(left);
        };
        Ok(Node::Predicate(negate(negated, predicate)))
    }

    fn in_list(&mut self, left: Operand) -> Parsed<Predicate> {
        let mut operands = match self.primary()? {
            Node::List(operands) => operands,
            node @ (Node::Predicate(_) | Node::Operand(_) | Node::Boolean(_)) => vec![node.into_operand()?],
        };
        if operands.is_empty() {
            return Ok(Predicate::Or(Vec::new()));
        }
        operands.insert(0, left);
        let mut operands = unify(operands)?;
        Ok(Predicate::In(operands.remove(0), operands))
    }

    fn pattern(&mut self) -> Parsed<String> {
        let Operand::Text(pattern) = self.operand()? else {
            return Err("LIKE needs a string or a parameter as its pattern".into());
        };
        if (pattern.len() - pattern.trim_end_matches('\\').len()) % 2 == 1 {
            return Err("a LIKE pattern ends with the escape character".into());
        }
        if pattern.len() > MAX_PATTERN_BYTES {
            return Err(format!("a LIKE pattern is longer than {MAX_PATTERN_BYTES} bytes"));
        }
        Ok(pattern)
    }

    fn operand(&mut self) -> Parsed<Operand> {
        self.postfix()?.into_operand()
    }

    fn postfix(&mut self) -> Parsed<Node> {
        let mut node = self.primary()?;
        loop {
            node = Node::Operand(if self.consume("->") || self.consume("->>") {
                extend_json_path(
                    node.into_operand()?,
                    arrow_steps(self.primary()?.into_operand()?)?,
                )?
            } else if self.consume("#>") || self.consume("#>>") {
                extend_json_path(
                    node.into_operand()?,
                    path_literal_steps(self.primary()?.into_operand()?)?,
                )?
            } else if self.consume("::") {
                self.cast(node.into_operand()?)?
            } else {
                return Ok(node);
            });
        }
    }

    fn cast(&mut self, operand: Operand) -> Parsed<Operand> {
        let name = self.word()?;
        operand.convert(match name.as_str() {
            "text" | "varchar" | "char" | "json" | "jsonb" | "bool" | "boolean" => Type::Text,
            "int" | "integer" | "bigint" | "signed" | "unsigned" | "decimal" | "numeric" | "real"
            | "float" => Type::Number,
            "timestamp" | "timestamptz" | "datetime" => Type::Time,
            _ => {
                return Err(format!(
                    "a cast to {name:?} is not supported: use text, numeric or timestamp"
                ));
            }
        })
    }

    fn primary(&mut self) -> Parsed<Node> {
        match self.next() {
            Token::Text(text) => Ok(Node::Operand(Operand::Text(text))),
            Token::Number(number) => Ok(Node::Operand(Operand::Number(number))),
            Token::Placeholder => Node::from_json(
                self.values
                    .next()
                    .ok_or("there are more ? placeholders than parameters")?,
            ),
            Token::Symbol("(") => {
                let first = self.or()?;
                if self.consume(")") {
                    Ok(first)
                } else {
                    self.list(first).map(Node::List)
                }
            }
            Token::Word(word) => self.column_or_call(word),
            token @ (Token::Symbol(_) | Token::End) => {
                Err(format!("expected a value, found {}", token.describe()))
            }
        }
    }

    /// The values up to a closing parenthesis.
    fn list(&mut self, first: Node) -> Parsed<Vec<Operand>> {
        let mut operands = vec![first.into_operand()?];
        while self.consume(",") {
            operands.push(self.or()?.into_operand()?);
        }
        self.expect(")")?;
        Ok(operands)
    }

    fn column_or_call(&mut self, mut word: String) -> Parsed<Node> {
        if word == "resources" && self.consume(".") {
            word = self.word()?;
        }
        Ok(Node::Operand(match word.as_str() {
            "true" | "false" => return Ok(Node::Boolean(word == "true")),
            "select" | "exists" | "with" => return Err("subqueries are not supported".into()),
            "null" | "events" | "event_resource_versions" => Operand::Null,
            "cast" => {
                self.expect("(")?;
                let operand = self.or()?.into_operand()?;
                self.expect("as")?;
                let operand = self.cast(operand)?;
                self.expect(")")?;
                operand
            }
            name if self.consume("(") => {
                let first = if self.consume(")") { None } else { Some(self.or()?) };
                function_call(name, first.map_or(Ok(Vec::new()), |first| self.list(first))?)?
            }
            name => Operand::Column(
                Column::from_name(name)
                    .ok_or_else(|| format!("unknown column {name:?}; the columns are {}", Column::names()))?,
            ),
        }))
    }

    fn next(&mut self) -> Token {
        self.tokens.next().unwrap_or(Token::End)
    }

    fn word(&mut self) -> Parsed<String> {
        let token = self.next();
        if let Token::Word(word) = token {
            Ok(word)
        } else {
            Err(format!("expected a name, found {}", token.describe()))
        }
    }

    /// Consumes this keyword or symbol if it comes next.
    fn consume(&mut self, expected: &str) -> bool {
        let is_expected = |token: &Token| match token {
            Token::Word(word) => word == expected,
            Token::Symbol(symbol) => *symbol == expected,
            Token::Text(_) | Token::Number(_) | Token::Placeholder | Token::End => false,
        };
        self.tokens.next_if(is_expected).is_some()
    }

    fn expect(&mut self, expected: &str) -> Parsed<()> {
        if self.consume(expected) {
            Ok(())
        } else {
            Err(format!("expected {expected:?}, found {}", self.next().describe()))
        }
    }
}

fn negate(negated: bool, predicate: Predicate) -> Predicate {
    if negated {
        Predicate::Not(Box::new(predicate))
    } else {
        predicate
    }
}

/// The allowlist of functions.
fn function_call(name: &str, arguments: Vec<Operand>) -> Parsed<Operand> {
    let text = |operand: &Operand| operand.clone().convert(Type::Text).map(Box::new);
    match (name, arguments.as_slice()) {
        ("lower", [argument]) => text(argument).map(Operand::Lower),
        ("upper", [argument]) => text(argument).map(Operand::Upper),
        ("length", [argument]) => text(argument).map(Operand::Length),
        ("json_unquote", [argument]) => Ok(argument.clone()),
        ("json_extract", [json, path]) => extend_json_path(json.clone(), arrow_steps(path.clone())?),
        ("coalesce", [_, _, ..]) if arguments.len() <= MAX_ARGUMENTS => {
            unify(arguments).map(Operand::Coalesce)
        }
        _ => Err(format!(
            "function {name:?} with {} arguments is not supported; use lower(x), upper(x), length(x), coalesce(x, y), \
             json_extract(x, path) or json_unquote(x)",
            arguments.len()
        )),
    }
}

fn extend_json_path(json: Operand, steps: Vec<Step>) -> Parsed<Operand> {
    if let Operand::Field(path) = &json {
        FieldPath::from_steps([path.steps(), &steps].concat()).map(Operand::Field)
    } else if json == Operand::Column(Column::Object) {
        FieldPath::from_steps(steps).map(Operand::Field)
    } else {
        Err("JSON operators apply to the column object only".into())
    }
}

/// The right side of `->`: a key, an index, or a path that starts with `$`.
fn arrow_steps(operand: Operand) -> Parsed<Vec<Step>> {
    if let Operand::Number(number) = operand {
        let index = number
            .to_string()
            .parse()
            .map_err(|_| format!("{number} is not an index up to 65535"))?;
        return Ok(vec![Step::Index(index)]);
    }
    let Operand::Text(text) = operand else {
        return Err("a JSON key must be a string, a number or a parameter".into());
    };
    match text
        .strip_prefix('$')
        .filter(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    {
        Some(rest) => path::steps(rest),
        None => Ok(vec![Step::Key(text)]),
    }
}

/// The right side of `#>`: `{a,0,b}`.
fn path_literal_steps(operand: Operand) -> Parsed<Vec<Step>> {
    if let Operand::Text(text) = operand
        && let Some(list) = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'))
    {
        let step = |part: &str| {
            part.parse()
                .map_or_else(|_| Step::Key(part.trim_matches('"').to_owned()), Step::Index)
        };
        return Ok(list.split_terminator(',').map(str::trim).map(step).collect());
    }
    Err("#> and #>> need a path such as '{spec,replicas}'".into())
}
