//! The CEL evaluator: variables, macros and short-circuiting operators.

use std::rc::Rc;

use serde_json::Value;

use super::ast::{Access, Expr, Form, Macro};
use super::functions::{self, fail, operate};
use super::meter::{Budget, Meter};
use super::parse::MAX_DEPTH;
use super::value::{Val, find_type_name, values_equal};
use super::{Binding, CelError, Environment, Program, costs};
use crate::schema::Schema;

/// Functions that do not traverse lists and maps.
const NON_TRAVERSING: [&str; 9] = [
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

type Outcome<'a> = Result<Val<'a>, CelError>;

pub(super) fn evaluate(
    program: &Program,
    variables: &[(&str, Binding<'_>)],
    schema: Option<&Schema>,
    budget: &mut Budget,
) -> Result<Value, CelError> {
    let names = variables.iter().map(|(name, binding)| {
        let value = match binding {
            Binding::Value(value) => Val::from_json(value, schema),
            Binding::Optional(None) => Val::Optional(None),
            Binding::Optional(Some(value)) => Val::some(Val::from_json(value, schema)),
        };
        (*name, value)
    });
    run(program, names.collect(), None, budget).map(Val::into_json)
}

/// Evaluates an expression, and charges for the full size of its result.
pub(super) fn run<'a>(
    program: &'a Program,
    names: Vec<(&'a str, Val<'a>)>,
    environment: Option<&mut Environment<'a>>,
    budget: &mut Budget,
) -> Outcome<'a> {
    let mut evaluator = Evaluator {
        names,
        environment,
        meter: Meter::new(budget, &program.patterns),
    };
    let output = evaluator.eval(&program.root)?;
    evaluator.meter.weigh(&output)?;
    // The result may become a variable, which the next expression wraps again.
    if output.is_deeper_than(MAX_DEPTH) {
        return fail(format!("a value may not nest deeper than {MAX_DEPTH} levels"));
    }
    Ok(output)
}

struct Evaluator<'a, 'b> {
    names: Vec<(&'a str, Val<'a>)>,
    environment: Option<&'b mut Environment<'a>>,
    meter: Meter<'b>,
}

/// A macro's partial result.
#[derive(Default)]
struct Accumulator<'a> {
    /// The collected elements, with keys if the result is a map or is sorted.
    collected: Vec<(Val<'a>, Val<'a>)>,
    /// Whether an element has short-circuited `all` or `exists`.
    is_decided: bool,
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
    fn eval(&mut self, expr: &'a Expr) -> Outcome<'a> {
        let parts = expr.parts.as_slice();
        let output = match &expr.form {
            Form::Literal(literal) => Ok(Val::literal(literal)),
            Form::Ident(name) => self.eval_variable(name),
            Form::Select(access, field) => self.eval_select(&parts[0], *access, field),
            Form::Call(_, name) => match (name.as_str(), parts) {
                ("_&&_" | "_||_", _) => self.eval_logical(name, parts),
                ("_?_:_", [test, then, otherwise]) => self
                    .eval_bool(test)
                    .and_then(|is_true| self.eval(if is_true { then } else { otherwise })),
                ("or" | "orValue", [first, other]) => self.eval_optional_or(name, first, other),
                _ => self.call(name, parts),
            },
            Form::Macro(which, variables) => self
                .eval(&parts[0])
                .and_then(|range| self.eval_comprehension(expr, *which, variables, range)),
            Form::List => self.eval_list(expr),
            Form::Map => self.eval_map(expr),
            Form::IfPresent => self.eval(&parts[0]),
        };
        self.meter.charge_result(output.as_ref().ok()).and(output)
    }

    fn eval_bool(&mut self, expr: &'a Expr) -> Result<bool, CelError> {
        self.eval(expr).and_then(as_bool)
    }

    fn eval_variable(&mut self, name: &str) -> Outcome<'a> {
        if let Some((_, value)) = self.names.iter().rfind(|(declared, _)| *declared == name) {
            return self.meter.charge(1).map(|()| value.clone());
        }
        find_type_name(name).map_or_else(
            || fail(format!("no such attribute(s): {name}")),
            |kind| Ok(Val::Type(kind)),
        )
    }

    /// Evaluates the operand of a field selection.
    fn select_operand(&mut self, operand: &'a Expr, field: &str) -> Outcome<'a> {
        if let (Some(environment), Form::Ident(name)) = (&mut self.environment, &operand.form)
            && name == "variables"
            && self.names.iter().all(|(declared, _)| declared != name)
        {
            return environment.variables_with(field);
        }
        self.eval(operand)
    }

    fn eval_select(&mut self, operand: &'a Expr, access: Access, field: &str) -> Outcome<'a> {
        let operand = self.select_operand(operand, field)?;
        let container = if let Val::Optional(inner) = &operand {
            inner.as_deref()
        } else {
            Some(&operand)
        };
        self.meter.step(container.map_or(0, Val::lookup_cost))?;
        self.meter.charge((access != Access::Test).into())?;
        let field_value = container.and_then(|container| container.field(field));
        match (access, operand) {
            (Access::Test, _) => Ok(Val::Bool(field_value.is_some())),
            (Access::Optional, _) | (Access::Plain, Val::Optional(_)) => Ok(Val::optional(field_value)),
            (Access::Plain, _) => field_value.map_or_else(|| fail(format!("no such key: {field}")), Ok),
        }
    }

    /// Evaluates `&&` and `||`. An operand that determines the result suppresses an error in the other.
    fn eval_logical(&mut self, name: &str, sides: &'a [Expr]) -> Outcome<'a> {
        let short_circuit_value = name == "_||_";
        let mut fallback_result = Ok(!short_circuit_value);
        for side in sides {
            let operand_result = self.eval_bool(side);
            if operand_result == Ok(short_circuit_value)
                || operand_result.as_ref().is_err_and(CelError::is_final)
            {
                return operand_result.map(Val::Bool);
            }
            fallback_result = fallback_result.and(operand_result);
        }
        fallback_result.map(Val::Bool)
    }

    /// Evaluates `or` and `orValue`.
    fn eval_optional_or(&mut self, name: &str, first: &'a Expr, other: &'a Expr) -> Outcome<'a> {
        match optional_value(self.eval(first)?)? {
            Some(value) if name == "or" => Ok(Val::some(value)),
            Some(value) => Ok(value),
            None => self.eval(other),
        }
    }

    /// Evaluates a list item or map value. Returns `None` for an empty optional element.
    fn eval_element(&mut self, expr: &'a Expr) -> Result<Option<Val<'a>>, CelError> {
        let value = self.eval(expr)?;
        self.meter.step(1)?;
        if expr.form == Form::IfPresent {
            optional_value(value)
        } else {
            Ok(Some(value))
        }
    }

    fn eval_list(&mut self, expr: &'a Expr) -> Outcome<'a> {
        self.meter
            .charge(if expr.is_constant() { 0 } else { costs::LIST })?;
        let mut list = Vec::with_capacity(expr.parts.len());
        for item in &expr.parts {
            list.extend(self.eval_element(item)?);
        }
        Ok(Val::list(list))
    }

    fn eval_map(&mut self, expr: &'a Expr) -> Outcome<'a> {
        self.meter
            .charge(if expr.is_constant() { 0 } else { costs::MAP })?;
        let mut map = Vec::new();
        for [key, value] in expr.parts.as_chunks().0 {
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
        let (weight, old_len) = (self.meter.weigh(&key)?, map.len());
        self.meter.step(weight * old_len / 16)?;
        map.retain(|(existing, _)| !values_equal(existing, &key));
        map.push((key, value));
        Ok(map.len() > old_len)
    }

    fn eval_comprehension(
        &mut self,
        expr: &'a Expr,
        which: Macro,
        variables: &'a [String],
        mut range: Val<'a>,
    ) -> Outcome<'a> {
        if matches!(which, Macro::OptMap | Macro::OptFlatMap) {
            range = Val::list(Vec::from_iter(optional_value(range)?));
        }
        let (loop_cost, outer_scope_len, mut accumulator) =
            (costs::for_macro(which), self.names.len(), Accumulator::default());
        self.meter.charge(1)?;
        for (key, value) in range.each().ok_or(CelError::NoOverload)? {
            self.meter.charge_result(Some(&value))?;
            let first = if variables.len() == 1 && range.is_list() {
                value.clone()
            } else {
                key
            };
            self.names
                .extend(variables.iter().map(String::as_str).zip([first.clone(), value]));
            let (body_result, old_len) = (self.eval_body(expr), accumulator.collected.len());
            self.names.truncate(outer_scope_len);
            if let Some(body_result) = body_result {
                self.accumulate(which, first, body_result, &mut accumulator)?;
            }
            self.meter.charge(
                loop_cost.per_element
                    + if accumulator.collected.len() > old_len {
                        loop_cost.per_result
                    } else {
                        0
                    },
            )?;
            if accumulator.is_decided {
                break;
            }
        }
        self.finish_comprehension(which, accumulator)
    }

    /// Evaluates a macro's body. Returns `None` if the filter rejects the element.
    fn eval_body(&mut self, expr: &'a Expr) -> Option<Outcome<'a>> {
        let (_, filter, body) = expr.comprehension();
        match filter.map_or(Ok(true), |filter| self.eval_bool(filter)) {
            Ok(is_included) => is_included.then(|| self.eval(body)),
            Err(error) => Some(Err(error)),
        }
    }

    /// Adds the result of one iteration to the accumulator.
    fn accumulate(
        &mut self,
        which: Macro,
        first: Val<'a>,
        body_result: Outcome<'a>,
        accumulator: &mut Accumulator<'a>,
    ) -> Result<(), CelError> {
        match which {
            Macro::All | Macro::Exists => match body_result.and_then(as_bool) {
                Ok(is_true) => accumulator.is_decided = is_true == (which == Macro::Exists),
                Err(error) if error.is_final() => return Err(error),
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
                let entries = body_result?;
                for (key, value) in entries
                    .each()
                    .filter(|_| entries.is_map())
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

    fn finish_comprehension(&mut self, which: Macro, accumulator: Accumulator<'a>) -> Outcome<'a> {
        let Accumulator {
            mut collected,
            is_decided,
            first_error,
        } = accumulator;
        if let Some(error) = first_error.filter(|_| !is_decided) {
            return Err(error);
        }
        Ok(match which {
            Macro::All => Val::Bool(!is_decided),
            Macro::Exists => Val::Bool(is_decided),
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

    fn call(&mut self, name: &str, arguments: &'a [Expr]) -> Outcome<'a> {
        let mut values = Vec::with_capacity(arguments.len());
        for argument in arguments {
            values.push(self.eval(argument)?);
        }
        self.apply(name, &values)
    }

    fn apply(&mut self, name: &str, values: &[Val<'a>]) -> Outcome<'a> {
        let operands: Vec<_> = values.iter().map(Val::operand).collect();
        self.meter.charge(costs::call_cost(name, &operands))?;
        if !name.starts_with(char::is_alphabetic) {
            return operate(name, values, &mut self.meter)?.ok_or(CelError::NoOverload);
        }
        self.charge_operands(name, values)?;
        if let Some(environment) = &self.environment
            && let Some(output) = environment.call(name, values, &mut self.meter)?
        {
            return Ok(output);
        }
        functions::call(name, values, &mut self.meter)
    }

    /// Charges for traversing a function's operands.
    fn charge_operands(&mut self, name: &str, values: &[Val<'a>]) -> Result<(), CelError> {
        if NON_TRAVERSING.contains(&name) {
            let texts = values.iter().filter_map(Val::as_text);
            return self.meter.step(texts.map(|text| text.len() / 64).sum());
        }
        let weights: Vec<usize> = values
            .iter()
            .map(|value| self.meter.weigh(value))
            .collect::<Result<_, _>>()?;
        match (weights.first(), weights.last()) {
            // These functions compare all pairs.
            (Some(first), Some(last)) if name.starts_with("sets.") || name == "distinct" => {
                self.meter.step(first * last)
            }
            _ => Ok(()),
        }
    }
}
