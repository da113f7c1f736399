//! YAML as Kubernetes tools read it: YAML 1.1 scalars (`yes` is true, `017` is fifteen), merge keys, scalar keys
//! converted to strings, and timestamps kept as strings. It is written with sorted keys and the quoting of `kubectl -o
//! yaml`. Entry points: [`parse`] and [`to_string`].

mod locate;
mod read;
mod scalar;
mod write;

#[cfg(test)]
mod tests;

use serde_json::Value;

pub use self::locate::locate;
pub use self::read::aliased_nodes;
use crate::MemoryBudget;

/// A YAML parse error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("yaml: line {line}, column {column}: {message}")]
pub struct Error {
    /// Line of the error, from 1.
    pub line: usize,
    /// Column of the error in characters, from 1.
    pub column: usize,
    pub message: String,
}

/// How duplicate keys in a mapping are handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duplicates {
    /// A duplicate is an error, as in strict decoding.
    Reject,
    /// The last value wins, as in lenient decoding.
    LastWins,
}

/// Parses all documents, skipping empty and `null` ones. Duplicate keys are an error.
///
/// # Errors
/// The input is invalid YAML, has excessive alias expansion, or has values that JSON lacks (`.inf`).
pub fn parse(text: &str) -> Result<Vec<Value>, Error> {
    parse_with(text, Duplicates::Reject, &MemoryBudget::new(usize::MAX))
}

/// Like [`parse`], with a policy for duplicate keys and a memory budget.
///
/// # Errors
/// As [`parse`], and when the budget is exceeded.
pub fn parse_with(text: &str, duplicates: Duplicates, budget: &MemoryBudget) -> Result<Vec<Value>, Error> {
    let documents = read::read_documents(text, duplicates, usize::MAX, budget);
    if documents.is_err() && text.trim_start().starts_with('{') && budget.charge_json(text.as_bytes()).is_ok()
    {
        // Concatenated JSON objects are not valid YAML, but kubectl accepts them.
        let stream = serde_json::Deserializer::from_str(text).into_iter::<Value>();
        if let Ok(values) = stream.collect::<Result<Vec<_>, _>>() {
            return Ok(values);
        }
    }
    Ok(documents?.into_iter().filter(|value| !value.is_null()).collect())
}

/// Parses the first document and ignores the rest. Returns `null` if there is none.
///
/// # Errors
/// As [`parse_with`], with the default budget.
pub fn parse_one(text: &str) -> Result<Value, Error> {
    Ok(
        read::read_documents(text, Duplicates::Reject, 1, &MemoryBudget::default())?
            .into_iter()
            .next()
            .unwrap_or(Value::Null),
    )
}

/// Writes one document, ending in a line break, without a document marker.
#[must_use]
pub fn to_string(value: &Value) -> String {
    write::write_document(value)
}
