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
use ast::{Expr, ExprKind};
pub use environment::{Authorize, Declared, Environment};
pub use meter::Budget;
use meter::LiteralPatterns;
use types::{SchemaNode, Type};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CelError {
    /// The expression is malformed, too long or nested too deeply.
    #[error("{0}")]
    Syntax(String),
    /// Evaluation failed at run time.
    #[error("{0}")]
    Evaluate(String),
    /// No overload of a function or operator matches the argument types.
    #[error("no such overload")]
    NoOverload,
    /// The evaluation exceeded its cost limit.
    #[error("operation cancelled: actual cost limit exceeded")]
    TooExpensive,
    /// The evaluations for one object exceeded their shared budget.
    #[error("validation failed due to running out of cost budget, no further validation rules will be run")]
    OutOfBudget,
    /// The evaluation needs a value that its [`Environment`] does not have yet.
    #[error("the authorization decision is pending")]
    Pending,
}

impl CelError {
    /// Returns whether the error aborts the evaluation, so that short-circuiting cannot suppress it.
    fn aborts_evaluation(&self) -> bool {
        matches!(self, Self::TooExpensive | Self::OutOfBudget | Self::Pending)
    }
}

#[derive(Debug, Clone)]
pub struct Program {
    source: String,
    root: Expr,
    /// The cache of the expression's literal patterns.
    patterns: Arc<LiteralPatterns>,
}

/// The value of a variable.
#[derive(Debug, Clone, Copy)]
pub enum Binding<'a> {
    Value(&'a Value),
    /// A CEL optional value.
    Optional(Option<&'a Value>),
}

/// The variable declarations for compiling an expression.
#[derive(Debug, Clone, Copy)]
pub struct Scope<'a> {
    /// The schema of the variables.
    pub schema: &'a Schema,
    /// Whether the variables are whole objects, with `apiVersion`, `kind` and `metadata`.
    pub is_root: bool,
    pub variables: &'a [&'static str],
    /// The names of the optional variables.
    pub optional: &'a [&'static str],
}

impl<'a> Scope<'a> {
    fn node(&self) -> SchemaNode<'a> {
        SchemaNode {
            schema: self.schema,
            is_resource: self.is_root || self.schema.embedded_resource,
            hides_undeclared_fields: true,
        }
    }

    /// Returns how many values of this schema fit into one request.
    pub fn max_cardinality(&self) -> u64 {
        estimate::MAX_REQUEST_BYTES / (estimate::min_bytes(self.node()) + 1)
    }
}

/// The result of type checking and cost estimation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compiled {
    /// The name of its type, such as `bool`.
    pub result_type: &'static str,
    /// Kubernetes' worst-case cost estimate for one evaluation.
    pub cost: u64,
}

impl Program {
    /// Parses an expression.
    ///
    /// # Errors
    /// [`CelError::Syntax`]
    pub fn parse(text: &str) -> Result<Self, CelError> {
        let root = parse::parse_program(text).map_err(|issue| CelError::Syntax(issue.render(text)))?;
        let is_regex_call = |node: &&Expr| matches!(&node.kind, ExprKind::Call(_, name) if matches!(&**name, "matches" | "find" | "findAll"));
        let literal_patterns = root
            .nodes()
            .filter(is_regex_call)
            .filter_map(|call| call.children.get(1)?.text());
        let patterns = Arc::new(
            literal_patterns
                .map(|text| (text.to_owned(), Default::default()))
                .collect(),
        );
        Ok(Self {
            source: text.to_owned(),
            root,
            patterns,
        })
    }

    /// Type-checks the expression and estimates its cost.
    ///
    /// # Errors
    /// The compiler's error messages.
    pub fn compile(&self, scope: &Scope<'_>) -> Result<Compiled, String> {
        let variable_type = scope.node().cel_type().unwrap_or(Type::Dyn);
        let required = scope.variables.iter().map(|name| (*name, variable_type.clone()));
        let optional = scope
            .optional
            .iter()
            .map(|name| (*name, Type::optional(variable_type.clone())));
        let types = check::check_types(self, required.chain(optional).collect())?;
        Ok(Compiled {
            result_type: types[&self.root.offset].name(),
            cost: estimate::cost(&self.root, scope.node(), &types),
        })
    }

    /// Returns the error of a constant subexpression that always fails, such as `int('x')`.
    pub fn constant_failure(&self) -> Option<String> {
        self.root.nodes().find_map(literals::constant_error)
    }

    /// Returns the result type's name in an [`Environment`], such as `list(string)`, or `dyn` if it is unknown.
    ///
    /// # Errors
    /// The compiler's error messages.
    pub fn result_type_in(&self, variables: &[(&str, Declared<'_>)]) -> Result<String, String> {
        let declarations = variables.iter().map(|(name, declared)| match *declared {
            Declared::Dyn => (*name, Type::Dyn),
            Declared::WithSchema(schema) => {
                let node = SchemaNode {
                    schema,
                    is_resource: false,
                    hides_undeclared_fields: false,
                };
                (*name, node.cel_type().unwrap_or(Type::Dyn))
            }
            Declared::Authorizer => (*name, Type::simple(check::AUTHORIZER)),
        });
        Ok(check::check_types(self, declarations.collect())?[&self.root.offset].to_string())
    }

    /// Evaluates the expression with variables of the given schema, and charges the cost to the budget.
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

    /// Returns whether the expression references a variable.
    pub fn references_variable(&self, variable: &str) -> bool {
        self.root
            .nodes()
            .any(|node| matches!(&node.kind, ExprKind::Ident(name) if name == variable))
    }
}
