//! CEL types, and their derivation from schemas.

use std::fmt;
use std::sync::LazyLock;

use crate::schema::{Additional, Kind, Schema, Subschema};

pub(super) const OPTIONAL: &str = "optional_type";
pub(super) const BOOL: Type<'static> = Type::simple("bool");
pub(super) const INT: Type<'static> = Type::simple("int");
pub(super) const STRING: Type<'static> = Type::simple("string");

#[derive(Debug, Clone)]
pub(super) enum Type<'a> {
    /// A type that is known only at run time.
    Dyn,
    /// A type that unifies with any other, such as the item type of `[]`.
    Unbound,
    /// A named type with its parameters: `int`, `map(string, int)`.
    Named(&'static str, Vec<Type<'a>>),
    Object(SchemaNode<'a>),
}

/// A schema node, viewed as a CEL type.
#[derive(Debug, Clone, Copy)]
pub(super) struct SchemaNode<'a> {
    pub(super) schema: &'a Schema,
    /// Whether the node is a whole resource. If so, expressions can access its `apiVersion`, `kind` and name even if
    /// the schema does not declare them.
    pub(super) is_resource: bool,
    /// Whether undeclared fields are inaccessible, as in CRD rules. Otherwise they are `dyn`.
    pub(super) hides_undeclared_fields: bool,
}

/// The schema of the fields that every resource has.
static RESOURCE: LazyLock<Schema> = LazyLock::new(|| {
    let with_strings = |names: [&str; 2]| Schema {
        properties: names
            .map(|name| (name.into(), Subschema::inline(Schema::new(Kind::String))))
            .into(),
        ..Schema::new(Kind::Object)
    };
    let mut resource = with_strings(["apiVersion", "kind"]);
    resource
        .properties
        .insert("metadata".into(), with_strings(["name", "generateName"]).into());
    resource
});

impl<'a> SchemaNode<'a> {
    fn child(self, schema: &'a Schema) -> Self {
        Self {
            schema,
            is_resource: schema.embedded_resource,
            ..self
        }
    }

    pub(super) fn field(self, name: &str) -> Option<Self> {
        let declares_all = || {
            let paths = ["apiVersion", "kind", "metadata.name", "metadata.generateName"];
            paths.iter().all(|path| self.schema.at(path.split('.')).is_some())
        };
        let implicit = RESOURCE
            .properties
            .get(name)
            .filter(|_| self.is_resource && !declares_all());
        Some(self.child(implicit.or_else(|| self.schema.properties.get(name))?))
    }

    /// The items of a list, or the values of a map.
    pub(super) fn element(self) -> Option<Self> {
        match &self.schema.additional {
            Additional::Values(values) => Some(self.child(values)),
            Additional::Unset | Additional::Any | Additional::Forbidden => {
                Some(self.child(self.schema.item()?))
            }
        }
    }

    pub(super) fn format(self) -> &'a str {
        self.schema
            .constraints
            .as_ref()
            .map_or("", |constraints| constraints.format.as_str())
    }

    /// Returns the node's CEL type, or `None` if expressions cannot access it.
    pub(super) fn cel_type(self) -> Option<Type<'a>> {
        let unknown = (!self.hides_undeclared_fields).then_some(Type::Dyn);
        let is_free_form = self.schema.preserve_unknown || matches!(self.schema.additional, Additional::Any);
        Some(match self.schema.kind {
            Kind::Any => unknown?,
            Kind::IntOrString => Type::Dyn,
            Kind::Boolean => BOOL,
            Kind::Integer => INT,
            Kind::Number => Type::simple("double"),
            Kind::String => Type::simple(match self.format() {
                "date" | "date-time" => "timestamp",
                "duration" => "duration",
                "byte" => "bytes",
                _ => "string",
            }),
            Kind::Array => Type::list(self.element().map_or(unknown, Self::cel_type)?),
            Kind::Object => match self.element() {
                Some(values) => Type::map(STRING, values.cel_type()?),
                None => unknown.filter(|_| is_free_form).unwrap_or(Type::Object(self)),
            },
        })
    }
}

