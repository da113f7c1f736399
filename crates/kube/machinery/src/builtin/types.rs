//! The built-in types, with schemas built on demand.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, LazyLock, OnceLock};

use serde_json::Value;
use smol_str::SmolStr;

use crate::Gvk;
use crate::schema::formats;
use crate::schema::{Additional, Kind, ListType, PatchStrategy, Schema, Subschema};

/// The output of `cargo xtask codegen types`. Its header documents the format.
const TYPES_TABLE: &str = include_str!("types.txt");

static BUILTIN_TYPES: LazyLock<BuiltinTypes> = LazyLock::new(|| BuiltinTypes::read(TYPES_TABLE));

/// Status types, whose required fields are not enforced.
const STATUS_TYPES: [&str; 9] = [
    "AttachedVolume",
    "ContainerStateTerminated",
    "DaemonEndpoint",
    "Event",
    "HostIP",
    "NodeSystemInfo",
    "PodIP",
    "ResourceHealth",
    "RoleRef",
];

/// The schema of a built-in kind.
///
/// Every field is nullable, as in Go. A field is required only if Kubernetes' validation rejects its zero value, which
/// applies to strings, objects and a pod's containers. This is less strict than the published OpenAPI, which also
/// marks a field as required if it merely lacks `omitempty`.
#[must_use]
pub fn schema(gvk: &Gvk) -> Option<&'static Schema> {
    let builtin_types = BuiltinTypes::get();
    builtin_types
        .index_by_kind(&gvk.group, &gvk.version, &gvk.kind)
        .map(resolve)
}

/// Returns the schema of the type at a table index.
pub(super) fn resolve(index: u32) -> &'static Schema {
    static EMPTY: LazyLock<Schema> = LazyLock::new(Schema::default);
    let builtin_types = BuiltinTypes::get();
    match usize::try_from(index)
        .ok()
        .and_then(|at| builtin_types.schema_cache.get(at))
    {
        Some(cell) => cell.get_or_init(|| builtin_types.build_schema(index)),
        None => &EMPTY,
    }
}

/// All built-in types. Each type's line is parsed on demand.
pub(crate) struct BuiltinTypes {
    lines: Vec<TypeLine>,
    index_by_alias_and_name: HashMap<(&'static str, &'static str), u32>,
    kinds: BTreeMap<(&'static str, &'static str, &'static str), u32>,
    schema_cache: Vec<OnceLock<Schema>>,
}

/// The unparsed line of one type. `package_alias` is the short package name that type references use.
struct TypeLine {
    package_alias: &'static str,
    package: &'static str,
    text: &'static str,
}

/// One type from the table.
pub(crate) struct TypeDef {
    /// The name in OpenAPI.
    pub(crate) full_name: String,
    /// Whether it has `x-kubernetes-map-type: atomic`.
    pub(crate) atomic: bool,
    /// The GVKs that use this type.
    pub(crate) kinds: Vec<(&'static str, &'static str, &'static str)>,
    /// Its fields or primitive type.
    pub(crate) body: TypeBody,
}

/// The structure of a type.
pub(crate) enum TypeBody {
    /// A struct.
    Fields(Vec<Field>),
    /// A type without fields.
    Primitive(Primitive),
}

/// A type without fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Primitive {
    Text,
    Int32,
    Int64,
    Bool,
    Double,
    Base64,
    Time,
    Object,
    Any,
    Quantity,
    IntOrString,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FieldType {
    Primitive(Primitive),
    List(Box<FieldType>),
    Map(Box<FieldType>),
    /// A type by its index in the table.
    Named(u32),
}

pub(crate) struct Field {
    pub(crate) name: &'static str,
    pub(crate) required: bool,
    pub(crate) field_type: FieldType,
    /// The enum values of the field or its items.
    pub(crate) enum_values: Vec<String>,
    pub(crate) default: Option<&'static str>,
    pub(crate) list_type: Option<&'static str>,
    pub(crate) list_map_keys: Vec<&'static str>,
    pub(crate) atomic_map: bool,
    pub(crate) patch_strategy: Option<&'static str>,
    pub(crate) patch_merge_key: Option<&'static str>,
}

impl BuiltinTypes {
    pub(crate) fn get() -> &'static Self {
        &BUILTIN_TYPES
    }

