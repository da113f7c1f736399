//! JSONPath in kubectl's dialect: `.spec.containers[0].image`, `['a.b/c']`, `[?(@.type=="Ready")].status`, `[*]`,
//! `[1:3]`, `['a','b']`, `..name`; and templates with `{range …}{end}`.

mod find;
mod parse;
mod template;
#[cfg(test)]
mod tests;

use serde_json::Value;

pub use parse::check_action;
pub use template::Template;

/// The maximum number of final or intermediate results of one path.
const MAX_RESULTS: usize = 100_000;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JsonPathError {
    /// The JSONPath is malformed.
    #[error("{0}")]
    Syntax(String),
    /// The path cannot be evaluated on the value.
    #[error("{0}")]
    Evaluate(String),
}

#[derive(Debug, Clone, PartialEq)]
pub struct JsonPath {
    steps: Vec<Step>,
}

#[derive(Debug, Clone, PartialEq)]
enum Step {
    /// `.a`
    Field(String),
    /// `['a.b']`: the literal key, else (as kubectl reads it) the path `.a.b`.
    KeyOrPath(String, Vec<Step>),
    /// `.*`
    Wildcard,
    /// `..`
    Recursive,
    /// `[1]`, `[1:2]`, `[*]`
    Slice(Slice),
    /// `['a','b']`, `[0,2]`
    Union(Vec<Vec<Step>>),
    /// `[?(…)]`: all conditions hold.
    Filter(Vec<Condition>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Slice {
    start: Option<i64>,
    end: Option<i64>,
    step: Option<i64>,
    /// A single index: the end follows from the start.
    is_single_index: bool,
}

#[derive(Debug, Clone, PartialEq)]
struct Condition {
    left: Operand,
    /// The comparison, or `None` for an existence test.
    right: Option<(Comparison, Operand)>,
}

#[derive(Debug, Clone, PartialEq)]
enum Operand {
    Path(Vec<Step>),
    Literal(Value),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl JsonPath {
    /// Parses a path. Enclosing braces and the leading dot are optional.
    ///
    /// # Errors
    /// [`JsonPathError::Syntax`]
    pub fn parse(text: &str) -> Result<Self, JsonPathError> {
        let inner = text.trim();
        let inner = match inner.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
            Some(inner) => inner.trim(),
            None => inner,
        };
        let dotted;
        let inner = if inner.is_empty() || inner.starts_with(['.', '[', '$', '@']) {
            inner
        } else {
            dotted = format!(".{inner}");
            &dotted
        };
        parse::parse_steps(inner).map(|steps| Self { steps })
    }

    /// Returns the matching values in order. A missing key matches nothing.
    ///
    /// # Errors
    /// [`JsonPathError::Evaluate`] for an index out of bounds, an index or filter on a non-list, a comparison of
    /// different types, or too many results.
    pub fn find<'a>(&self, value: &'a Value) -> Result<Vec<&'a Value>, JsonPathError> {
        find::evaluate_steps(vec![value], &self.steps, value)
    }

    /// Returns the first match, or `None` if there is none or evaluation fails.
    pub fn first<'a>(&self, value: &'a Value) -> Option<&'a Value> {
        self.find(value).ok()?.into_iter().next()
    }
}

/// Formats a result as kubectl does: strings unquoted, lists and maps as JSON.
pub fn to_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => "null".to_owned(),
        Value::Number(number) if number.is_f64() => {
            number.as_f64().map(crate::field::go_float).unwrap_or_default()
        }
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}
