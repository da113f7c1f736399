//! The message table, parsed once from the committed text.

use std::collections::{BTreeMap, HashMap};
use std::sync::LazyLock;

/// The output of `cargo xtask codegen protobuf`. Its header documents the format.
const TABLE_TEXT: &str = include_str!("table.txt");

static TABLE: LazyLock<MessageTable> = LazyLock::new(|| MessageTable::parse(TABLE_TEXT));

/// The `meta.v1` kinds that exist in every group version.
const META_KINDS: [&str; 12] = [
    "APIGroup",
    "APIGroupList",
    "APIResourceList",
    "APIVersions",
    "CreateOptions",
    "DeleteOptions",
    "GetOptions",
    "ListOptions",
    "PatchOptions",
    "Status",
    "UpdateOptions",
    "WatchEvent",
];

/// All messages, with an index by kind.
pub(super) struct MessageTable {
    messages: Vec<Message>,
    kinds: BTreeMap<&'static str, BTreeMap<&'static str, usize>>,
    meta_kinds: BTreeMap<&'static str, usize>,
}

pub(super) struct Message {
    /// The message's JSON form.
    pub(super) json_form: JsonForm,
    /// The fields, sorted by number.
    pub(super) fields: Vec<Field>,
}

/// The JSON form of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JsonForm {
    /// An object of its fields.
    Object,
    /// A number, or a string with a suffix.
    Quantity,
    /// An integer or a string.
    IntOrString,
    /// RFC 3339, whole seconds.
    Time,
    /// RFC 3339, microseconds.
    MicroTime,
    /// A Go duration, such as `5m0s`.
    Duration,
    /// Any JSON, carried as text.
    Json,
    /// Any JSON, or an object in an envelope.
    RawExtension,
    /// A list of strings.
    Strings,
    /// A schema or a list of schemas.
    SchemaOrArray,
    /// A schema or a boolean.
    SchemaOrBool,
    /// A schema or a list of strings.
    SchemaOrStrings,
}

/// The type of a field's single value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldType {
    Text,
    Bytes,
    Bool,
    Int32,
    Int64,
    Double,
    /// The message's index in the table.
    Message(usize),
}

/// Whether a field is singular, repeated or a map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cardinality {
    One,
    List,
    Map,
}

/// When an empty or zero value appears in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ZeroHandling {
    /// A pointer: any value on the wire is serialized.
    Pointer,
    /// A pointer that is serialized as null if it is unset.
    NullablePointer,
    /// Required: always serialized.
    AlwaysSerialized,
    /// A zero value is omitted, but an empty message is serialized.
    OmitEmpty,
    /// A zero value is omitted, and so is an empty message.
    OmitZero,
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) number: u32,
    /// The JSON name; empty for an inlined message.
    pub(super) json_name: &'static str,
    pub(super) field_type: FieldType,
    pub(super) cardinality: Cardinality,
    pub(super) zero_handling: ZeroHandling,
}

impl Field {
    /// Whether the message's fields are inlined in the parent's JSON object.
    pub(super) fn is_inline(&self) -> bool {
        self.json_name.is_empty()
    }
}

impl Message {
    pub(super) fn field(&self, number: u32) -> Option<&Field> {
        let likely_index = usize::try_from(number).ok()?.checked_sub(1)?;
        match self.fields.get(likely_index) {
            Some(field) if field.number == number => Some(field),
            _ => {
                let at = self
                    .fields
                    .binary_search_by_key(&number, |field| field.number)
                    .ok()?;
                self.fields.get(at)
            }
        }
    }
}