    /// The index of a kind's type.
    pub(crate) fn index_by_kind(&self, group: &str, version: &str, kind: &str) -> Option<u32> {
        self.kinds.get(&(group, version, kind)).copied()
    }

    /// The index of a type by its name in OpenAPI.
    pub(crate) fn index_by_name(&self, full: &str) -> Option<u32> {
        let (package, name) = full.rsplit_once('.')?;
        let alias_at = package.rmatch_indices('.').nth(1).map_or(0, |(at, _)| at + 1);
        let index = *self.index_by_alias_and_name.get(&(&package[alias_at..], name))?;
        (self.line(index).package == package).then_some(index)
    }

    /// The name of a type in OpenAPI.
    pub(crate) fn full_name(&self, index: u32) -> String {
        let line = self.line(index);
        format!("{}.{}", line.package, type_name_of(line.text))
    }

    fn line(&self, index: u32) -> &TypeLine {
        &self.lines[usize::try_from(index).unwrap_or(usize::MAX)]
    }

    fn read(text: &'static str) -> Self {
        let (mut package_alias, mut package) = ("", "");
        let mut lines = Vec::new();
        let mut index_by_alias_and_name = HashMap::new();
        let mut kinds = BTreeMap::new();
        for text in text.lines().filter(|line| !line.starts_with('#')) {
            if let Some(head) = text.strip_prefix("= ") {
                (package_alias, package) = head.split_once(' ').unwrap_or((head, ""));
                continue;
            }
            let index = u32::try_from(lines.len()).unwrap_or(u32::MAX);
            index_by_alias_and_name.insert((package_alias, type_name_of(text)), index);
            for kind in kinds_of(text) {
                kinds.insert(kind, index);
            }
            lines.push(TypeLine {
                package_alias,
                package,
                text,
            });
        }
        let schema_cache = lines.iter().map(|_| OnceLock::new()).collect();
        Self {
            lines,
            index_by_alias_and_name,
            kinds,
            schema_cache,
        }
    }

    /// Parses a type's line: its name (`#` marks an atomic map, `@` precedes each GVK), then its fields or `=TYPE`.
    pub(crate) fn type_def(&self, index: u32) -> TypeDef {
        let line = self.line(index);
        let (head, rest) = line.text.split_once(' ').unwrap_or((line.text, ""));
        let body = match rest.strip_prefix('=') {
            Some(type_code) => match self.parse_field_type(line.package_alias, type_code) {
                FieldType::Primitive(primitive) => TypeBody::Primitive(primitive),
                FieldType::List(_) | FieldType::Map(_) | FieldType::Named(_) => {
                    TypeBody::Primitive(Primitive::Any)
                }
            },
            None => TypeBody::Fields(
                rest.split(' ')
                    .filter_map(|text| self.parse_field(line.package_alias, text))
                    .collect(),
            ),
        };
        TypeDef {
            full_name: self.full_name(index),
            atomic: head.split('@').next().is_some_and(|name| name.ends_with('#')),
            kinds: kinds_of(line.text).collect(),
            body,
        }
    }

    /// Parses `NAME:TYPE;ATTRIBUTE;…`. `*` after the name marks a required field. The attributes are `E=` enum values
    /// (`~` for a space), `D=` default, `L=` list type and map keys, `P=` patch strategy, `K=` patch merge key, and `M`
    /// for an atomic map.
    fn parse_field(&self, package_alias: &str, text: &'static str) -> Option<Field> {
        let mut parts = text.split(';');
        let (name, type_code) = parts.next()?.split_once(':')?;
        let mut field = Field {
            name: name.trim_end_matches('*'),
            required: name.ends_with('*'),
            field_type: self.parse_field_type(package_alias, type_code),
            enum_values: Vec::new(),
            default: None,
            list_type: None,
            list_map_keys: Vec::new(),
            atomic_map: false,
            patch_strategy: None,
            patch_merge_key: None,
        };
        for attribute in parts {
            match attribute.split_once('=') {
                Some(("E", values)) => {
                    field.enum_values = values.split(',').map(|value| value.replace('~', " ")).collect()
                }
                Some(("D", value)) => field.default = Some(value),
                Some(("L", list)) => {
                    let mut words = list.split(',');
                    field.list_type = words.next();
                    field.list_map_keys = words.collect();
                }
                Some(("P", strategy)) => field.patch_strategy = Some(strategy),
                Some(("K", key)) => field.patch_merge_key = Some(key),
                _ => field.atomic_map = true,
            }
        }
        Some(field)
    }

