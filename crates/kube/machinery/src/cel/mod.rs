//! The Common Expression Language with the libraries of Kubernetes 1.34.
//!
//! [`Program::parse`] reads an expression, [`Program::compile`] checks its types against a schema and estimates its
//! cost, [`Program::evaluate`] runs it within a [`Budget`]. Without a schema there is an [`Environment`].

mod ast;
mod check;
mod costs;
mod environment;
mod estimate;
mod eval;
mod functions;
mod lex;
mod literals;
mod meter;
mod parse;
mod signatures;
#[cfg(test)]
mod tests;
mod text;
mod types;
mod value;

use std::sync::Arc;

use serde_json::Value;

use crate::schema::Schema;
use ast::{Expr, Form};
pub use environment::{Authorize, Declared, Environment};
pub use meter::Budget;
use meter::Patterns;
use types::{Node, Type};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CelError {
    /// It does not follow the grammar, or is too long or nested too deep.
    #[error("{0}")]
    Syntax(String),
    /// It cannot be evaluated on these values.
    #[error("{0}")]
    Evaluate(String),
    /// A function or an operator was given values of types that it does not take.
    #[error("no such overload")]
    NoOverload,
    /// It takes too long.
    #[error("operation cancelled: actual cost limit exceeded")]
    TooExpensive,
    /// All evaluations for one object together take too long.
    #[error("validation failed due to running out of cost budget, no further validation rules will be run")]
    OutOfBudget,
    /// It waits for something that its [`Environment`] does not know yet.
    #[error("the authorizer has not answered")]
    Pending,
}

impl CelError {
    /// Whether it ends the whole evaluation, whatever stands beside the part that failed.
    fn is_final(&self) -> bool {
        matches!(self, Self::TooExpensive | Self::OutOfBudget | Self::Pending)
    }
}

#[derive(Debug, Clone)]
pub struct Program {
    source: String,
    root: Expr,
    /// Of the patterns that it states.
    patterns: Arc<Patterns>,
}

/// What a variable is.
#[derive(Debug, Clone, Copy)]
pub enum Binding<'a> {
    Value(&'a Value),
    /// A value that may be missing: an optional one in expressions.
    Optional(Option<&'a Value>),
}

/// What an expression will see.
#[derive(Debug, Clone, Copy)]
pub struct Scope<'a> {
    /// The shape of its variables.
    pub schema: &'a Schema,
    /// Whether they are whole objects, with `apiVersion`, `kind` and `metadata`.
    pub is_root: bool,
    pub variables: &'a [&'static str],
    /// The names of those that are optional.
    pub optional: &'a [&'static str],
}

impl<'a> Scope<'a> {
    fn node(&self) -> Node<'a> {
        Node {
            schema: self.schema,
            is_resource: self.is_root || self.schema.embedded_resource,
            is_closed: true,
        }
    }

    /// How many values of its shape fit into one request.
    pub fn max_cardinality(&self) -> u64 {
        estimate::MAX_REQUEST_BYTES / (estimate::min_bytes(self.node()) + 1)
    }
}

/// What is known of an expression before it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compiled {
    /// The name of its type, such as `bool`.
    pub result_type: &'static str,
    /// The most that Kubernetes expects one evaluation to cost.
    pub cost: u64,
}

impl Program {
    /// Compiles an expression.
    ///
    /// # Errors
    /// [`CelError::Syntax`]
    pub fn parse(text: &str) -> Result<Self, CelError> {
        let root = parse::program(text).map_err(|issue| CelError::Syntax(issue.render(text)))?;
        let searches = |node: &&Expr| matches!(&node.form, Form::Call(_, name) if matches!(&**name, "matches" | "find" | "findAll"));
        let stated = root
            .nodes()
            .filter(searches)
            .filter_map(|call| call.parts.get(1)?.text());
        let patterns = Arc::new(stated.map(|text| (text.to_owned(), Default::default())).collect());
        Ok(Self {
            source: text.to_owned(),
            root,
            patterns,
        })
    }

    /// Checks its types, and estimates its cost.
    ///
    /// # Errors
    /// What is wrong with it, in the words of a compiler.
    pub fn compile(&self, scope: &Scope<'_>) -> Result<Compiled, String> {
        let of = scope.node().declared().unwrap_or(Type::Dyn);
        let required = scope.variables.iter().map(|name| (*name, of.clone()));
        let optional = scope
            .optional
            .iter()
            .map(|name| (*name, Type::optional(of.clone())));
        let types = check::types(self, required.chain(optional).collect())?;
        Ok(Compiled {
            result_type: types[&self.root.at].name(),
            cost: estimate::cost(&self.root, scope.node(), &types),
        })
    }

    /// Why a part of it fails whatever the variables are, as `int('x')` does.
    pub fn constant_failure(&self) -> Option<String> {
        self.root.nodes().find_map(literals::failure)
    }

    /// The name of the type that it has in an [`Environment`], such as `list(string)`; `dyn` where that is not sure.
    ///
    /// # Errors
    /// What is surely wrong with it, in the words of a compiler.
    pub fn result_type_in(&self, variables: &[(&str, Declared<'_>)]) -> Result<String, String> {
        let names = variables.iter().map(|(name, declared)| match *declared {
            Declared::Dyn => (*name, Type::Dyn),
            Declared::Shaped(schema) => {
                let node = Node {
                    schema,
                    is_resource: false,
                    is_closed: false,
                };
                (*name, node.declared().unwrap_or(Type::Dyn))
            }
            Declared::Authorizer => (*name, Type::plain(check::AUTHORIZER)),
        });
        Ok(check::types(self, names.collect())?[&self.root.at].to_string())
    }

    /// Evaluates it with these variables, whose shape is the schema's. What it costs is taken from the budget.
    ///
    /// # Errors
    /// [`CelError::Evaluate`], [`CelError::NoOverload`], [`CelError::TooExpensive`] and [`CelError::OutOfBudget`]
    pub fn evaluate(
        &self,
        variables: &[(&str, Binding<'_>)],
        schema: Option<&Schema>,
        budget: &mut Budget,
    ) -> Result<Value, CelError> {
        eval::evaluate(self, variables, schema, budget)
    }

    /// Whether it speaks of a variable.
    pub fn mentions(&self, variable: &str) -> bool {
        self.root
            .nodes()
            .any(|node| matches!(&node.form, Form::Ident(name) if name == variable))
    }
}
