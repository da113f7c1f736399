//! Parses `openAPIV3Schema`.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};
use smol_str::SmolStr;

use super::{Additional, Constraints, Kind, ListType, PatchStrategy, Pattern, Rule, Schema, Subschema};

/// How deep a schema may nest.
pub const MAX_DEPTH: usize = 128;
/// How many nodes a schema may have.
pub const MAX_NODES: usize = 100_000;
/// The memory limit for the distinct patterns of new schemas, over all versions of a CRD.
const MAX_PATTERNS_MIB: usize = 256;

/// An error in parsing a schema.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {problem}")]
pub struct SchemaError {
    /// The path in the schema, such as `properties[spec].type`; empty for the root.
    pub path: String,
    /// The message, such as `Invalid value: "x": ...`.
    pub problem: String,
}

impl Schema {
    /// Reads an OpenAPI v3 schema, as in a CustomResourceDefinition's `openAPIV3Schema`. An unknown type, list type or
    /// map type counts as unset: [`structural_problems`](super::structural_problems) rejects it.
    ///
    /// # Errors
    /// [`SchemaError`] where a keyword has a value of the wrong type, a pattern cannot be read or
    /// a `$ref` is found, and where the schema is deeper than [`MAX_DEPTH`] or larger than [`MAX_NODES`].
    pub fn from_openapi(value: &Value) -> Result<Self, SchemaError> {
        Reader::default().read_node(value)
    }

    /// Like [`Self::from_openapi`], for a schema that is being validated and is not stored yet. Adds the memory of the
    /// compiled patterns to `used_bytes`, and fails if the total exceeds `MAX_PATTERNS_MIB`.
    pub(super) fn from_new_openapi(value: &Value, used_bytes: &mut usize) -> Result<Self, SchemaError> {
        let mut reader = Reader {
            pattern_bytes: Some(*used_bytes),
            ..Reader::default()
        };
        let parsed = reader.read_node(value);
        *used_bytes = reader.pattern_bytes.unwrap_or_default();
        parsed
    }
}

#[derive(Default)]
struct Reader {
    nodes: usize,
    path: Vec<String>,
    patterns: BTreeMap<String, Pattern>,
    /// The memory that patterns use. `None` for a stored schema, which is exempt from the limit.
    pattern_bytes: Option<usize>,
}

impl Reader {
    fn error<T>(&self, at: &str, problem: impl Into<String>) -> Result<T, SchemaError> {
        let mut path = self.path.join(".");
        if !at.is_empty() {
            if !path.is_empty() {
                path.push('.');
            }
            path.push_str(at);
        }
        Err(SchemaError {
            path,
            problem: problem.into(),
        })
    }

    fn wrong_type<T>(&self, at: &str, value: &Value, want: &str) -> Result<T, SchemaError> {
        self.error(
            at,
            format!("Invalid value: {}: must be {want}", abbreviate(value)),
        )
    }

    fn read_subschema(&mut self, value: &Value, step: String) -> Result<Subschema, SchemaError> {
        self.path.push(step);
        if value["$ref"].is_string() {
            return self.error("$ref", "Forbidden: $ref is not supported");
        }
        let subschema = Subschema::inline(self.read_node(value)?);
        self.path.pop();
        Ok(subschema)
    }

