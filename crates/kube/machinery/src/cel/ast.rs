//! The CEL syntax tree, and issues with their source positions.

/// A node. Each has a token of its own, so its place also tells it from all others.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Expr {
    /// In bytes from the start.
    pub(super) at: usize,
    pub(super) form: Form,
    /// Operands, arguments or items; a method's receiver comes first.
    pub(super) parts: Vec<Expr>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Form {
    Literal(Literal),
    Ident(String),
    /// A field of its one part.
    Select(Access, String),
    /// A function, or an operator under its name in the language's definition: `_+_`, `_[_]`, `@in`.
    Call(Style, String),
    /// With its variables. The parts are what it ranges over, perhaps a filter, and the body.
    Macro(Macro, Vec<String>),
    List,
    /// Keys and values take turns.
    Map,
    /// An item or a value that is left out if its optional part has none: `[?a]`, `{?k: a}`.
    IfPresent,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Literal {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    Text(String),
    Bytes(Vec<u8>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// `a.b`
    Plain,
    /// `a.?b`
    Optional,
    /// `has(a.b)`
    Test,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    Function,
    Method,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Macro {
    All,
    Exists,
    ExistsOne,
    Filter,
    /// Also `transformList`.
    Map,
    TransformMap,
    TransformMapEntry,
    SortBy,
    OptMap,
    OptFlatMap,
}

impl Expr {
    pub(super) fn literal(&self) -> Option<&Literal> {
        let Form::Literal(literal) = &self.form else {
            return None;
        };
        Some(literal)
    }

    pub(super) fn text(&self) -> Option<&str> {
        let Literal::Text(text) = self.literal()? else {
            return None;
        };
        Some(text)
    }

    /// Whether it is a literal, or a list or map of such.
    pub(super) fn is_constant(&self) -> bool {
        matches!(self.form, Form::Literal(_) | Form::List | Form::Map)
            && self.parts.iter().all(Self::is_constant)
    }

    /// Of a macro: its range, its filter if it has one, and its body.
    pub(super) fn comprehension(&self) -> (&Self, Option<&Self>, &Self) {
        let last = self.parts.len() - 1;
        (&self.parts[0], self.parts[1..last].first(), &self.parts[last])
    }

    /// Itself and all below it.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &Self> {
        let mut left = vec![self];
        std::iter::from_fn(move || left.pop().inspect(|node| left.extend(&node.parts)))
    }
}

/// Something that is wrong at a place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Issue {
    pub(super) at: usize,
    pub(super) message: String,
}

impl Issue {
    pub(super) fn new(at: usize, message: impl Into<String>) -> Self {
        Self {
            at,
            message: message.into(),
        }
    }

    pub(super) fn syntax(at: usize, what: impl std::fmt::Display) -> Self {
        Self::new(at, format!("Syntax error: {what}"))
    }

    /// With its line and column, and the line itself unless that is long.
    pub(super) fn render(&self, source: &str) -> String {
        let before = &source[..self.at];
        let start = before.rfind('\n').map_or(0, |end| end + 1);
        let (row, column) = (before.matches('\n').count() + 1, before[start..].chars().count());
        let head = format!("ERROR: <input>:{row}:{}: {}", column + 1, self.message);
        match source[start..].lines().next().filter(|line| line.len() <= 1_024) {
            Some(line) => format!(
                "{head}\n | {}\n | {}^",
                line.replace('\t', " "),
                ".".repeat(column)
            ),
            None => head,
        }
    }
}
