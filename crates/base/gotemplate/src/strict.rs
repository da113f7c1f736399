//! The calls that [`Template::evaluate_strictly`](crate::Template::evaluate_strictly) rejects.

use crate::runtime::EvalError;
use crate::text;
use crate::value::Value;

/// The functions that can read the clock or random bytes. Those that format a date default to the current time.
const NONDETERMINISTIC: &str = "now ago date dateInZone date_in_zone htmlDate htmlDateInZone durationRound randAlpha \
    randAlphaNum randAscii randBytes randInt randNumeric shuffle uuidv4 encryptAES";

pub(crate) fn missing_key_message(key: &[u8]) -> String {
    format!("the key {:?} is missing", text::to_string_lossy(key))
}

/// Rejects a call that depends on time or randomness. Also rejects a call that would hide a mistake by returning a
/// zero value, such as `index` with a missing key or `int` with a non-numeric string.
pub(crate) fn check_call(function: &str, arguments: &[Value]) -> Result<(), EvalError> {
    match (function, arguments) {
        ("index", [Value::Dict(dict), Value::String(key), rest @ ..]) => {
            let value = dict.get(key).ok_or_else(|| missing_key_message(key))?;
            match rest {
                [Value::String(_), ..] if rest.len() <= crate::limits::MAX_CALL_DEPTH => {
                    check_call(function, &[&[value], rest].concat())
                }
                _ => Ok(()),
            }
        }
        ("int" | "int64" | "atoi", [Value::String(input)])
            if text::to_string_lossy(input).parse::<i64>().is_err() =>
        {
            Err(format!("{function}: the string is not an integer").into())
        }
        ("float64", [Value::String(input)]) if text::to_string_lossy(input).parse::<f64>().is_err() => {
            Err("float64: the string is not a number".into())
        }
        _ => check_deterministic(function),
    }
}

pub(crate) fn check_deterministic(function: &str) -> Result<(), EvalError> {
    if NONDETERMINISTIC.split(' ').any(|name| name == function) {
        return Err(format!("{function} is not available, because it depends on time or randomness").into());
    }
    Ok(())
}
