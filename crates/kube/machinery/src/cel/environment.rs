//! Evaluates CEL for admission control, where no single schema describes the variables: named values, lazily computed
//! `variables.NAME`, and an authorizer. The entry type is [`Environment`].

use std::collections::BTreeMap;
use std::rc::Rc;

use serde_json::Value;

use super::meter::{Budget, Meter};
use super::value::Val;
use super::{CelError, Program, eval};
use crate::schema::Schema;

/// The cost of an authorization check. The limit allows two per expression.
const AUTHORIZATION_CHECK_COST: u64 = 350_000;

/// The declared type of a variable.
#[derive(Debug, Clone, Copy)]
pub enum Declared<'a> {
    Dyn,
    /// A value with this schema.
    WithSchema(&'a Schema),
    /// An authorizer, whose value is `{"requestResource": CHECK}`.
    Authorizer,
}

/// The callback that decides an authorization check. It returns `{allowed, reason, error}`, or `None` if the decision
/// is not available yet. Its argument maps each method that the expression called to that method's arguments, for
/// example `{"group": [""], "resource": ["pods"], "check": ["get"]}`.
pub type Authorize<'a> = &'a dyn Fn(&Value) -> Option<&'a Value>;

/// The bindings available to expressions. It caches computed variables.
pub struct Environment<'a> {
    values: &'a [(&'a str, &'a Value)],
    variables: &'a [(String, Result<Program, CelError>)],
    authorize: Authorize<'a>,
    computed: BTreeMap<usize, Result<Val<'a>, CelError>>,
    /// The stack of variables to compute, each needed by the previous one.
    pending: Vec<usize>,
}

impl<'a> Environment<'a> {
    /// Creates an environment from named values and lazy variables. Each variable can use the earlier ones.
    pub fn new(
        values: &'a [(&'a str, &'a Value)],
        variables: &'a [(String, Result<Program, CelError>)],
        authorize: Authorize<'a>,
    ) -> Self {
        Self {
            values,
            variables,
            authorize,
            computed: BTreeMap::new(),
            pending: Vec::new(),
        }
    }

    /// Evaluates an expression. When the expression needs a variable that is not computed yet, the evaluation stops,
    /// the variable is computed, and the evaluation starts again. This avoids recursion for a long chain of variables.
    ///
    /// # Errors
    /// Those of [`Program::evaluate`], and [`CelError::Pending`] if the authorizer's decision is not available yet.
    pub fn evaluate(&mut self, program: &'a Program, budget: &mut Budget) -> Result<Value, CelError> {
        self.pending.clear();
        loop {
            let (variables, current_variable) = (self.variables, self.pending.last().copied());
            let next = current_variable.map_or(Ok(program), |index| variables[index].1.as_ref());
            let outcome = next.map_err(Clone::clone).and_then(|next| {
                let bindings = self
                    .values
                    .iter()
                    .map(|(name, value)| (*name, Val::from_json(value, None)));
                budget.with_expression_limit(|budget| eval::run(next, bindings.collect(), Some(self), budget))
            });
            if self.pending.last().copied() != current_variable {
                continue;
            }
            match (self.pending.pop(), outcome) {
                (None, outcome) => return outcome.map(Val::into_json),
                (Some(_), Err(error)) if error.aborts_evaluation() => return Err(error),
                (Some(index), outcome) => self.computed.insert(index, outcome),
            };
        }
    }

    /// Returns a `variables` map that holds only the named variable.
    pub(super) fn variables_with(&mut self, name: &str) -> Result<Val<'a>, CelError> {
        let visible = self.pending.last().copied().unwrap_or(self.variables.len());
        let Some(index) = self.variables[..visible]
            .iter()
            .rposition(|(declared, _)| declared == name)
        else {
            return Ok(Val::Map(Rc::default()));
        };
        match self.computed.get(&index) {
            Some(Ok(value)) => Ok(Val::Map(Rc::new(vec![(Val::text(name), value.clone())]))),
            Some(Err(error)) => Err(CelError::Evaluate(format!(
                "composited variable {name:?} fails to evaluate: {:.1024}",
                error.to_string()
            ))),
            None => {
                self.pending.push(index);
                Err(CelError::Pending)
            }
        }
    }

    /// Calls a method of the authorizer, a check or a decision. Returns `None` for other functions.
    pub(super) fn call_authorizer_method(
        &self,
        name: &str,
        values: &[Val<'a>],
        meter: &mut Meter<'_>,
    ) -> Result<Option<Val<'a>>, CelError> {
        let Some((receiver, arguments)) = values.split_first().filter(|(receiver, _)| receiver.is_map())
        else {
            return Ok(None);
        };
        let is_blank = |text: &Val<'_>| text.as_text().is_some_and(|text| text.trim().is_empty());
        let check_request = || {
            let entry = (Val::text(name), Val::list(arguments.to_vec()));
            Val::Map(Rc::new(
                receiver.entries().into_iter().flatten().chain([entry]).collect(),
            ))
        };
        Ok(match name {
            _ if arguments.iter().any(|argument| argument.as_text().is_none()) => None,
            "path" | "resource" if arguments.iter().any(is_blank) => {
                return Err(CelError::Evaluate(format!("{name} must not be empty")));
            }
            "serviceAccount" | "path" | "group" | "resource" | "subresource" | "namespace" | "name"
            | "fieldSelector" | "labelSelector" => Some(check_request()),
            "check" => {
                meter.charge_cost(AUTHORIZATION_CHECK_COST)?;
                let decision = (self.authorize)(&check_request().into_json()).ok_or(CelError::Pending)?;
                Some(Val::from_json(decision, None))
            }
            "allowed" | "reason" | "error" => receiver.field(name),
            "errored" => receiver.field("error").map(|error| Val::Bool(!is_blank(&error))),
            _ => None,
        })
    }
}
