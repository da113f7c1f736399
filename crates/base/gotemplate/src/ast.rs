//! The parse tree. Every `offset` is a byte position in the source.

use std::collections::BTreeMap;

use crate::functions::Function;

/// Templates by name. The text outside any `define` has the empty name.
pub(crate) type Templates = BTreeMap<Vec<u8>, Vec<Node>>;

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) offset: usize,
    pub(crate) kind: NodeKind,
}

#[derive(Debug)]
pub(crate) enum NodeKind {
    Text(String),
    Action(Pipeline),
    If(Block),
    With(Block),
    /// Has exactly one branch.
    Range(Block),
    Template(Vec<u8>, Option<Pipeline>),
    Break,
    Continue,
}

/// An `if`, `with` or `range`: its first branch and any `else if` or `else with` branches, then the `else` body.
#[derive(Debug, Default)]
pub(crate) struct Block {
    pub(crate) branches: Vec<(Pipeline, Vec<Node>)>,
    pub(crate) else_body: Vec<Node>,
}

/// A variable's ID, which the parser assigns to each distinct name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Variable(pub(crate) usize);

impl Variable {
    /// `$`, the data of the template.
    pub(crate) const ROOT: Self = Self(0);
}

#[derive(Debug)]
pub(crate) struct Pipeline {
    pub(crate) offset: usize,
    pub(crate) variables: Vec<Variable>,
    /// Whether the variables are assigned (`=`) rather than declared (`:=`).
    pub(crate) is_assignment: bool,
    pub(crate) commands: Vec<Command>,
}

#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) head: Operand,
    pub(crate) arguments: Vec<Operand>,
}

/// A term and the fields that follow it. `.a.b` is the term dot with two fields.
#[derive(Debug)]
pub(crate) struct Operand {
    pub(crate) offset: usize,
    pub(crate) term: Term,
    pub(crate) fields: Vec<String>,
}

#[derive(Debug)]
pub(crate) enum Term {
    Dot,
    Nil,
    Bool(bool),
    Int(i64),
    Float(f64),
    /// An integer between the largest `int64` and the largest `uint64`: usable as a `float64` argument only.
    LargeUint(f64),
    String(Vec<u8>),
    Variable(Variable),
    Function(&'static Function),
    Pipeline(Box<Pipeline>),
}
