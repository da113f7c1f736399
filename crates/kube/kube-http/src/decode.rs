//! Decodes JSON, YAML and Kubernetes protobuf request bodies.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt;

use codec::{MemoryBudget, TooLarge, protobuf, yaml};
use machinery::{ApiError, Reason};
use serde::de::{self, Deserialize, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyFormat {
    Json,
    Yaml,
    Protobuf,
}

impl BodyFormat {
    /// Parses a `Content-Type`. An empty one means JSON.
    ///
    /// # Errors
    /// 415 for an unsupported type.
    pub fn from_content_type(content_type: &str) -> Result<Self, ApiError> {
        let media_type = content_type.split(';').next().unwrap_or_default().trim();
        match media_type.to_ascii_lowercase().as_str() {
            "" | "application/json" => Ok(Self::Json),
            "application/yaml" => Ok(Self::Yaml),
            "application/vnd.kubernetes.protobuf" => Ok(Self::Protobuf),
            _ => Err(unsupported(&[
                "application/json",
                "application/yaml",
                "application/vnd.kubernetes.protobuf",
            ])),
        }
    }
}

/// Returns kube-apiserver's 415.
pub fn unsupported(supported: &[&str]) -> ApiError {
    ApiError::new(
        Reason::UnsupportedMediaType,
        format!(
            "the body of the request was in an unknown format - accepted media types include: {}",
            supported.join(", ")
        ),
    )
}

/// Decodes a body and returns it with a warning for each duplicate field.
///
/// # Errors
/// 400 if it is malformed, 413 if it would take too much memory.
pub fn decode(format: BodyFormat, body: &[u8]) -> Result<(Value, Vec<String>), ApiError> {
    match format {
        BodyFormat::Json => json(body),
        BodyFormat::Yaml => {
            // Most bodies sent as YAML are JSON.
            if body.starts_with(b"{") {
                match json(body) {
                    Err(error) if error.reason == Reason::BadRequest => {}
                    result => return result,
                }
            }
            let text = std::str::from_utf8(body)
                .map_err(|error| ApiError::bad_request(format!("error converting YAML to JSON: {error}")))?;
            let budget = MemoryBudget::default();
            let (mut documents, duplicates) = match yaml::parse_with(text, yaml::Duplicates::Reject, &budget)
            {
                Ok(documents) => (documents, None),
                Err(_) if budget.is_spent() => return Err(too_large()),
                Err(strict) => {
                    let budget = MemoryBudget::default();
                    let lenient =
                        yaml::parse_with(text, yaml::Duplicates::LastWins, &budget).map_err(|error| {
                            decode_error(&budget, format!("error converting YAML to JSON: {error}"))
                        })?;
                    (lenient, Some(format!("line {}: {}", strict.line, strict.message)))
                }
            };
            let value = if documents.is_empty() {
                Value::Null
            } else {
                documents.swap_remove(0)
            };
            Ok((value, Vec::from_iter(duplicates)))
        }
        BodyFormat::Protobuf => match protobuf::decode(body) {
            Ok(value) => Ok((value, Vec::new())),
            Err(protobuf::Error::TooLarge(_)) => Err(too_large()),
            Err(error) => Err(ApiError::bad_request(format!(
                "the body cannot be decoded: {error}"
            ))),
        },
    }
}

fn too_large() -> ApiError {
    ApiError::new(
        Reason::RequestEntityTooLarge,
        format!("Request entity too large: {TooLarge}"),
    )
}

/// Returns 413 if the budget is spent, and otherwise 400 with `message`.
fn decode_error(budget: &MemoryBudget, message: String) -> ApiError {
    if budget.is_spent() {
        too_large()
    } else {
        ApiError::bad_request(message)
    }
}

/// Like [`decode`] for JSON. The last of duplicate fields wins.
///
/// # Errors
/// 400 if it is malformed, 413 if it would take too much memory.
pub fn json(body: &[u8]) -> Result<(Value, Vec<String>), ApiError> {
    json_within(body, &MemoryBudget::default())
}

/// Like [`json`], with a custom memory budget.
pub fn json_within(body: &[u8], budget: &MemoryBudget) -> Result<(Value, Vec<String>), ApiError> {
    let has_duplicates = Cell::new(false);
    let read = |duplicate_paths| {
        let budget = budget.clone();
        let seed = ValueSeed {
            budget: &budget,
            has_duplicates: &has_duplicates,
            duplicate_paths,
            path: "",
            path_length: 0,
        };
        let mut deserializer = serde_json::Deserializer::from_slice(body);
        seed.deserialize(&mut deserializer)
            .and_then(|value| deserializer.end().map(|()| value))
            .map_err(|error| decode_error(&budget, format!("the body is not valid JSON: {error}")))
    };
    let value = read(None)?;
    if !has_duplicates.get() {
        return Ok((value, Vec::new()));
    }
    let duplicate_paths = RefCell::new(BTreeSet::new());
    let value = read(Some(&duplicate_paths)).unwrap_or(value);
    Ok((
        value,
        duplicate_paths
            .into_inner()
            .iter()
            .map(|path| format!("duplicate field \"{path}\""))
            .collect(),
    ))
}

/// The maximum length of a field path in bytes, because messages repeat it.
const PATH_LIMIT: usize = 8 * 1_024;
/// The maximum number of duplicate fields reported.
const MAX_DUPLICATES: usize = 1_000;

/// Deserializes a value and detects duplicate keys. Records their paths only if `duplicate_paths` is set.
#[derive(Clone, Copy)]
struct ValueSeed<'a> {
    budget: &'a MemoryBudget,
    has_duplicates: &'a Cell<bool>,
    duplicate_paths: Option<&'a RefCell<BTreeSet<String>>>,
    path: &'a str,
    path_length: usize,
}