impl MessageTable {
    pub(super) fn get() -> &'static Self {
        &TABLE
    }

    /// Returns the message at an index.
    pub(super) fn message(&self, at: usize) -> &Message {
        &self.messages[at]
    }

    /// Every kind's `apiVersion` and `kind`.
    #[cfg(test)]
    pub(super) fn all_kinds(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.kinds
            .iter()
            .flat_map(|(version, kinds)| kinds.keys().map(|kind| (*version, *kind)))
    }

    /// Returns the index of a kind's message.
    pub(super) fn message_index_for_kind(&self, api_version: &str, kind: &str) -> Option<usize> {
        self.non_meta_message_index(api_version, kind)
            .or_else(|| self.meta_kinds.get(kind).copied())
    }

    /// Like [`Self::message_index_for_kind`], but excludes [`META_KINDS`].
    pub(super) fn non_meta_message_index(&self, api_version: &str, kind: &str) -> Option<usize> {
        self.kinds.get(api_version)?.get(kind).copied()
    }

    /// Parses the table: a header `= PACKAGE APIVERSION`, then one line per message. `*` after its name marks a kind.
    fn parse(text: &'static str) -> Self {
        let lines = || {
            text.lines()
                .filter(|line| !line.starts_with('#') && !line.is_empty())
        };
        // Index the messages first, so that fields can refer to them.
        let mut indexes: HashMap<(&str, &str), usize> = HashMap::new();
        let mut package = "";
        for line in lines() {
            match line.strip_prefix("= ") {
                Some(header) => package = header.split(' ').next().unwrap_or_default(),
                None => {
                    let next_index = indexes.len();
                    indexes.insert((package, message_name(line)), next_index);
                }
            }
        }
        let mut table = Self {
            messages: Vec::with_capacity(indexes.len()),
            kinds: BTreeMap::new(),
            meta_kinds: BTreeMap::new(),
        };
        let mut version = "";
        for line in lines() {
            if let Some(header) = line.strip_prefix("= ") {
                (package, version) = header.split_once(' ').unwrap_or((header, "-"));
                continue;
            }
            let name = message_name(line);
            let next_index = table.messages.len();
            if line.split(' ').next().is_some_and(|word| word.ends_with('*')) {
                table.kinds.entry(version).or_default().insert(name, next_index);
            }
            if package == "meta.v1" && META_KINDS.contains(&name) {
                table.meta_kinds.insert(name, next_index);
            }
            let fields = line
                .split(' ')
                .skip(1)
                .map(|text| parse_field(text, package, &indexes))
                .collect();
            table.messages.push(Message {
                json_form: json_form_of(package, name),
                fields,
            });
        }
        table
    }
}

fn message_name(line: &'static str) -> &'static str {
    line.split([' ', '*']).next().unwrap_or_default()
}

fn json_form_of(package: &str, name: &str) -> JsonForm {
    match (package.split('.').next().unwrap_or_default(), name) {
        ("api", "Quantity" | "QuantityValue") => JsonForm::Quantity,
        ("util", "IntOrString") => JsonForm::IntOrString,
        ("meta", "Time") => JsonForm::Time,
        ("meta", "MicroTime") => JsonForm::MicroTime,
        ("meta", "Duration") => JsonForm::Duration,
        ("meta", "FieldsV1") | ("apiextensions", "JSON") => JsonForm::Json,
        ("pkg", "RawExtension") => JsonForm::RawExtension,
        ("meta", "Verbs") | ("authentication" | "authorization" | "certificates", "ExtraValue") => {
            JsonForm::Strings
        }
        ("apiextensions", "JSONSchemaPropsOrArray") => JsonForm::SchemaOrArray,
        ("apiextensions", "JSONSchemaPropsOrBool") => JsonForm::SchemaOrBool,
        ("apiextensions", "JSONSchemaPropsOrStringArray") => JsonForm::SchemaOrStrings,
        _ => JsonForm::Object,
    }
}

/// Reads `NUMBER:JSONNAME:TYPE`; a test checks that the committed table is well formed.
///
/// `TYPE` is a one-letter scalar type or a message name. Its prefix `[` means repeated and `{` a map. Its suffix `?`
/// means a pointer, `!` always serialized, `z` omitted even as an empty message, and `^` inlined in the parent.
fn parse_field(text: &'static str, package: &'static str, indexes: &HashMap<(&str, &str), usize>) -> Field {
    let mut parts = text.splitn(3, ':');
    let mut part = || parts.next().unwrap_or_default();
    let (number, json_name, type_code) = (part(), part(), part());
    let (cardinality, type_code) = match type_code.as_bytes().first() {
        Some(b'[') => (Cardinality::List, &type_code[1..]),
        Some(b'{') => (Cardinality::Map, &type_code[1..]),
        _ => (Cardinality::One, type_code),
    };
    let name = type_code.trim_end_matches(['?', '!', 'z', '^']);
    let zero_handling = match &type_code[name.len()..] {
        "?" | "?z" => ZeroHandling::Pointer,
        "?!" => ZeroHandling::NullablePointer,
        "!" => ZeroHandling::AlwaysSerialized,
        "z" => ZeroHandling::OmitZero,
        _ => ZeroHandling::OmitEmpty,
    };
    let field_type = match name {
        "s" => FieldType::Text,
        "b" => FieldType::Bytes,
        "t" => FieldType::Bool,
        "i" => FieldType::Int32,
        "l" => FieldType::Int64,
        "d" => FieldType::Double,
        name => {
            let key = name.split_once('/').unwrap_or((package, name));
            FieldType::Message(
                indexes
                    .get(&key)
                    .copied()
                    .expect("every message reference in the table resolves"),
            )
        }
    };
    let number = number.parse().expect("the table's field numbers are numbers");
    Field {
        number,
        json_name,
        field_type,
        cardinality,
        zero_handling,
    }
}
