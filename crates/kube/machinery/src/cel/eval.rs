//! The CEL evaluator: variables, macros and short-circuiting operators.

use std::rc::Rc;

use serde_json::Value;

use super::ast::{Access, Expr, ExprKind, Macro};
use super::functions::{self, apply_operator, fail};
use super::meter::{Budget, Meter};
use super::parse::MAX_DEPTH;
use super::value::{Val, find_type_name, values_equal};
use super::{Binding, CelError, Environment, Program, costs};
use crate::schema::Schema;

/// Functions that do not traverse lists and maps.
const NON_TRAVERSING_FUNCTIONS: [&str; 9] = [
    "size",
    "dyn",
    "type",
    "hasValue",
    "value",
    "optional.of",
    "optional.ofNonZeroValue",
    "first",
    "last",
];

type EvalResult<'a> = Result<Val<'a>, CelError>;

pub(super) fn evaluate(
    program: &Program,
    variables: &[(&str, Binding<'_>)],
    schema: Option<&Schema>,
    budget: &mut Budget,
) -> Result<Value, CelError> {
    let bindings = variables.iter().map(|(name, binding)| {
        let value = match binding {
            Binding::Value(value) => Val::from_json(value, schema),
            Binding::Optional(None) => Val::Optional(None),
            Binding::Optional(Some(value)) => Val::optional_of(Val::from_json(value, schema)),
        };
        (*name, value)
    });
    run(program, bindings.collect(), None, budget).map(Val::into_json)
}

/// Evaluates an expression, and charges for the full size of its result.
pub(super) fn run<'a>(
    program: &'a Program,
    bindings: Vec<(&'a str, Val<'a>)>,
    environment: Option<&mut Environment<'a>>,
    budget: &mut Budget,
) -> EvalResult<'a> {
    let mut evaluator = Evaluator {
        bindings,
        environment,
        meter: Meter::new(budget, &program.patterns),
    };
    let output = evaluator.eval(&program.root)?;
    evaluator.meter.charge_traversal(&output)?;
    // Limit the depth of the result. It may be stored in a variable, and each later expression could nest it deeper.
    if output.is_deeper_than(MAX_DEPTH) {
        return fail(format!("a value may not nest deeper than {MAX_DEPTH} levels"));
    }
    Ok(output)
}

struct Evaluator<'a, 'b> {
    bindings: Vec<(&'a str, Val<'a>)>,
    environment: Option<&'b mut Environment<'a>>,
    meter: Meter<'b>,
}

/// A macro's partial result.
#[derive(Default)]
struct Accumulator<'a> {
    /// The collected elements, with keys if the result is a map or is sorted.
    collected: Vec<(Val<'a>, Val<'a>)>,
    /// Whether an element has short-circuited `all` or `exists`.
    has_short_circuited: bool,
    /// The first error, which is discarded if a later element short-circuits.
    first_error: Option<CelError>,
}

fn as_bool(value: Val<'_>) -> Result<bool, CelError> {
    if let Val::Bool(boolean) = value {
        Ok(boolean)
    } else {
        Err(CelError::NoOverload)
    }
}