    fn read_node(&mut self, value: &Value) -> Result<Schema, SchemaError> {
        let Some(map) = value.as_object() else {
            return self.wrong_type("", value, "an object");
        };
        self.nodes += 1;
        if self.nodes > MAX_NODES {
            return self.error(
                "",
                format!("Too many: the schema has more than {MAX_NODES} nodes"),
            );
        }
        if self.path.len() > MAX_DEPTH {
            return self.error(
                "",
                format!("Too long: the schema nests deeper than {MAX_DEPTH} levels"),
            );
        }
        let mut node = Schema {
            kind: self.read_kind(map)?,
            description: self.read_string(map, "description")?.into(),
            nullable: self.read_bool(map, "nullable")?,
            default: map.get("default").map(|value| Arc::new(value.clone())),
            preserve_unknown: self.read_bool(map, "x-kubernetes-preserve-unknown-fields")?,
            embedded_resource: self.read_bool(map, "x-kubernetes-embedded-resource")?,
            list_map_keys: self.read_strings(map, "x-kubernetes-list-map-keys")?,
            patch_strategy: PatchStrategy::parse(self.read_string(map, "x-kubernetes-patch-strategy")?),
            patch_merge_key: Some(self.read_string(map, "x-kubernetes-patch-merge-key")?)
                .filter(|key| !key.is_empty())
                .map(SmolStr::from),
            ..Schema::default()
        };
        node.list_type = match self.read_string(map, "x-kubernetes-list-type")? {
            "atomic" => Some(ListType::Atomic),
            "set" => Some(ListType::Set),
            "map" => Some(ListType::Map),
            _ => None,
        };
        node.atomic_map = self.read_string(map, "x-kubernetes-map-type")? == "atomic";
        if let Some(properties) = self.read_object(map, "properties")? {
            for (key, value) in properties {
                let subschema = self.read_subschema(value, format!("properties[{key}]"))?;
                node.properties.insert(key.into(), subschema);
            }
        }
        node.additional = match map.get("additionalProperties") {
            None | Some(Value::Null) => Additional::Unset,
            Some(Value::Bool(true)) => Additional::Any,
            Some(Value::Bool(false)) => Additional::Forbidden,
            Some(value) => Additional::Values(self.read_subschema(value, "additionalProperties".to_owned())?),
        };
        node.items = match map.get("items") {
            None | Some(Value::Null) => None,
            Some(value) => Some(self.read_subschema(value, "items".to_owned())?),
        };
        node.constraints = self.read_constraints(map, &node)?;
        Ok(node)
    }

    fn read_kind(&self, map: &Map<String, Value>) -> Result<Kind, SchemaError> {
        if self.read_bool(map, "x-kubernetes-int-or-string")? {
            return Ok(Kind::IntOrString);
        }
        Ok(match self.read_string(map, "type")? {
            // Built-in schemas declare IntOrString as `type: string` with `format: int-or-string`.
            "string" if map.get("format").is_some_and(|format| format == "int-or-string") => {
                Kind::IntOrString
            }
            "object" => Kind::Object,
            "array" => Kind::Array,
            "string" => Kind::String,
            "integer" => Kind::Integer,
            "number" => Kind::Number,
            "boolean" => Kind::Boolean,
            _ => Kind::Any,
        })
    }

    fn read_constraints(
        &mut self,
        map: &Map<String, Value>,
        node: &Schema,
    ) -> Result<Option<Box<Constraints>>, SchemaError> {
        const KEYWORDS: [&str; 21] = [
            "format",
            "required",
            "enum",
            "pattern",
            "minimum",
            "exclusiveMinimum",
            "maximum",
            "exclusiveMaximum",
            "multipleOf",
            "minLength",
            "maxLength",
            "minItems",
            "maxItems",
            "minProperties",
            "maxProperties",
            "uniqueItems",
            "allOf",
            "anyOf",
            "oneOf",
            "not",
            "x-kubernetes-validations",
        ];
        if !KEYWORDS.iter().any(|keyword| map.contains_key(*keyword)) {
            return Ok(None);
        }
        let mut constraints = Constraints {
            format: self.read_string(map, "format")?.into(),
            required: self.read_strings(map, "required")?,
            allowed: self.read_list(map, "enum")?.map(<[Value]>::to_vec),
            minimum: self.read_number(map, "minimum")?,
            exclusive_minimum: self.read_bool(map, "exclusiveMinimum")?,
            maximum: self.read_number(map, "maximum")?,
            exclusive_maximum: self.read_bool(map, "exclusiveMaximum")?,
            multiple_of: self.read_number(map, "multipleOf")?,
            min_length: self.read_count(map, "minLength")?,
            max_length: self.read_count(map, "maxLength")?,
            min_items: self.read_count(map, "minItems")?,
            max_items: self.read_count(map, "maxItems")?,
            min_properties: self.read_count(map, "minProperties")?,
            max_properties: self.read_count(map, "maxProperties")?,
            unique_items: self.read_bool(map, "uniqueItems")?,
            validations: self
                .read_list(map, "x-kubernetes-validations")?
                .unwrap_or_default()
                .iter()
                .map(|rule| Rule::from_value(rule, node))
                .collect(),
            ..Constraints::default()
        };
        let pattern = self.read_string(map, "pattern")?;
        if !pattern.is_empty() {
            constraints.pattern = Some(self.read_pattern(pattern)?);
        }
        for (keyword, index) in [("allOf", 0), ("anyOf", 1), ("oneOf", 2)] {
            let mut subschemas = Vec::new();
            for (at, value) in self
                .read_list(map, keyword)?
                .unwrap_or_default()
                .iter()
                .enumerate()
            {
                subschemas.push(self.read_subschema(value, format!("{keyword}[{at}]"))?);
            }
            match index {
                0 => constraints.all_of = subschemas,
                1 => constraints.any_of = subschemas,
                _ => constraints.one_of = subschemas,
            }
        }
        if let Some(value) = map.get("not").filter(|value| !value.is_null()) {
            constraints.not = Some(self.read_subschema(value, "not".to_owned())?);
        }
        Ok(Some(Box::new(constraints)))
    }