    /// Parses a primitive type's code or a type name. The prefix `[` means a list of that type, and `{` a map.
    fn parse_field_type(&self, package_alias: &str, type_code: &str) -> FieldType {
        if let Some(inner) = type_code.strip_prefix('[') {
            return FieldType::List(Box::new(self.parse_field_type(package_alias, inner)));
        }
        if let Some(inner) = type_code.strip_prefix('{') {
            return FieldType::Map(Box::new(self.parse_field_type(package_alias, inner)));
        }
        FieldType::Primitive(match type_code {
            "s" => Primitive::Text,
            "i" => Primitive::Int32,
            "l" => Primitive::Int64,
            "t" => Primitive::Bool,
            "d" => Primitive::Double,
            "b" => Primitive::Base64,
            "time" => Primitive::Time,
            "o" => Primitive::Object,
            "a" => Primitive::Any,
            "q" => Primitive::Quantity,
            "n" => Primitive::IntOrString,
            name => {
                let key = name.split_once('/').unwrap_or((package_alias, name));
                // A test checks that every type reference in the table resolves.
                return self
                    .index_by_alias_and_name
                    .get(&key)
                    .map_or(FieldType::Primitive(Primitive::Any), |index| {
                        FieldType::Named(*index)
                    });
            }
        })
    }

