//! Encodes OpenAPI v2 documents as protobuf (gnostic's `openapi.v2.Document`), which Go clients request.
//!
//! The tables map keys to field numbers, and [`encode()`] follows them. Other keys have no protobuf form and are
//! omitted.

use serde_json::Value;

use crate::wire;

/// The media type in `Accept` headers.
pub const CONTENT_TYPE: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
/// The media type in `Content-Type` headers, which may not contain `@`.
pub const RESPONSE_CONTENT_TYPE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// The maximum nesting depth that is encoded.
const MAX_DEPTH: usize = 256;

/// Maps a message's JSON keys to field numbers.
struct Message {
    fields: &'static [(&'static str, u32, Shape)],
    /// The field that holds all other keys as name-value pairs.
    others: Option<(u32, &'static Shape)>,
    /// The field number for `x-` extensions, or 0 to omit them.
    extensions: u32,
}

/// How a JSON value is encoded. A value of another type is omitted.
#[derive(Clone, Copy)]
enum Shape {
    Text,
    Bool,
    Integer,
    Float,
    /// Any value, as YAML.
    Any,
    One(fn() -> &'static Message),
    /// A repeated field. A non-list value is encoded as a single item.
    List(&'static Shape),
    /// A `oneof` message.
    Choice(fn(&Value) -> Option<(u32, Shape)>),
}

const STRINGS: Shape = Shape::List(&Shape::Text);
const ANYS: Shape = Shape::List(&Shape::Any);
const SCHEMAS: Shape = Shape::List(&Shape::One(|| &SCHEMA));
const PARAMETERS: Shape = Shape::List(&Shape::Choice(parameter_or_reference));
const SECURITY: Shape = Shape::List(&Shape::One(|| &REQUIREMENT));

/// Returns a message that has only name-value pairs.
const fn map_of(value_shape: &'static Shape) -> Message {
    Message {
        fields: &[],
        others: Some((1, value_shape)),
        extensions: 0,
    }
}

const STRING_ARRAY: Shape = Shape::Choice(|_| Some((1, STRINGS)));

static DOCUMENT: Message = Message {
    fields: &[
        ("swagger", 1, Shape::Text),
        ("info", 2, Shape::One(|| &INFO)),
        ("host", 3, Shape::Text),
        ("basePath", 4, Shape::Text),
        ("schemes", 5, STRINGS),
        ("consumes", 6, STRINGS),
        ("produces", 7, STRINGS),
        ("paths", 8, Shape::One(|| &PATHS)),
        ("definitions", 9, Shape::One(|| &PROPERTIES)),
        ("parameters", 10, Shape::One(|| &PARAMETERS_BY_NAME)),
        ("responses", 11, Shape::One(|| &RESPONSES_BY_NAME)),
        ("security", 12, SECURITY),
        ("securityDefinitions", 13, Shape::One(|| &SECURITY_DEFINITIONS)),
        ("externalDocs", 15, Shape::One(|| &EXTERNAL_DOCS)),
    ],
    others: None,
    extensions: 16,
};

static INFO: Message = Message {
    fields: &[
        ("title", 1, Shape::Text),
        ("version", 2, Shape::Text),
        ("description", 3, Shape::Text),
        ("termsOfService", 4, Shape::Text),
    ],
    others: None,
    extensions: 7,
};

static EXTERNAL_DOCS: Message = Message {
    fields: &[("description", 1, Shape::Text), ("url", 2, Shape::Text)],
    others: None,
    extensions: 3,
};

static PATHS: Message = Message {
    fields: &[],
    others: Some((2, &Shape::One(|| &PATH_ITEM))),
    extensions: 1,
};

static PATH_ITEM: Message = Message {
    fields: &[
        ("$ref", 1, Shape::Text),
        ("get", 2, Shape::One(|| &OPERATION)),
        ("put", 3, Shape::One(|| &OPERATION)),
        ("post", 4, Shape::One(|| &OPERATION)),
        ("delete", 5, Shape::One(|| &OPERATION)),
        ("options", 6, Shape::One(|| &OPERATION)),
        ("head", 7, Shape::One(|| &OPERATION)),
        ("patch", 8, Shape::One(|| &OPERATION)),
        ("parameters", 9, PARAMETERS),
    ],
    others: None,
    extensions: 10,
};

static OPERATION: Message = Message {
    fields: &[
        ("tags", 1, STRINGS),
        ("summary", 2, Shape::Text),
        ("description", 3, Shape::Text),
        ("externalDocs", 4, Shape::One(|| &EXTERNAL_DOCS)),
        ("operationId", 5, Shape::Text),
        ("produces", 6, STRINGS),
        ("consumes", 7, STRINGS),
        ("parameters", 8, PARAMETERS),
        ("responses", 9, Shape::One(|| &RESPONSES)),
        ("schemes", 10, STRINGS),
        ("deprecated", 11, Shape::Bool),
        ("security", 12, SECURITY),
    ],
    others: None,
    extensions: 13,
};

static RESPONSES: Message = Message {
    fields: &[],
    others: Some((1, &Shape::Choice(response_or_reference))),
    extensions: 2,
};

static RESPONSE: Message = Message {
    fields: &[
        ("description", 1, Shape::Text),
        // Field 1 of this `oneof` is a schema; the alternative is a file schema.
        ("schema", 2, Shape::Choice(|_| Some((1, Shape::One(|| &SCHEMA))))),
    ],
    others: None,
    extensions: 5,
};

static REFERENCE: Message = Message {
    fields: &[("$ref", 1, Shape::Text), ("description", 2, Shape::Text)],
    others: None,
    extensions: 0,
};

static BODY_PARAMETER: Message = Message {
    fields: &[
        ("description", 1, Shape::Text),
        ("name", 2, Shape::Text),
        ("in", 3, Shape::Text),
        ("required", 4, Shape::Bool),
        ("schema", 5, Shape::One(|| &SCHEMA)),
    ],
    others: None,
    extensions: 6,
};

/// Parameters in headers and paths.
static PLAIN_PARAMETER: Message = Message {
    fields: &[
        ("required", 1, Shape::Bool),
        ("in", 2, Shape::Text),
        ("description", 3, Shape::Text),
        ("name", 4, Shape::Text),
        ("type", 5, Shape::Text),
        ("format", 6, Shape::Text),
        ("default", 9, Shape::Any),
        ("maximum", 10, Shape::Float),
        ("minimum", 12, Shape::Float),
        ("maxLength", 14, Shape::Integer),
        ("minLength", 15, Shape::Integer),
        ("pattern", 16, Shape::Text),
        ("uniqueItems", 19, Shape::Bool),
        ("enum", 20, ANYS),
    ],
    others: None,
    extensions: 22,
};

static QUERY_PARAMETER: Message = Message {
    fields: &[
        ("required", 1, Shape::Bool),
        ("in", 2, Shape::Text),
        ("description", 3, Shape::Text),
        ("name", 4, Shape::Text),
        ("allowEmptyValue", 5, Shape::Bool),
        ("type", 6, Shape::Text),
        ("format", 7, Shape::Text),
        ("default", 10, Shape::Any),
        ("maximum", 11, Shape::Float),
        ("minimum", 13, Shape::Float),
        ("maxLength", 15, Shape::Integer),
        ("minLength", 16, Shape::Integer),
        ("pattern", 17, Shape::Text),
        ("uniqueItems", 20, Shape::Bool),
        ("enum", 21, ANYS),
    ],
    others: None,
    extensions: 23,
};

static API_KEY: Message = Message {
    fields: &[
        ("type", 1, Shape::Text),
        ("name", 2, Shape::Text),
        ("in", 3, Shape::Text),
        ("description", 4, Shape::Text),
    ],
    others: None,
    extensions: 5,
};

static PROPERTIES: Message = map_of(&Shape::One(|| &SCHEMA));
static REQUIREMENT: Message = map_of(&STRING_ARRAY);
static PARAMETERS_BY_NAME: Message = map_of(&Shape::Choice(parameter));
static RESPONSES_BY_NAME: Message = map_of(&Shape::One(|| &RESPONSE));
static SECURITY_DEFINITIONS: Message = map_of(&Shape::Choice(security_scheme));

static SCHEMA: Message = Message {
    fields: &[
        ("$ref", 1, Shape::Text),
        ("format", 2, Shape::Text),
        ("title", 3, Shape::Text),
        ("description", 4, Shape::Text),
        ("default", 5, Shape::Any),
        ("multipleOf", 6, Shape::Float),
        ("maximum", 7, Shape::Float),
        ("exclusiveMaximum", 8, Shape::Bool),
        ("minimum", 9, Shape::Float),
        ("exclusiveMinimum", 10, Shape::Bool),
        ("maxLength", 11, Shape::Integer),
        ("minLength", 12, Shape::Integer),
        ("pattern", 13, Shape::Text),
        ("maxItems", 14, Shape::Integer),
        ("minItems", 15, Shape::Integer),
        ("uniqueItems", 16, Shape::Bool),
        ("maxProperties", 17, Shape::Integer),
        ("minProperties", 18, Shape::Integer),
        ("required", 19, STRINGS),
        ("enum", 20, ANYS),
        ("additionalProperties", 21, Shape::Choice(additional_properties)),
        ("type", 22, STRING_ARRAY),
        ("items", 23, Shape::Choice(|_| Some((1, SCHEMAS)))),
        ("allOf", 24, SCHEMAS),
        ("properties", 25, Shape::One(|| &PROPERTIES)),
        ("discriminator", 26, Shape::Text),
        ("readOnly", 27, Shape::Bool),
        ("externalDocs", 29, Shape::One(|| &EXTERNAL_DOCS)),
        ("example", 30, Shape::Any),
    ],
    others: None,
    extensions: 31,
};

fn is_reference(value: &Value) -> bool {
    value.get("$ref").is_some()
}

fn parameter_or_reference(value: &Value) -> Option<(u32, Shape)> {
    Some(if is_reference(value) {
        (2, Shape::One(|| &REFERENCE))
    } else {
        (1, Shape::Choice(parameter))
    })
}

fn parameter(value: &Value) -> Option<(u32, Shape)> {
    Some(if value["in"] == "body" {
        (1, Shape::One(|| &BODY_PARAMETER))
    } else {
        (2, Shape::Choice(plain_parameter))
    })
}

fn plain_parameter(value: &Value) -> Option<(u32, Shape)> {
    match value["in"].as_str()? {
        "header" => Some((1, Shape::One(|| &PLAIN_PARAMETER))),
        "query" => Some((3, Shape::One(|| &QUERY_PARAMETER))),
        "path" => Some((4, Shape::One(|| &PLAIN_PARAMETER))),
        _ => None,
    }
}

fn response_or_reference(value: &Value) -> Option<(u32, Shape)> {
    Some(if is_reference(value) {
        (2, Shape::One(|| &REFERENCE))
    } else {
        (1, Shape::One(|| &RESPONSE))
    })
}

fn security_scheme(value: &Value) -> Option<(u32, Shape)> {
    (value["type"] == "apiKey").then_some((2, Shape::One(|| &API_KEY)))
}

fn additional_properties(value: &Value) -> Option<(u32, Shape)> {
    Some(if value.is_boolean() {
        (2, Shape::Bool)
    } else {
        (1, Shape::One(|| &SCHEMA))
    })
}

/// Encodes an OpenAPI v2 document.
#[must_use]
pub fn encode(document: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    encode_message(&DOCUMENT, document, &mut out, MAX_DEPTH);
    out
}

fn encode_message(descriptor: &Message, value: &Value, out: &mut Vec<u8>, depth: usize) {
    let (Some(map), Some(depth)) = (value.as_object(), depth.checked_sub(1)) else {
        return;
    };
    for (key, value) in map {
        if let Some((_, number, shape)) = descriptor.fields.iter().find(|(name, _, _)| name == key) {
            encode_field(*number, *shape, value, out, depth);
        } else if descriptor.extensions > 0 && key.starts_with("x-") {
            encode_named_value(descriptor.extensions, key, Shape::Any, value, out, depth);
        } else if let Some((number, shape)) = descriptor.others {
            encode_named_value(number, key, *shape, value, out, depth);
        }
    }
}

fn encode_named_value(number: u32, key: &str, shape: Shape, value: &Value, out: &mut Vec<u8>, depth: usize) {
    wire::put_message(out, number, |out| {
        wire::put_bytes(out, 1, key.as_bytes());
        encode_field(2, shape, value, out, depth);
    });
}

fn encode_field(number: u32, shape: Shape, value: &Value, out: &mut Vec<u8>, depth: usize) {
    match shape {
        Shape::Text => {
            if let Some(text) = value.as_str() {
                wire::put_bytes(out, number, text.as_bytes());
            }
        }
        Shape::Bool => {
            if let Some(flag) = value.as_bool() {
                wire::put_int(out, number, i64::from(flag));
            }
        }
        Shape::Integer => {
            if let Some(integer) = value.as_i64() {
                wire::put_int(out, number, integer);
            }
        }
        Shape::Float => {
            if let Some(float) = value.as_f64() {
                wire::put_double(out, number, float);
            }
        }
        // gnostic expects YAML here, and JSON is valid YAML.
        Shape::Any => wire::put_message(out, number, |out| {
            wire::put_bytes(out, 2, value.to_string().as_bytes());
        }),
        Shape::One(descriptor) => {
            if value.is_object() {
                wire::put_message(out, number, |out| encode_message(descriptor(), value, out, depth));
            }
        }
        Shape::List(item_shape) => {
            let items = value
                .as_array()
                .map_or(std::slice::from_ref(value), Vec::as_slice);
            for item in items {
                encode_field(number, *item_shape, item, out, depth);
            }
        }
        Shape::Choice(choose) => {
            if let Some((inner, shape)) = choose(value) {
                wire::put_message(out, number, |out| encode_field(inner, shape, value, out, depth));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;

    /// A field's raw wire value.
    #[derive(Debug, Clone)]
    enum Raw {
        Number(u64),
        Bytes(Vec<u8>),
    }

    /// A message's fields by their numbers.
    #[derive(Debug, Clone, Default)]
    struct Decoded(BTreeMap<u32, Vec<Raw>>);

    impl Decoded {
        fn parse(mut bytes: &[u8]) -> Self {
            let mut decoded = Self::default();
            while let Some((number, kind)) = wire::read_tag(&mut bytes).unwrap() {
                let raw = match kind {
                    wire::VARINT => Raw::Number(wire::read_varint(&mut bytes).unwrap()),
                    wire::FIXED64 => Raw::Number(wire::read_fixed64(&mut bytes).unwrap()),
                    wire::BYTES => Raw::Bytes(wire::read_bytes(&mut bytes).unwrap().to_vec()),
                    other => panic!("wire type {other}"),
                };
                decoded.0.entry(number).or_default().push(raw);
            }
            decoded
        }

        fn each(&self, number: u32) -> Vec<Decoded> {
            let all = self.0.get(&number).map(Vec::as_slice).unwrap_or_default();
            all.iter()
                .map(|raw| match raw {
                    Raw::Bytes(bytes) => Decoded::parse(bytes),
                    Raw::Number(_) => panic!("field {number} is not a message"),
                })
                .collect()
        }

        /// Returns the nested message at a path of field numbers.
        fn at(&self, path: &[u32]) -> Decoded {
            path.iter().fold(self.clone(), |message, number| {
                let [one] = &message.each(*number)[..] else {
                    panic!("expected exactly one field {number} along {path:?}")
                };
                one.clone()
            })
        }

        /// Looks up `name` in a repeated field of name-value pairs.
        fn named(&self, number: u32, name: &str) -> Decoded {
            let pair = self.each(number).into_iter().find(|entry| entry.text(1) == name);
            pair.unwrap_or_else(|| panic!("no {name}")).at(&[2])
        }

        fn texts(&self, number: u32) -> Vec<String> {
            let all = self.0.get(&number).map(Vec::as_slice).unwrap_or_default();
            all.iter()
                .map(|raw| match raw {
                    Raw::Bytes(bytes) => String::from_utf8(bytes.clone()).unwrap(),
                    Raw::Number(_) => panic!("field {number} is not a string"),
                })
                .collect()
        }

        fn text(&self, number: u32) -> String {
            self.texts(number).concat()
        }

        fn number(&self, number: u32) -> Option<u64> {
            match self.0.get(&number)?.first()? {
                Raw::Number(value) => Some(*value),
                Raw::Bytes(_) => None,
            }
        }
    }

    fn document() -> Value {
        json!({
            "swagger": "2.0", "info": {"title": "Kubernetes", "version": "1.34"},
            "paths": {"/apis/apps/v1/deployments/{name}": {
                "parameters": [
                    {"in": "path", "name": "name", "type": "string", "required": true, "uniqueItems": true},
                    {"$ref": "#/parameters/pretty"},
                ],
                "patch": {
                    "operationId": "patchIt", "tags": ["apps_v1"], "consumes": ["a/b", "c/d"],
                    "parameters": [
                        {"in": "body", "name": "body", "required": true, "schema": {"$ref": "#/definitions/Patch"}},
                        {"in": "query", "name": "force", "type": "boolean"},
                    ],
                    "responses": {"200": {"description": "OK", "schema": {"$ref": "#/definitions/Deployment"}}},
                    "x-kubernetes-group-version-kind": {"group": "apps", "version": "v1", "kind": "Deployment"},
                },
            }},
            "definitions": {"Deployment": {
                "type": "object", "required": ["a"], "x-odd": [1], "minProperties": 1, "unknownKeyword": 1,
                "properties": {
                    "x-name": {"type": "array", "items": {"type": "string", "enum": ["a", "b"]}},
                    "map": {"additionalProperties": {"type": "integer", "format": "int64", "maximum": 1.5}},
                    "free": {"additionalProperties": false},
                },
            }},
            "security": [{"BearerToken": []}],
            "securityDefinitions": {"BearerToken": {"type": "apiKey", "in": "header", "name": "authorization"}},
        })
    }

    #[test]
    fn uses_gnostic_field_numbers() {
        let message = Decoded::parse(&encode(&document()));
        assert_eq!(message.text(1), "2.0");
        assert_eq!(message.at(&[2]).text(1), "Kubernetes");
        let path = message.at(&[8]).named(2, "/apis/apps/v1/deployments/{name}");
        let [parameter, reference] = &path.each(9)[..] else {
            panic!("two parameters")
        };
        let parameter = parameter.at(&[1, 2, 4]);
        assert_eq!(
            (parameter.text(4), parameter.text(5)),
            ("name".into(), "string".into())
        );
        assert_eq!((parameter.number(1), parameter.number(19)), (Some(1), Some(1)));
        assert_eq!(reference.at(&[2]).text(1), "#/parameters/pretty");
        let patch = path.at(&[8]);
        assert_eq!(patch.text(5), "patchIt");
        assert_eq!(patch.texts(7), ["a/b", "c/d"]);
        let [body, force] = &patch.each(8)[..] else {
            panic!("two parameters")
        };
        assert_eq!(body.at(&[1, 1, 5]).text(1), "#/definitions/Patch");
        let force = force.at(&[1, 2, 3]);
        assert_eq!((force.text(4), force.text(6)), ("force".into(), "boolean".into()));
        let response = patch.at(&[9]).named(1, "200").at(&[1]);
        assert_eq!(response.at(&[2, 1]).text(1), "#/definitions/Deployment");
        assert_eq!(
            patch.named(13, "x-kubernetes-group-version-kind").text(2),
            r#"{"group":"apps","kind":"Deployment","version":"v1"}"#
        );
        let schema = message.at(&[9]).named(1, "Deployment");
        assert_eq!(schema.at(&[22]).texts(1), ["object"]);
        assert_eq!(schema.texts(19), ["a"]);
        assert_eq!(schema.number(18), Some(1));
        assert_eq!(schema.named(31, "x-odd").text(2), "[1]");
        let field = |name: &str| schema.at(&[25]).named(1, name);
        let items = field("x-name").at(&[23, 1]);
        assert_eq!(items.at(&[22]).texts(1), ["string"]);
        assert_eq!(
            items.each(20).iter().map(|any| any.text(2)).collect::<String>(),
            r#""a""b""#
        );
        let values = field("map").at(&[21, 1]);
        assert_eq!(
            (values.text(2), values.number(7)),
            ("int64".into(), Some(1.5f64.to_bits()))
        );
        assert_eq!(field("free").at(&[21]).number(2), Some(0));
        assert_eq!(message.at(&[12]).named(1, "BearerToken").texts(1), [""; 0]);
        assert_eq!(
            message.at(&[13]).named(1, "BearerToken").at(&[2]).text(2),
            "authorization"
        );
    }

    #[test]
    fn omits_mistyped_values() {
        let mistyped = json!({
            "swagger": 2, "info": [], "paths": {"/a": {"get": 1, "parameters": [{"in": "cookie"}]}},
            "definitions": {"A": {"type": 1, "items": [1], "properties": [], "maxLength": -0.5}},
        });
        let message = Decoded::parse(&encode(&mistyped));
        assert!(message.text(1).is_empty() && message.each(2).is_empty());
        let mut deep = json!({});
        for _ in 0..1_000 {
            deep = json!({"items": deep});
        }
        assert!(!encode(&json!({"definitions": {"A": deep}})).is_empty());
        assert!(encode(&json!(1)).is_empty());
    }
}
