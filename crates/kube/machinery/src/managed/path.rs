//! Field path elements as `managedFields` encodes them: `f:spec`, `k:{"name":"a"}`, `v:"x"`, `i:0` (a field, a
//! list item by key, by value, and by index).

use std::cmp::Ordering;
use std::fmt;

use serde_json::Value;
use smol_str::SmolStr;

use crate::field;

/// A value that identifies a list item, with a total order.
#[derive(Debug, Clone)]
pub struct KeyValue(Value);

impl KeyValue {
    fn type_order(&self) -> u8 {
        match self.0 {
            Value::Number(_) => 0,
            Value::String(_) => 1,
            Value::Bool(_) => 2,
            Value::Array(_) => 3,
            Value::Object(_) => 4,
            Value::Null => 5,
        }
    }
}

impl From<&Value> for KeyValue {
    fn from(value: &Value) -> Self {
        Self(value.clone())
    }
}

impl Ord for KeyValue {
    fn cmp(&self, other: &Self) -> Ordering {
        match (&self.0, &other.0) {
            (Value::Number(left), Value::Number(right)) => match (left.as_i64(), right.as_i64()) {
                (Some(left), Some(right)) => left.cmp(&right),
                (_, _) => {
                    let float = |number: &serde_json::Number| number.as_f64().unwrap_or_default();
                    float(left).total_cmp(&float(right))
                }
            },
            (Value::String(left), Value::String(right)) => left.cmp(right),
            (Value::Bool(left), Value::Bool(right)) => left.cmp(right),
            (left, right) => self
                .type_order()
                .cmp(&other.type_order())
                .then_with(|| left.to_string().cmp(&right.to_string())),
        }
    }
}

impl PartialOrd for KeyValue {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for KeyValue {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for KeyValue {}

/// One element of a field path. Elements sort in Kubernetes' serialization order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathElement {
    /// A map's key.
    Field(SmolStr),
    /// The list item with these key fields, which are sorted.
    Key(Vec<(SmolStr, KeyValue)>),
    /// The list item that is this scalar.
    Value(KeyValue),
    /// The list item at this index.
    Index(i64),
}

impl PathElement {
    pub fn field(name: &str) -> Self {
        Self::Field(SmolStr::new(name))
    }

    /// Parses a serialized element. Returns `None` for an unknown prefix.
    ///
    /// # Errors
    /// The prefix is known, but the content is malformed.
    pub fn parse(text: &str) -> Result<Option<Self>, String> {
        let Some((kind, rest)) = text.split_once(':') else {
            return Err(format!("missing colon: {text}"));
        };
        let json = || serde_json::from_str::<Value>(rest).map_err(|error| error.to_string());
        Ok(Some(match kind {
            "f" => Self::Field(rest.into()),
            "v" => Self::Value(KeyValue(json()?)),
            "i" => Self::Index(rest.parse().map_err(|_| format!("bad index: {text}"))?),
            "k" => match json()? {
                // The map is sorted already.
                Value::Object(map) => Self::Key(
                    map.into_iter()
                        .map(|(name, value)| (name.into(), KeyValue(value)))
                        .collect(),
                ),
                Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
                    return Err(format!("a key must be an object: {text}"));
                }
            },
            _ => return Ok(None),
        }))
    }

    /// Serializes the element for `fieldsV1`.
    pub fn serialize(&self) -> String {
        match self {
            Self::Field(name) => ["f:", name].concat(),
            Self::Key(fields) => {
                let fields: Vec<String> = fields
                    .iter()
                    .map(|(name, KeyValue(value))| {
                        format!("{}:{}", Value::from(name.as_str()), go_json(value))
                    })
                    .collect();
                format!("k:{{{}}}", fields.join(","))
            }
            Self::Value(KeyValue(value)) => format!("v:{}", go_json(value)),
            Self::Index(index) => format!("i:{index}"),
        }
    }
}

/// Serializes JSON with Go's escaping.
fn go_json(value: &Value) -> String {
    let text = value.to_string();
    if !text.contains(['<', '>', '&', '\u{2028}', '\u{2029}']) {
        return text;
    }
    text.replace('<', "\\u003c")
        .replace('>', "\\u003e")
        .replace('&', "\\u0026")
        .replace('\u{2028}', "\\u2028")
        .replace('\u{2029}', "\\u2029")
}

/// Formats the element for messages: `.spec`, `[name="a"]`, `[="x"]`, `[0]`.
impl fmt::Display for PathElement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Field(name) => write!(f, ".{name}"),
            Self::Key(fields) => {
                let fields: Vec<String> = fields
                    .iter()
                    .map(|(name, KeyValue(value))| format!("{name}={}", field::format_value(value)))
                    .collect();
                write!(f, "[{}]", fields.join(","))
            }
            Self::Value(KeyValue(value)) => write!(f, "[={}]", field::format_value(value)),
            Self::Index(index) => write!(f, "[{index}]"),
        }
    }
}

/// Formats a path for messages.
pub(super) fn format_path(path: &[PathElement]) -> String {
    path.iter().map(ToString::to_string).collect()
}