    fn build_schema(&self, index: u32) -> Schema {
        let definition = self.type_def(index);
        let mut node = match definition.body {
            TypeBody::Primitive(primitive) => primitive_schema(primitive),
            TypeBody::Fields(fields) => {
                let mut node = Schema {
                    kind: Kind::Object,
                    nullable: true,
                    ..Schema::default()
                };
                let type_name = type_name_of(self.line(index).text);
                let required: Vec<SmolStr> = fields
                    .iter()
                    .filter(|field| is_required_by_validation(type_name, field))
                    .map(|field| field.name.into())
                    .collect();
                if !required.is_empty() {
                    node.constraints_mut().required = required;
                }
                node.properties = fields
                    .iter()
                    .map(|field| (field.name.into(), field_subschema(field)))
                    .collect();
                node
            }
        };
        // OpenAPI does not distinguish this empty struct from a free-form object.
        node.preserve_unknown &= !definition.full_name.ends_with(".CustomResourceSubresourceStatus");
        node.name = definition.full_name.into();
        node.atomic_map = definition.atomic;
        node
    }
}

/// Whether a server rejects an object without the field.
fn is_required_by_validation(type_name: &str, field: &Field) -> bool {
    let is_status_or_list = ["Status", "Condition", "List"]
        .iter()
        .any(|suffix| type_name.ends_with(suffix));
    if !field.required
        || is_status_or_list
        || STATUS_TYPES.contains(&type_name) && field.name != "kind" && field.name != "name"
    {
        return false;
    }
    match &field.field_type {
        FieldType::Primitive(
            Primitive::Text | Primitive::Base64 | Primitive::Quantity | Primitive::IntOrString,
        ) => true,
        FieldType::Primitive(_) | FieldType::Map(_) => false,
        FieldType::List(_) => type_name == "PodSpec" && field.name == "containers",
        FieldType::Named(index) => !matches!(
            type_name_of(BuiltinTypes::get().line(*index).text),
            "Time" | "MicroTime" | "ObjectMeta"
        ),
    }
}

fn primitive_schema(primitive: Primitive) -> Schema {
    let (kind, format) = match primitive {
        Primitive::Text => (Kind::String, ""),
        Primitive::Int32 => (Kind::Integer, "int32"),
        Primitive::Int64 => (Kind::Integer, "int64"),
        Primitive::Bool => (Kind::Boolean, ""),
        Primitive::Double => (Kind::Number, "double"),
        Primitive::Base64 => (Kind::String, formats::BYTES_OR_EMPTY),
        Primitive::Time => (Kind::String, "date-time"),
        Primitive::Object => (Kind::Object, ""),
        Primitive::Any | Primitive::Quantity => (Kind::Any, ""),
        Primitive::IntOrString => (Kind::IntOrString, ""),
    };
    let mut node = Schema {
        kind,
        nullable: true,
        preserve_unknown: matches!(primitive, Primitive::Object | Primitive::Any),
        ..Schema::default()
    };
    if !format.is_empty() {
        node.constraints_mut().format = format.into();
    }
    node
}

fn field_type_subschema(field_type: &FieldType, enum_values: &[String]) -> Subschema {
    match field_type {
        FieldType::Named(index) => Subschema::named(resolve, *index),
        FieldType::Primitive(_) | FieldType::List(_) | FieldType::Map(_) => {
            Subschema::inline(field_type_schema(field_type, enum_values))
        }
    }
}

fn field_type_schema(field_type: &FieldType, enum_values: &[String]) -> Schema {
    match field_type {
        // The clone is shallow: its fields are shared.
        FieldType::Named(index) => resolve(*index).clone(),
        FieldType::Primitive(primitive) => {
            let mut node = primitive_schema(*primitive);
            if !enum_values.is_empty() {
                node.constraints_mut().allowed = Some(
                    enum_values
                        .iter()
                        .map(|value| Value::from(value.as_str()))
                        .collect(),
                );
            }
            node
        }
        FieldType::List(inner) => Schema {
            kind: Kind::Array,
            nullable: true,
            items: Some(field_type_subschema(inner, enum_values)),
            ..Schema::default()
        },
        FieldType::Map(inner) => Schema {
            kind: Kind::Object,
            nullable: true,
            additional: Additional::Values(field_type_subschema(inner, enum_values)),
            ..Schema::default()
        },
    }
}

fn field_subschema(field: &Field) -> Subschema {
    // `claimRef` is the only field that is granular although its type is atomic.
    let is_granular = field.name == "claimRef";
    // A string or `int32` field without `omitempty` defaults to its zero value. Server-side apply uses that default
    // when a list item omits one of its key fields.
    let zero = [(Primitive::Text, ""), (Primitive::Int32, "0")]
        .into_iter()
        .find_map(|(primitive, zero)| {
            (field.required && field.field_type == FieldType::Primitive(primitive)).then_some(zero)
        });
    let default = field.default.or(zero);
    let has_attributes = is_granular
        || field.list_type.is_some()
        || default.is_some()
        || field.atomic_map
        || field.patch_strategy.is_some()
        || field.patch_merge_key.is_some();
    if !has_attributes {
        return field_type_subschema(&field.field_type, &field.enum_values);
    }
    let mut node = field_type_schema(&field.field_type, &field.enum_values);
    node.list_type = match field.list_type {
        Some("map") => Some(ListType::Map),
        Some("set") => Some(ListType::Set),
        Some(_) => Some(ListType::Atomic),
        None => node.list_type,
    };
    node.list_map_keys = field
        .list_map_keys
        .iter()
        .map(|key| SmolStr::new_static(key))
        .collect();
    node.atomic_map = field.atomic_map || node.atomic_map && !is_granular;
    node.default = default.map(|text| Arc::new(default_value(&field.field_type, text)));
    node.patch_strategy = field
        .patch_strategy
        .map_or(PatchStrategy::Unset, PatchStrategy::parse);
    node.patch_merge_key = field.patch_merge_key.map(SmolStr::new_static);
    Subschema::inline(node)
}

/// Parses a default value according to the field's type.
pub(crate) fn default_value(field_type: &FieldType, text: &str) -> Value {
    match field_type {
        FieldType::Primitive(Primitive::Int32 | Primitive::Int64) => {
            text.parse::<i64>().map_or(Value::Null, Value::from)
        }
        FieldType::Primitive(Primitive::Bool) => Value::from(text == "true"),
        FieldType::Primitive(_) | FieldType::List(_) | FieldType::Map(_) | FieldType::Named(_) => {
            Value::from(text)
        }
    }
}

fn type_name_of(line: &'static str) -> &'static str {
    line.split([' ', '#', '@']).next().unwrap_or_default()
}

fn kinds_of(line: &'static str) -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    let head = line.split(' ').next().unwrap_or_default();
    head.split('@').skip(1).filter_map(|kind| {
        let (api_version, kind) = kind.rsplit_once('/')?;
        let (group, version) = api_version.split_once('/')?;
        Some((group, version, kind))
    })
}

#[cfg(test)]
impl BuiltinTypes {
    pub(crate) fn len(&self) -> u32 {
        u32::try_from(self.lines.len()).unwrap()
    }
}