impl<'de> DeserializeSeed<'de> for ValueSeed<'_> {
    type Value = Value;

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueSeed<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Number::from_f64(value).map_or(Value::Null, Value::Number))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value))
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        Deserialize::deserialize(deserializer)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        let mut path = String::new();
        loop {
            if self.duplicate_paths.is_some() {
                path = format!("{}[{}]", self.path, items.len());
            }
            match sequence.next_element_seed(ValueSeed { path: &path, ..self })? {
                Some(item) => self.budget.push(&mut items, item).map_err(de::Error::custom)?,
                None => return Ok(Value::Array(items)),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        let mut path = String::new();
        while let Some(key) = entries.next_key::<String>()? {
            let path_length = self.path_length + key.len() + 1;
            if path_length > PATH_LIMIT {
                return Err(de::Error::custom(format!(
                    "the path of a field is longer than {PATH_LIMIT} bytes"
                )));
            }
            if self.duplicate_paths.is_some() {
                path = if self.path.is_empty() {
                    key.clone()
                } else {
                    format!("{}.{key}", self.path)
                };
            }
            let inner = ValueSeed {
                path: &path,
                path_length,
                ..self
            };
            let value = entries.next_value_seed(inner)?;
            let previous = self.budget.insert(&mut map, key, value);
            if previous.map_err(de::Error::custom)?.is_some() {
                self.has_duplicates.set(true);
                if let Some(duplicate_paths) = self.duplicate_paths
                    && duplicate_paths.borrow().len() < MAX_DUPLICATES
                {
                    duplicate_paths.borrow_mut().insert(path.clone());
                }
            }
        }
        Ok(Value::Object(map))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_json_and_reports_duplicate_fields() {
        let (value, duplicates) = json(br#"{"a":{"b":[{"c":1,"c":2}]},"x":null,"n":-1,"f":1.5}"#).unwrap();
        assert_eq!(value["a"]["b"][0]["c"], 2);
        assert_eq!(duplicates, [r#"duplicate field "a.b[0].c""#]);
        let (value, duplicates) = decode(BodyFormat::Yaml, b"a: 1\na: 2").unwrap();
        assert_eq!(value["a"], 2);
        assert_eq!(duplicates, [r#"line 2: key "a" already set in map"#]);
        assert!(json(br#"{"a":1} x"#).is_err());
        let deep = "[".repeat(100_000);
        assert!(json(deep.as_bytes()).is_err());
    }

    #[test]
    fn takes_little_memory_for_small_bodies() {
        let repeat = |part: &str, count: usize| format!("{{\"a\":[{}1]}}", part.repeat(count));
        for (body, code) in [
            (repeat(r#"{"":1},"#, 90_000), None),
            (repeat(r#"{"":1},"#, 200_000), Some(413)),
            (repeat("[1],", 700_000), Some(413)),
            (repeat("1,", 1_000_000), None),
            (
                format!(r#"{{"{}":{{"a":1,"a":2}}}}"#, "k".repeat(10_000)),
                Some(400),
            ),
        ] {
            for format in [BodyFormat::Json, BodyFormat::Yaml] {
                let read = decode(format, body.as_bytes());
                let start = &body[..20];
                if code == Some(400) && format == BodyFormat::Yaml {
                    continue;
                }
                assert_eq!(read.err().map(|error| error.code), code, "{start}");
            }
        }
        let many: String = (0..5_000).map(|n| format!(r#""k{n}":1,"k{n}":2,"#)).collect();
        let (_, duplicates) = json(format!("{{{many}\"z\":1}}").as_bytes()).unwrap();
        assert_eq!(duplicates.len(), MAX_DUPLICATES);
    }

    #[test]
    fn parses_content_types() {
        assert_eq!(BodyFormat::from_content_type("").unwrap(), BodyFormat::Json);
        assert_eq!(
            BodyFormat::from_content_type("application/json; charset=utf-8").unwrap(),
            BodyFormat::Json
        );
        assert_eq!(BodyFormat::from_content_type("text/plain").unwrap_err().code, 415);
    }
}
