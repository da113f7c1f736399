//! The CEL syntax tree, and issues with their source positions.

/// A syntax tree node. Each has its own token, so its source offset identifies it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Expr {
    /// The byte offset in the source.
    pub(super) offset: usize,
    pub(super) kind: ExprKind,
    /// Operands, arguments or items; a method's receiver comes first.
    pub(super) children: Vec<Expr>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum ExprKind {
    Literal(Literal),
    Ident(String),
    /// A field selection on the only child.
    Select(Access, String),
    /// A function, or an operator under its name in the CEL specification: `_+_`, `_[_]`, `@in`.
    Call(CallStyle, String),
    /// A macro with its variables. The children are the range, an optional filter, and the body.
    Macro(Macro, Vec<String>),
    List,
    /// A map literal, whose children alternate between keys and values.
    Map,
    /// An optional list item or map entry, omitted if it has no value: `[?a]`, `{?k: a}`.
    OptionalElement,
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
    PresenceTest,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallStyle {
    Function,
    Method,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Macro {
    All,
    Exists,
    ExistsOne,
    Filter,
    /// `map` or `transformList`.
    Map,
    TransformMap,
    TransformMapEntry,
    SortBy,
    OptMap,
    OptFlatMap,
}

impl Expr {
    pub(super) fn literal(&self) -> Option<&Literal> {
        let ExprKind::Literal(literal) = &self.kind else {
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

    /// Whether it is a literal, or a list or map of constants.
    pub(super) fn is_constant(&self) -> bool {
        matches!(self.kind, ExprKind::Literal(_) | ExprKind::List | ExprKind::Map)
            && self.children.iter().all(Self::is_constant)
    }

    /// Returns a macro's range, optional filter and body.
    pub(super) fn comprehension(&self) -> (&Self, Option<&Self>, &Self) {
        let last = self.children.len() - 1;
        (
            &self.children[0],
            self.children[1..last].first(),
            &self.children[last],
        )
    }

    /// Iterates over this node and its descendants.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &Self> {
        let mut stack = vec![self];
        std::iter::from_fn(move || stack.pop().inspect(|node| stack.extend(&node.children)))
    }
}

/// A compile error at a source offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Issue {
    pub(super) offset: usize,
    pub(super) message: String,
}

impl Issue {
    pub(super) fn new(offset: usize, message: impl Into<String>) -> Self {
        Self {
            offset,
            message: message.into(),
        }
    }

    pub(super) fn syntax(offset: usize, what: impl std::fmt::Display) -> Self {
        Self::new(offset, format!("Syntax error: {what}"))
    }

    /// Formats the error with its line and column, and the source line unless that is long.
    pub(super) fn render(&self, source: &str) -> String {
        let before = &source[..self.offset];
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