    fn read_pattern(&mut self, text: &str) -> Result<Pattern, SchemaError> {
        if let Some(cached) = self.patterns.get(text) {
            return Ok(cached.clone());
        }
        if self.pattern_bytes > Some(MAX_PATTERNS_MIB << 20) {
            let why = format!(
                "Too many: the CRD's patterns take more than {MAX_PATTERNS_MIB} MiB; bound lengths by maxLength instead"
            );
            return self.error("pattern", why);
        }
        let pattern = Pattern::new(text).or_else(|problem| {
            let why = "must be a valid regular expression, but isn't";
            self.error("pattern", format!("Invalid value: {text:?}: {why}: {problem}"))
        })?;
        self.pattern_bytes = self.pattern_bytes.map(|used_bytes| used_bytes + pattern.bytes());
        self.patterns.insert(text.to_owned(), pattern.clone());
        Ok(pattern)
    }

    fn read_string<'v>(&self, map: &'v Map<String, Value>, key: &str) -> Result<&'v str, SchemaError> {
        match map.get(key) {
            None | Some(Value::Null) => Ok(""),
            Some(Value::String(text)) => Ok(text),
            Some(other) => self.wrong_type(key, other, "a string"),
        }
    }

    fn read_bool(&self, map: &Map<String, Value>, key: &str) -> Result<bool, SchemaError> {
        match map.get(key) {
            None | Some(Value::Null) => Ok(false),
            Some(Value::Bool(flag)) => Ok(*flag),
            Some(other) => self.wrong_type(key, other, "a boolean"),
        }
    }

    fn read_number(&self, map: &Map<String, Value>, key: &str) -> Result<Option<f64>, SchemaError> {
        match map.get(key) {
            None | Some(Value::Null) => Ok(None),
            Some(value) => match value.as_f64() {
                Some(number) => Ok(Some(number)),
                None => self.wrong_type(key, value, "a number"),
            },
        }
    }

    fn read_count(&self, map: &Map<String, Value>, key: &str) -> Result<Option<u64>, SchemaError> {
        match map.get(key) {
            None | Some(Value::Null) => Ok(None),
            Some(value) => match value.as_u64().or(value.as_i64().map(|_| 0)) {
                Some(count) => Ok(Some(count)),
                None => self.wrong_type(key, value, "an integer"),
            },
        }
    }

    fn read_list<'v>(
        &self,
        map: &'v Map<String, Value>,
        key: &str,
    ) -> Result<Option<&'v [Value]>, SchemaError> {
        match map.get(key) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::Array(list)) => Ok(Some(list)),
            Some(other) => self.wrong_type(key, other, "an array"),
        }
    }

    fn read_object<'v>(
        &self,
        map: &'v Map<String, Value>,
        key: &str,
    ) -> Result<Option<&'v Map<String, Value>>, SchemaError> {
        match map.get(key) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::Object(object)) => Ok(Some(object)),
            Some(other) => self.wrong_type(key, other, "an object"),
        }
    }

    fn read_strings(&self, map: &Map<String, Value>, key: &str) -> Result<Vec<SmolStr>, SchemaError> {
        let mut texts = Vec::new();
        for value in self.read_list(map, key)?.unwrap_or_default() {
            match value.as_str() {
                Some(text) => texts.push(text.into()),
                None => return self.wrong_type(key, value, "a string"),
            }
        }
        Ok(texts)
    }
}

fn abbreviate(value: &Value) -> String {
    let text = value.to_string();
    match text.char_indices().nth(64) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinct_patterns_of_new_schemas_share_one_memory_limit() {
        let schema = serde_json::json!({"pattern": "a+", "items": {"pattern": "a+"}});
        let mut used_bytes = MAX_PATTERNS_MIB << 20;
        assert!(Schema::from_new_openapi(&schema, &mut used_bytes).is_ok());
        let error = Schema::from_new_openapi(&schema, &mut used_bytes).unwrap_err();
        assert!(error.problem.starts_with("Too many"), "{error}");

        let mut stored = Reader::default();
        assert!(stored.read_node(&schema).is_ok() && stored.pattern_bytes.is_none());
    }
}
