//! The `whereSQL` parameters and their gates. The text is parsed here and never reaches a database.

mod lexer;
mod parser;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use machinery::{ApiError, Cause};
use serde_json::Value;

use crate::expression::Type;
use crate::parameters::{Context, first_value};
use crate::{Operand, Predicate, invalid_parameter};

pub(crate) use parser::operand;

const WHERE_SQL: &str = "whereSQL";
const WHERE_SQL_STATEMENT: &str = "whereSQLStatement";
const WHERE_SQL_PARAM: &str = "whereSQLParam";
const WHERE_SQL_JSON_PARAMS: &str = "whereSQLJSONParams";

/// The warning for a request whose SQL is ignored because its feature gate is disabled.
pub(crate) fn disabled_gate_warning(parameters: &[(String, String)]) -> Option<String> {
    let gates = [
        (WHERE_SQL_STATEMENT, "AllowParameterizedSQLQuery"),
        (WHERE_SQL, "AllowRawSQLQuery"),
    ];
    let is_given = |name| first_value(parameters, name).is_some_and(|value| !value.is_empty());
    let (name, gate) = gates.into_iter().find(|(name, _)| is_given(name))?;
    Some(format!("{name} is ignored: it needs the feature gate {gate}"))
}

/// Returns a warning if the predicate compares two numbers that both come from stored objects. Such a comparison is
/// exact only below 2^53, and the size of the numbers cannot be checked in advance.
pub(crate) fn rounding_warning(predicate: &Predicate) -> Option<String> {
    let is_stored_number = |it: &Operand| {
        matches!(it, Operand::ToNumber(text) if !matches!(**text, Operand::Text(_) | Operand::Null))
            || matches!(it, Operand::Coalesce(_)) && it.type_of() == Type::Number
    };
    let rounds = match predicate {
        Predicate::And(parts) | Predicate::Or(parts) => return parts.iter().find_map(rounding_warning),
        Predicate::Not(inner) => return rounding_warning(inner),
        Predicate::Compare(left, _, right) => is_stored_number(left) && is_stored_number(right),
        Predicate::In(left, values) => is_stored_number(left) && values.iter().any(is_stored_number),
        Predicate::Like(..) | Predicate::IsNull(_) => false,
    };
    rounds.then(|| format!("{WHERE_SQL} compares two stored numbers, which is exact only below 2^53"))
}

/// Parses the `whereSQL` parameters. Those behind a disabled feature gate are ignored, as in Clusterpedia.
pub(crate) fn parse(
    parameters: &[(String, String)],
    context: &Context<'_>,
) -> Result<Option<Predicate>, ApiError> {
    if !context.raw_sql && !context.parameterized_sql {
        return Ok(None);
    }
    let non_empty_value = |name| first_value(parameters, name).filter(|value| !value.is_empty());
    let values = match non_empty_value(WHERE_SQL_JSON_PARAMS) {
        Some(encoded) => decode_json_params(encoded)?,
        None => parameters
            .iter()
            .filter(|(name, _)| name == WHERE_SQL_PARAM)
            .map(|(_, value)| value.as_str().into())
            .collect(),
    };
    let (name, text) = match (non_empty_value(WHERE_SQL_STATEMENT), non_empty_value(WHERE_SQL)) {
        (Some(statement), _) => (WHERE_SQL_STATEMENT, statement),
        (None, _) if !values.is_empty() => {
            let message = format!(
                "Required value: required when either {WHERE_SQL_PARAM} or {WHERE_SQL_JSON_PARAMS} was provided"
            );
            return Err(invalid_options(
                WHERE_SQL_STATEMENT,
                "FieldValueRequired",
                message,
            ));
        }
        (None, Some(raw)) if context.raw_sql => (WHERE_SQL, raw),
        (None, _) => return Ok(None),
    };
    parser::predicate(text, values)
        .map(Some)
        .map_err(|problem| invalid_parameter(name, text, problem))
}

fn decode_json_params(encoded: &str) -> Result<Vec<Value>, ApiError> {
    let invalid_params = |problem: String| {
        invalid_options(
            WHERE_SQL_JSON_PARAMS,
            "FieldValueInvalid",
            format!("Invalid value: {encoded:?}: {problem}"),
        )
    };
    let json = STANDARD
        .decode(encoded)
        .map_err(|error| invalid_params(format!("failed to decode base64 string: {error}")))?;
    serde_json::from_slice(&json).map_err(|error| {
        invalid_params(format!(
            "failed to unmarshal decoded base64 string to JSON array: {error}"
        ))
    })
}

fn invalid_options(field: &str, reason: &str, message: String) -> ApiError {
    let cause = Cause {
        reason: reason.into(),
        message,
        field: field.into(),
    };
    ApiError::invalid("clusterpedia.io", "ListOptions", "urlQuery", vec![cause])
}
