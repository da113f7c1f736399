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
    fields: &'static [(&'static str, u32, Encoding)],
    /// The field that holds all other keys as name-value pairs.
    other_keys: Option<(u32, &'static Encoding)>,
    /// The field number for `x-` extensions, or 0 to omit them.
    extensions_field: u32,
}

/// How a JSON value is encoded. A value of another type is omitted.
#[derive(Clone, Copy)]
enum Encoding {
    Text,
    Bool,
    Integer,
    Float,
    /// Any value, as YAML.
    Any,
    Message(fn() -> &'static Message),
    /// A repeated field. A non-list value is encoded as a single item.
    Repeated(&'static Encoding),
    /// A `oneof` message. The function picks the field number and encoding for a value.
    OneOf(fn(&Value) -> Option<(u32, Encoding)>),
}

const STRINGS: Encoding = Encoding::Repeated(&Encoding::Text);
const ANY_LIST: Encoding = Encoding::Repeated(&Encoding::Any);
const SCHEMAS: Encoding = Encoding::Repeated(&Encoding::Message(|| &SCHEMA));
const PARAMETERS: Encoding = Encoding::Repeated(&Encoding::OneOf(parameter_or_reference));
const SECURITY: Encoding = Encoding::Repeated(&Encoding::Message(|| &SECURITY_REQUIREMENT));

/// Returns a message that has only name-value pairs.
const fn map_of(value_encoding: &'static Encoding) -> Message {
    Message {
        fields: &[],
        other_keys: Some((1, value_encoding)),
        extensions_field: 0,
    }
}

const STRING_ARRAY: Encoding = Encoding::OneOf(|_| Some((1, STRINGS)));

static DOCUMENT: Message = Message {
    fields: &[
        ("swagger", 1, Encoding::Text),
        ("info", 2, Encoding::Message(|| &INFO)),
        ("host", 3, Encoding::Text),
        ("basePath", 4, Encoding::Text),
        ("schemes", 5, STRINGS),
        ("consumes", 6, STRINGS),
        ("produces", 7, STRINGS),
        ("paths", 8, Encoding::Message(|| &PATHS)),
        ("definitions", 9, Encoding::Message(|| &PROPERTIES)),
        ("parameters", 10, Encoding::Message(|| &PARAMETERS_BY_NAME)),
        ("responses", 11, Encoding::Message(|| &RESPONSES_BY_NAME)),
        ("security", 12, SECURITY),
        (
            "securityDefinitions",
            13,
            Encoding::Message(|| &SECURITY_DEFINITIONS),
        ),
        ("externalDocs", 15, Encoding::Message(|| &EXTERNAL_DOCS)),
    ],
    other_keys: None,
    extensions_field: 16,
};

static INFO: Message = Message {
    fields: &[
        ("title", 1, Encoding::Text),
        ("version", 2, Encoding::Text),
        ("description", 3, Encoding::Text),
        ("termsOfService", 4, Encoding::Text),
    ],
    other_keys: None,
    extensions_field: 7,
};

static EXTERNAL_DOCS: Message = Message {
    fields: &[("description", 1, Encoding::Text), ("url", 2, Encoding::Text)],
    other_keys: None,
    extensions_field: 3,
};

static PATHS: Message = Message {
    fields: &[],
    other_keys: Some((2, &Encoding::Message(|| &PATH_ITEM))),
    extensions_field: 1,
};

static PATH_ITEM: Message = Message {
    fields: &[
        ("$ref", 1, Encoding::Text),
        ("get", 2, Encoding::Message(|| &OPERATION)),
        ("put", 3, Encoding::Message(|| &OPERATION)),
        ("post", 4, Encoding::Message(|| &OPERATION)),
        ("delete", 5, Encoding::Message(|| &OPERATION)),
        ("options", 6, Encoding::Message(|| &OPERATION)),
        ("head", 7, Encoding::Message(|| &OPERATION)),
        ("patch", 8, Encoding::Message(|| &OPERATION)),
        ("parameters", 9, PARAMETERS),
    ],
    other_keys: None,
    extensions_field: 10,
};

static OPERATION: Message = Message {
    fields: &[
        ("tags", 1, STRINGS),
        ("summary", 2, Encoding::Text),
        ("description", 3, Encoding::Text),
        ("externalDocs", 4, Encoding::Message(|| &EXTERNAL_DOCS)),
        ("operationId", 5, Encoding::Text),
        ("produces", 6, STRINGS),
        ("consumes", 7, STRINGS),
        ("parameters", 8, PARAMETERS),
        ("responses", 9, Encoding::Message(|| &RESPONSES)),
        ("schemes", 10, STRINGS),
        ("deprecated", 11, Encoding::Bool),
        ("security", 12, SECURITY),
    ],
    other_keys: None,
    extensions_field: 13,
};

static RESPONSES: Message = Message {
    fields: &[],
    other_keys: Some((1, &Encoding::OneOf(response_or_reference))),
    extensions_field: 2,
};

static RESPONSE: Message = Message {
    fields: &[
        ("description", 1, Encoding::Text),
        // Field 1 of this `oneof` is a schema; the alternative is a file schema.
        (
            "schema",
            2,
            Encoding::OneOf(|_| Some((1, Encoding::Message(|| &SCHEMA)))),
        ),
    ],
    other_keys: None,
    extensions_field: 5,
};

static REFERENCE: Message = Message {
    fields: &[("$ref", 1, Encoding::Text), ("description", 2, Encoding::Text)],
    other_keys: None,
    extensions_field: 0,
};

static BODY_PARAMETER: Message = Message {
    fields: &[
        ("description", 1, Encoding::Text),
        ("name", 2, Encoding::Text),
        ("in", 3, Encoding::Text),
        ("required", 4, Encoding::Bool),
        ("schema", 5, Encoding::Message(|| &SCHEMA)),
    ],
    other_keys: None,
    extensions_field: 6,
};

static HEADER_OR_PATH_PARAMETER: Message = Message {
    fields: &[
        ("required", 1, Encoding::Bool),
        ("in", 2, Encoding::Text),
        ("description", 3, Encoding::Text),
        ("name", 4, Encoding::Text),
        ("type", 5, Encoding::Text),
        ("format", 6, Encoding::Text),
        ("default", 9, Encoding::Any),
        ("maximum", 10, Encoding::Float),
        ("minimum", 12, Encoding::Float),
        ("maxLength", 14, Encoding::Integer),
        ("minLength", 15, Encoding::Integer),
        ("pattern", 16, Encoding::Text),
        ("uniqueItems", 19, Encoding::Bool),
        ("enum", 20, ANY_LIST),
    ],
    other_keys: None,
    extensions_field: 22,
};

static QUERY_PARAMETER: Message = Message {
    fields: &[
        ("required", 1, Encoding::Bool),
        ("in", 2, Encoding::Text),
        ("description", 3, Encoding::Text),
        ("name", 4, Encoding::Text),
        ("allowEmptyValue", 5, Encoding::Bool),
        ("type", 6, Encoding::Text),
        ("format", 7, Encoding::Text),
        ("default", 10, Encoding::Any),
        ("maximum", 11, Encoding::Float),
        ("minimum", 13, Encoding::Float),
        ("maxLength", 15, Encoding::Integer),
        ("minLength", 16, Encoding::Integer),
        ("pattern", 17, Encoding::Text),
        ("uniqueItems", 20, Encoding::Bool),
        ("enum", 21, ANY_LIST),
    ],
    other_keys: None,
    extensions_field: 23,
};

static API_KEY: Message = Message {
    fields: &[
        ("type", 1, Encoding::Text),
        ("name", 2, Encoding::Text),
        ("in", 3, Encoding::Text),
        ("description", 4, Encoding::Text),
    ],
    other_keys: None,
    extensions_field: 5,
};

static PROPERTIES: Message = map_of(&Encoding::Message(|| &SCHEMA));
static SECURITY_REQUIREMENT: Message = map_of(&STRING_ARRAY);
static PARAMETERS_BY_NAME: Message = map_of(&Encoding::OneOf(parameter));
static RESPONSES_BY_NAME: Message = map_of(&Encoding::Message(|| &RESPONSE));
static SECURITY_DEFINITIONS: Message = map_of(&Encoding::OneOf(security_scheme));

static SCHEMA: Message = Message {
    fields: &[
        ("$ref", 1, Encoding::Text),
        ("format", 2, Encoding::Text),
        ("title", 3, Encoding::Text),
        ("description", 4, Encoding::Text),
        ("default", 5, Encoding::Any),
        ("multipleOf", 6, Encoding::Float),
        ("maximum", 7, Encoding::Float),
        ("exclusiveMaximum", 8, Encoding::Bool),
        ("minimum", 9, Encoding::Float),
        ("exclusiveMinimum", 10, Encoding::Bool),
        ("maxLength", 11, Encoding::Integer),
        ("minLength", 12, Encoding::Integer),
        ("pattern", 13, Encoding::Text),
        ("maxItems", 14, Encoding::Integer),
        ("minItems", 15, Encoding::Integer),
        ("uniqueItems", 16, Encoding::Bool),
        ("maxProperties", 17, Encoding::Integer),
        ("minProperties", 18, Encoding::Integer),
        ("required", 19, STRINGS),
        ("enum", 20, ANY_LIST),
        ("additionalProperties", 21, Encoding::OneOf(additional_properties)),
        ("type", 22, STRING_ARRAY),
        ("items", 23, Encoding::OneOf(|_| Some((1, SCHEMAS)))),
        ("allOf", 24, SCHEMAS),
        ("properties", 25, Encoding::Message(|| &PROPERTIES)),
        ("discriminator", 26, Encoding::Text),
        ("readOnly", 27, Encoding::Bool),
        ("externalDocs", 29, Encoding::Message(|| &EXTERNAL_DOCS)),
        ("example", 30, Encoding::Any),
    ],
    other_keys: None,
    extensions_field: 31,
};

fn is_reference(value: &Value) -> bool {
    value.get("$ref").is_some()
}

fn parameter_or_reference(value: &Value) -> Option<(u32, Encoding)> {
    Some(if is_reference(value) {
        (2, Encoding::Message(|| &REFERENCE))
    } else {
        (1, Encoding::OneOf(parameter))
    })
}

fn parameter(value: &Value) -> Option<(u32, Encoding)> {
    Some(if value["in"] == "body" {
        (1, Encoding::Message(|| &BODY_PARAMETER))
    } else {
        (2, Encoding::OneOf(non_body_parameter))
    })
}

fn non_body_parameter(value: &Value) -> Option<(u32, Encoding)> {
    match value["in"].as_str()? {
        "header" => Some((1, Encoding::Message(|| &HEADER_OR_PATH_PARAMETER))),
        "query" => Some((3, Encoding::Message(|| &QUERY_PARAMETER))),
        "path" => Some((4, Encoding::Message(|| &HEADER_OR_PATH_PARAMETER))),
        _ => None,
    }
}

fn response_or_reference(value: &Value) -> Option<(u32, Encoding)> {
    Some(if is_reference(value) {
        (2, Encoding::Message(|| &REFERENCE))
    } else {
        (1, Encoding::Message(|| &RESPONSE))
    })
}

fn security_scheme(value: &Value) -> Option<(u32, Encoding)> {
    (value["type"] == "apiKey").then_some((2, Encoding::Message(|| &API_KEY)))
}

fn additional_properties(value: &Value) -> Option<(u32, Encoding)> {
    Some(if value.is_boolean() {
        (2, Encoding::Bool)
    } else {
        (1, Encoding::Message(|| &SCHEMA))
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
        if let Some((_, number, encoding)) = descriptor.fields.iter().find(|(name, _, _)| name == key) {
            encode_field(*number, *encoding, value, out, depth);
        } else if descriptor.extensions_field > 0 && key.starts_with("x-") {
            encode_named_value(descriptor.extensions_field, key, Encoding::Any, value, out, depth);
        } else if let Some((number, encoding)) = descriptor.other_keys {
            encode_named_value(number, key, *encoding, value, out, depth);
        }
    }
}

fn encode_named_value(
    number: u32,
    key: &str,
    encoding: Encoding,
    value: &Value,
    out: &mut Vec<u8>,
    depth: usize,
) {
    wire::put_message(out, number, |out| {
        wire::put_bytes(out, 1, key.as_bytes());
        encode_field(2, encoding, value, out, depth);
    });
}

fn encode_field(number: u32, encoding: Encoding, value: &Value, out: &mut Vec<u8>, depth: usize) {
    match encoding {
        Encoding::Text => {
            if let Some(text) = value.as_str() {
                wire::put_bytes(out, number, text.as_bytes());
            }
        }
        Encoding::Bool => {
            if let Some(flag) = value.as_bool() {
                wire::put_int(out, number, i64::from(flag));
            }
        }
        Encoding::Integer => {
            if let Some(integer) = value.as_i64() {
                wire::put_int(out, number, integer);
            }
        }
        Encoding::Float => {
            if let Some(float) = value.as_f64() {
                wire::put_double(out, number, float);
            }
        }
        // gnostic expects YAML here, and JSON is valid YAML.
        Encoding::Any => wire::put_message(out, number, |out| {
            wire::put_bytes(out, 2, value.to_string().as_bytes());
        }),
        Encoding::Message(descriptor) => {
            if value.is_object() {
                wire::put_message(out, number, |out| encode_message(descriptor(), value, out, depth));
            }
        }
        Encoding::Repeated(item_encoding) => {
            let items = value
                .as_array()
                .map_or(std::slice::from_ref(value), Vec::as_slice);
            for item in items {
                encode_field(number, *item_encoding, item, out, depth);
            }
        }
        Encoding::OneOf(choose) => {
            if let Some((variant_number, encoding)) = choose(value) {
                wire::put_message(out, number, |out| {
                    encode_field(variant_number, encoding, value, out, depth)
                });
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
    enum WireValue {
        Number(u64),
        Bytes(Vec<u8>),
    }

    /// A message's fields by their numbers.
    #[derive(Debug, Clone, Default)]
    struct DecodedMessage(BTreeMap<u32, Vec<WireValue>>);

    impl DecodedMessage {
        fn parse(mut bytes: &[u8]) -> Self {
            let mut decoded = Self::default();
            while let Some((number, wire_type)) = wire::read_tag(&mut bytes).unwrap() {
                let raw = match wire_type {
                    wire::VARINT => WireValue::Number(wire::read_varint(&mut bytes).unwrap()),
                    wire::FIXED64 => WireValue::Number(wire::read_fixed64(&mut bytes).unwrap()),
                    wire::BYTES => WireValue::Bytes(wire::read_bytes(&mut bytes).unwrap().to_vec()),
                    other => panic!("wire type {other}"),
                };
                decoded.0.entry(number).or_default().push(raw);
            }
            decoded
        }

        fn messages(&self, number: u32) -> Vec<DecodedMessage> {
            let all = self.0.get(&number).map(Vec::as_slice).unwrap_or_default();
            all.iter()
                .map(|raw| match raw {
                    WireValue::Bytes(bytes) => DecodedMessage::parse(bytes),
                    WireValue::Number(_) => panic!("field {number} is not a message"),
                })
                .collect()
        }

        /// Returns the nested message at a path of field numbers.
        fn message_at(&self, path: &[u32]) -> DecodedMessage {
            path.iter().fold(self.clone(), |message, number| {
                let [one] = &message.messages(*number)[..] else {
                    panic!("expected exactly one field {number} along {path:?}")
                };
                one.clone()
            })
        }

        /// Looks up `name` in a repeated field of name-value pairs.
        fn named_value(&self, number: u32, name: &str) -> DecodedMessage {
            let pair = self
                .messages(number)
                .into_iter()
                .find(|entry| entry.text(1) == name);
            pair.unwrap_or_else(|| panic!("no {name}")).message_at(&[2])
        }

        fn texts(&self, number: u32) -> Vec<String> {
            let all = self.0.get(&number).map(Vec::as_slice).unwrap_or_default();
            all.iter()
                .map(|raw| match raw {
                    WireValue::Bytes(bytes) => String::from_utf8(bytes.clone()).unwrap(),
                    WireValue::Number(_) => panic!("field {number} is not a string"),
                })
                .collect()
        }

        fn text(&self, number: u32) -> String {
            self.texts(number).concat()
        }

        fn number(&self, number: u32) -> Option<u64> {
            match self.0.get(&number)?.first()? {
                WireValue::Number(value) => Some(*value),
                WireValue::Bytes(_) => None,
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
        let message = DecodedMessage::parse(&encode(&document()));
        assert_eq!(message.text(1), "2.0");
        assert_eq!(message.message_at(&[2]).text(1), "Kubernetes");
        let path = message
            .message_at(&[8])
            .named_value(2, "/apis/apps/v1/deployments/{name}");
        let [parameter, reference] = &path.messages(9)[..] else {
            panic!("two parameters")
        };
        let parameter = parameter.message_at(&[1, 2, 4]);
        assert_eq!(
            (parameter.text(4), parameter.text(5)),
            ("name".into(), "string".into())
        );
        assert_eq!((parameter.number(1), parameter.number(19)), (Some(1), Some(1)));
        assert_eq!(reference.message_at(&[2]).text(1), "#/parameters/pretty");
        let patch = path.message_at(&[8]);
        assert_eq!(patch.text(5), "patchIt");
        assert_eq!(patch.texts(7), ["a/b", "c/d"]);
        let [body, force] = &patch.messages(8)[..] else {
            panic!("two parameters")
        };
        assert_eq!(body.message_at(&[1, 1, 5]).text(1), "#/definitions/Patch");
        let force = force.message_at(&[1, 2, 3]);
        assert_eq!((force.text(4), force.text(6)), ("force".into(), "boolean".into()));
        let response = patch.message_at(&[9]).named_value(1, "200").message_at(&[1]);
        assert_eq!(response.message_at(&[2, 1]).text(1), "#/definitions/Deployment");
        assert_eq!(
            patch.named_value(13, "x-kubernetes-group-version-kind").text(2),
            r#"{"group":"apps","kind":"Deployment","version":"v1"}"#
        );
        let schema = message.message_at(&[9]).named_value(1, "Deployment");
        assert_eq!(schema.message_at(&[22]).texts(1), ["object"]);
        assert_eq!(schema.texts(19), ["a"]);
        assert_eq!(schema.number(18), Some(1));
        assert_eq!(schema.named_value(31, "x-odd").text(2), "[1]");
        let field = |name: &str| schema.message_at(&[25]).named_value(1, name);
        let items = field("x-name").message_at(&[23, 1]);
        assert_eq!(items.message_at(&[22]).texts(1), ["string"]);
        assert_eq!(
            items
                .messages(20)
                .iter()
                .map(|any| any.text(2))
                .collect::<String>(),
            r#""a""b""#
        );
        let values = field("map").message_at(&[21, 1]);
        assert_eq!(
            (values.text(2), values.number(7)),
            ("int64".into(), Some(1.5f64.to_bits()))
        );
        assert_eq!(field("free").message_at(&[21]).number(2), Some(0));
        assert_eq!(
            message.message_at(&[12]).named_value(1, "BearerToken").texts(1),
            [""; 0]
        );
        assert_eq!(
            message
                .message_at(&[13])
                .named_value(1, "BearerToken")
                .message_at(&[2])
                .text(2),
            "authorization"
        );
    }

    #[test]
    fn omits_mistyped_values() {
        let mistyped = json!({
            "swagger": 2, "info": [], "paths": {"/a": {"get": 1, "parameters": [{"in": "cookie"}]}},
            "definitions": {"A": {"type": 1, "items": [1], "properties": [], "maxLength": -0.5}},
        });
        let message = DecodedMessage::parse(&encode(&mistyped));
        assert!(message.text(1).is_empty() && message.messages(2).is_empty());
        let mut deep = json!({});
        for _ in 0..1_000 {
            deep = json!({"items": deep});
        }
        assert!(!encode(&json!({"definitions": {"A": deep}})).is_empty());
        assert!(encode(&json!(1)).is_empty());
    }
}