impl<'a> Type<'a> {
    /// Creates a named type without parameters.
    pub(super) const fn simple(name: &'static str) -> Self {
        Self::Named(name, Vec::new())
    }

    pub(super) fn list(item: Self) -> Self {
        Self::Named("list", vec![item])
    }

    pub(super) fn map(key: Self, value: Self) -> Self {
        Self::Named("map", vec![key, value])
    }

    pub(super) fn optional(value: Self) -> Self {
        Self::Named(OPTIONAL, vec![value])
    }

    /// Returns the type's name and parameters.
    pub(super) fn name_and_parameters(&self) -> (&'static str, &[Self]) {
        match self {
            Self::Dyn | Self::Unbound => ("dyn", &[]),
            Self::Named(name, parameters) => (name, parameters),
            Self::Object(_) => ("object", &[]),
        }
    }

    pub(super) fn parameters(&self) -> &[Self] {
        self.name_and_parameters().1
    }

    pub(super) fn name(&self) -> &'static str {
        self.name_and_parameters().0
    }

    /// Returns an optional's inner type, or any other type unchanged.
    pub(super) fn unwrap_optional(&self) -> &Self {
        if let (OPTIONAL, [inner]) = self.name_and_parameters() {
            inner
        } else {
            self
        }
    }

    /// Returns the number of nodes in the type.
    pub(super) fn node_count(&self) -> usize {
        1 + self.parameters().iter().map(Self::node_count).sum::<usize>()
    }

    fn is_nullable(&self) -> bool {
        matches!(self.name(), "object" | "timestamp" | "duration" | OPTIONAL) || self.name().contains('.')
    }

    /// Returns the common type of two compatible types.
    pub(super) fn unify(&self, other: &Self) -> Option<Self> {
        match (self, other) {
            (Self::Unbound, ty) | (ty, Self::Unbound) => Some(ty.clone()),
            (Self::Dyn, _) | (_, Self::Dyn) => Some(Self::Dyn),
            (Self::Named("null", _), ty) | (ty, Self::Named("null", _)) if ty.is_nullable() => {
                Some(ty.clone())
            }
            (Self::Named("type", _), Self::Named("type", _)) => Some(self.clone()),
            (Self::Named(name, left), Self::Named(other_name, right)) if name == other_name => {
                let parameters = left.iter().zip(right).map(|(left, right)| left.unify(right));
                Some(Self::Named(name, parameters.collect::<Option<_>>()?))
            }
            (Self::Object(left), Self::Object(right)) => {
                let has_same_name = !left.schema.name.is_empty() && left.schema.name == right.schema.name;
                (has_same_name || std::ptr::eq(left.schema, right.schema)).then(|| self.clone())
            }
            (Self::Named(..) | Self::Object(_), _) => None,
        }
    }

    /// Returns whether values of these two types may appear in the same list literal. Unlike in `unify`, `dyn` does
    /// not match other types here.
    pub(super) fn is_homogeneous_with(&self, other: &Self) -> bool {
        let ((name, left), (other_name, right)) = (self.name_and_parameters(), other.name_and_parameters());
        let is_unbound = matches!(self, Self::Unbound) || matches!(other, Self::Unbound);
        is_unbound
            || (name == other_name
                && self.unify(other).is_some()
                && left.iter().zip(right).all(|(a, b)| a.is_homogeneous_with(b)))
    }
}

/// Formats types as a comma-separated list.
pub(super) fn format_types(types: &[Type<'_>]) -> String {
    types.iter().map(Type::to_string).collect::<Vec<_>>().join(", ")
}

impl fmt::Display for Type<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, self.name_and_parameters()) {
            (Self::Object(node), _) if !node.schema.name.is_empty() => out.write_str(&node.schema.name),
            (_, (name, [])) => out.write_str(name),
            (_, (name, parameters)) => write!(out, "{name}({})", format_types(parameters)),
        }
    }
}