fn optional_value(value: Val<'_>) -> Result<Option<Val<'_>>, CelError> {
    let Val::Optional(inner) = value else {
        return Err(CelError::NoOverload);
    };
    Ok(inner.map(Rc::unwrap_or_clone))
}

impl<'a> Evaluator<'a, '_> {
    /// Evaluates an expression. Each recursive case is a separate function, to keep stack frames small.
    fn eval(&mut self, expr: &'a Expr) -> EvalResult<'a> {
        let children = expr.children.as_slice();
        let output = match &expr.kind {
            ExprKind::Literal(literal) => Ok(Val::literal(literal)),
            ExprKind::Ident(name) => self.eval_variable(name),
            ExprKind::Select(access, field) => self.eval_select(&children[0], *access, field),
            ExprKind::Call(_, name) => match (name.as_str(), children) {
                ("_&&_" | "_||_", _) => self.eval_logical(name, children),
                ("_?_:_", [test, then, otherwise]) => self
                    .eval_bool(test)
                    .and_then(|is_true| self.eval(if is_true { then } else { otherwise })),
                ("or" | "orValue", [first, other]) => self.eval_optional_or(name, first, other),
                _ => self.call(name, children),
            },
            ExprKind::Macro(macro_kind, variables) => self
                .eval(&children[0])
                .and_then(|range| self.eval_comprehension(expr, *macro_kind, variables, range)),
            ExprKind::List => self.eval_list(expr),
            ExprKind::Map => self.eval_map(expr),
            ExprKind::OptionalElement => self.eval(&children[0]),
        };
        self.meter.charge_result(output.as_ref().ok()).and(output)
    }

    fn eval_bool(&mut self, expr: &'a Expr) -> Result<bool, CelError> {
        self.eval(expr).and_then(as_bool)
    }

    fn eval_variable(&mut self, name: &str) -> EvalResult<'a> {
        if let Some((_, value)) = self.bindings.iter().rfind(|(declared, _)| *declared == name) {
            return self.meter.charge_cost(1).map(|()| value.clone());
        }
        find_type_name(name).map_or_else(
            || fail(format!("no such attribute(s): {name}")),
            |kind| Ok(Val::Type(kind)),
        )
    }

    /// Evaluates the operand of a field selection.
    fn select_operand(&mut self, operand: &'a Expr, field: &str) -> EvalResult<'a> {
        if let (Some(environment), ExprKind::Ident(name)) = (&mut self.environment, &operand.kind)
            && name == "variables"
            && self.bindings.iter().all(|(declared, _)| declared != name)
        {
            return environment.variables_with(field);
        }
        self.eval(operand)
    }

    fn eval_select(&mut self, operand: &'a Expr, access: Access, field: &str) -> EvalResult<'a> {
        let operand = self.select_operand(operand, field)?;
        let container = if let Val::Optional(inner) = &operand {
            inner.as_deref()
        } else {
            Some(&operand)
        };
        self.meter.charge_steps(container.map_or(0, Val::lookup_cost))?;
        self.meter.charge_cost((access != Access::PresenceTest).into())?;
        let field_value = container.and_then(|container| container.field(field));
        match (access, operand) {
            (Access::PresenceTest, _) => Ok(Val::Bool(field_value.is_some())),
            (Access::Optional, _) | (Access::Plain, Val::Optional(_)) => Ok(Val::optional(field_value)),
            (Access::Plain, _) => field_value.map_or_else(|| fail(format!("no such key: {field}")), Ok),
        }
    }

    /// Evaluates `&&` and `||`. An operand that determines the result suppresses an error in the other.
    fn eval_logical(&mut self, name: &str, sides: &'a [Expr]) -> EvalResult<'a> {
        let short_circuit_value = name == "_||_";
        let mut fallback_result = Ok(!short_circuit_value);
        for side in sides {
            let operand_result = self.eval_bool(side);
            if operand_result == Ok(short_circuit_value)
                || operand_result.as_ref().is_err_and(CelError::aborts_evaluation)
            {
                return operand_result.map(Val::Bool);
            }
            fallback_result = fallback_result.and(operand_result);
        }
        fallback_result.map(Val::Bool)
    }

    /// Evaluates `or` and `orValue`.
    fn eval_optional_or(&mut self, name: &str, first: &'a Expr, other: &'a Expr) -> EvalResult<'a> {
        match optional_value(self.eval(first)?)? {
            Some(value) if name == "or" => Ok(Val::optional_of(value)),
            Some(value) => Ok(value),
            None => self.eval(other),
        }
    }

    /// Evaluates a list item or map value. Returns `None` for an empty optional element.
    fn eval_element(&mut self, expr: &'a Expr) -> Result<Option<Val<'a>>, CelError> {
        let value = self.eval(expr)?;
        self.meter.charge_steps(1)?;
        if expr.kind == ExprKind::OptionalElement {
            optional_value(value)
        } else {
            Ok(Some(value))
        }
    }

    fn eval_list(&mut self, expr: &'a Expr) -> EvalResult<'a> {
        self.meter.charge_cost(if expr.is_constant() {
            0
        } else {
            costs::LIST_CREATION
        })?;
        let mut list = Vec::with_capacity(expr.children.len());
        for item in &expr.children {
            list.extend(self.eval_element(item)?);
        }
        Ok(Val::list(list))
    }

    fn eval_map(&mut self, expr: &'a Expr) -> EvalResult<'a> {
        self.meter.charge_cost(if expr.is_constant() {
            0
        } else {
            costs::MAP_CREATION
        })?;
        let mut map = Vec::new();
        for [key, value] in expr.children.as_chunks().0 {
            if let (key, Some(value)) = (self.eval(key)?, self.eval_element(value)?) {
                self.insert(&mut map, key, value)?;
            }
        }
        Ok(Val::Map(Rc::new(map)))
    }

    /// Sets an entry, and returns whether its key is new.
    fn insert(
        &mut self,
        map: &mut Vec<(Val<'a>, Val<'a>)>,
        key: Val<'a>,
        value: Val<'a>,
    ) -> Result<bool, CelError> {
        let (key_size, old_len) = (self.meter.charge_traversal(&key)?, map.len());
        self.meter.charge_steps(key_size * old_len / 16)?;
        map.retain(|(existing, _)| !values_equal(existing, &key));
        map.push((key, value));
        Ok(map.len() > old_len)
    }

    fn eval_comprehension(
        &mut self,
        expr: &'a Expr,
        macro_kind: Macro,
        variables: &'a [String],
        mut range: Val<'a>,
    ) -> EvalResult<'a> {
        if matches!(macro_kind, Macro::OptMap | Macro::OptFlatMap) {
            range = Val::list(Vec::from_iter(optional_value(range)?));
        }
        let (loop_cost, outer_scope_len, mut accumulator) = (
            costs::macro_cost(macro_kind),
            self.bindings.len(),
            Accumulator::default(),
        );
        self.meter.charge_cost(1)?;
        for (key, value) in range.entries().ok_or(CelError::NoOverload)? {
            self.meter.charge_result(Some(&value))?;
            let first = if variables.len() == 1 && range.is_list() {
                value.clone()
            } else {
                key
            };
            self.bindings
                .extend(variables.iter().map(String::as_str).zip([first.clone(), value]));
            let (body_result, old_len) = (self.eval_body(expr), accumulator.collected.len());
            self.bindings.truncate(outer_scope_len);
            if let Some(body_result) = body_result {
                self.accumulate(macro_kind, first, body_result, &mut accumulator)?;
            }
            self.meter.charge_cost(
                loop_cost.per_element
                    + if accumulator.collected.len() > old_len {
                        loop_cost.per_result
                    } else {
                        0
                    },
            )?;
            if accumulator.has_short_circuited {
                break;
            }
        }
        self.finish_comprehension(macro_kind, accumulator)
    }

    /// Evaluates a macro's body. Returns `None` if the filter rejects the element.
    fn eval_body(&mut self, expr: &'a Expr) -> Option<EvalResult<'a>> {
        let (_, filter, body) = expr.comprehension();
        match filter.map_or(Ok(true), |filter| self.eval_bool(filter)) {
            Ok(is_included) => is_included.then(|| self.eval(body)),
            Err(error) => Some(Err(error)),
        }
    }

    /// Adds the result of one iteration to the accumulator.
    fn accumulate(
        &mut self,
        macro_kind: Macro,
        first: Val<'a>,
        body_result: EvalResult<'a>,
        accumulator: &mut Accumulator<'a>,
    ) -> Result<(), CelError> {
        match macro_kind {
            Macro::All | Macro::Exists => match body_result.and_then(as_bool) {
                Ok(is_true) => accumulator.has_short_circuited = is_true == (macro_kind == Macro::Exists),
                Err(error) if error.aborts_evaluation() => return Err(error),
                Err(error) => accumulator.first_error = accumulator.first_error.take().or(Some(error)),
            },
            Macro::ExistsOne | Macro::Filter => accumulator
                .collected
                .extend(as_bool(body_result?)?.then_some((Val::Null, first))),
            Macro::Map | Macro::TransformMap | Macro::OptMap => {
                accumulator.collected.push((first, body_result?))
            }
            Macro::OptFlatMap => accumulator
                .collected
                .extend(optional_value(body_result?)?.map(|value| (first, value))),
            Macro::SortBy => accumulator.collected.push((body_result?, first)),
            Macro::TransformMapEntry => {
                let entry_map = body_result?;
                for (key, value) in entry_map
                    .entries()
                    .filter(|_| entry_map.is_map())
                    .ok_or(CelError::NoOverload)?
                {
                    if !self.insert(&mut accumulator.collected, key.clone(), value)? {
                        return fail(format!("insert failed: key {} already exists", key.summarize()));
                    }
                }
            }
        }
        Ok(())
    }

    fn finish_comprehension(&mut self, macro_kind: Macro, accumulator: Accumulator<'a>) -> EvalResult<'a> {
        let Accumulator {
            mut collected,
            has_short_circuited,
            first_error,
        } = accumulator;
        if let Some(error) = first_error.filter(|_| !has_short_circuited) {
            return Err(error);
        }
        Ok(match macro_kind {
            Macro::All => Val::Bool(!has_short_circuited),
            Macro::Exists => Val::Bool(has_short_circuited),
            Macro::ExistsOne => Val::Bool(collected.len() == 1),
            Macro::Filter | Macro::Map => Val::list(collected.into_iter().map(|(_, value)| value).collect()),
            Macro::TransformMap | Macro::TransformMapEntry => Val::Map(Rc::new(collected)),
            Macro::OptMap | Macro::OptFlatMap => Val::optional(collected.pop().map(|(_, value)| value)),
            Macro::SortBy => {
                let (keys, items) = collected.into_iter().unzip();
                functions::sort_by_keys(items, keys, &mut self.meter)?
            }
        })
    }

    fn call(&mut self, name: &str, arguments: &'a [Expr]) -> EvalResult<'a> {
        let mut values = Vec::with_capacity(arguments.len());
        for argument in arguments {
            values.push(self.eval(argument)?);
        }
        self.apply(name, &values)
    }

    fn apply(&mut self, name: &str, values: &[Val<'a>]) -> EvalResult<'a> {
        let operands: Vec<_> = values.iter().map(Val::operand).collect();
        self.meter.charge_cost(costs::call_cost(name, &operands))?;
        if !name.starts_with(char::is_alphabetic) {
            return apply_operator(name, values, &mut self.meter)?.ok_or(CelError::NoOverload);
        }
        self.charge_operands(name, values)?;
        if let Some(environment) = &self.environment
            && let Some(output) = environment.call_authorizer_method(name, values, &mut self.meter)?
        {
            return Ok(output);
        }
        functions::call(name, values, &mut self.meter)
    }

    /// Charges for traversing a function's operands.
    fn charge_operands(&mut self, name: &str, values: &[Val<'a>]) -> Result<(), CelError> {
        if NON_TRAVERSING_FUNCTIONS.contains(&name) {
            let texts = values.iter().filter_map(Val::as_text);
            return self.meter.charge_steps(texts.map(|text| text.len() / 64).sum());
        }
        let operand_sizes: Vec<usize> = values
            .iter()
            .map(|value| self.meter.charge_traversal(value))
            .collect::<Result<_, _>>()?;
        match (operand_sizes.first(), operand_sizes.last()) {
            // These functions compare every pair of items, so their work is quadratic.
            (Some(first), Some(last)) if name.starts_with("sets.") || name == "distinct" => {
                self.meter.charge_steps(first * last)
            }
            _ => Ok(()),
        }
    }
}
