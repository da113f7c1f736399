//! The variables and result types of CEL expressions in webhooks and admission policies.

use std::sync::LazyLock;

use machinery::cel::{Declared, Program};
use machinery::schema::{Additional, Kind, Link, Schema};

use crate::Field;
use crate::formats::qualified_name;

static REQUEST: LazyLock<Schema> = LazyLock::new(|| {
    let user = object([
        ("username uid", shape("string")),
        ("groups", shape("list(string)")),
        ("extra", shape("map(string, list(string))")),
    ]);
    object([
        (
            "kind requestKind",
            object([("group version kind", shape("string"))]),
        ),
        (
            "resource requestResource",
            object([("group version resource", shape("string"))]),
        ),
        (
            "subResource requestSubResource name namespace operation",
            shape("string"),
        ),
        ("userInfo", user),
        ("dryRun", shape("bool")),
        ("options", shape("dyn")),
    ])
});

static NAMESPACE: LazyLock<Schema> = LazyLock::new(|| {
    let metadata = object([
        ("name generateName namespace UID resourceVersion", shape("string")),
        ("labels annotations", shape("map(string, string)")),
        ("creationTimestamp deletionTimestamp", shape("timestamp")),
        ("deletionGracePeriodSeconds generation", shape("int")),
        ("finalizers", shape("list(string)")),
    ]);
    object([
        ("metadata", metadata),
        ("spec", object([("finalizers", shape("list(string)"))])),
        (
            "status",
            object([("phase", shape("string")), ("conditions", shape("list(dyn)"))]),
        ),
    ])
});

/// An object with fields, whose names are parted by spaces where several have one shape.
fn object<const N: usize>(fields: [(&str, Schema); N]) -> Schema {
    let mut object = Schema::new(Kind::Object);
    for (names, shape) in fields {
        let link = Link::inline(shape);
        object
            .properties
            .extend(names.split(' ').map(|name| (name.into(), link.clone())));
    }
    object
}

/// The shape of the values of a type; any, for a type that no schema describes.
fn shape(name: &str) -> Schema {
    /// Types with longer names are not followed: each variable could nest deeper than the one before it.
    const MAX_TYPE_NAME: usize = 256;
    let inside = |opening| {
        let inner = name.strip_prefix(opening)?.strip_suffix(')')?;
        (inner.len() <= MAX_TYPE_NAME).then(|| Link::inline(shape(inner)))
    };
    let mut schema = Schema::default();
    match (name, inside("list("), inside("map(string, ")) {
        (_, Some(items), _) => (schema.kind, schema.items) = (Kind::Array, Some(items)),
        (_, _, Some(values)) => (schema.kind, schema.additional) = (Kind::Object, Additional::Values(values)),
        ("bool", ..) => schema.kind = Kind::Boolean,
        ("int", ..) => schema.kind = Kind::Integer,
        ("double", ..) => schema.kind = Kind::Number,
        ("string", ..) => schema.kind = Kind::String,
        ("duration" | "timestamp", ..) => {
            schema.kind = Kind::String;
            schema.rules_mut().format = if name == "duration" { name } else { "date-time" }.into();
        }
        _ => {}
    }
    schema
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Condition,
    Variable,
    Message,
    Annotation,
}

/// The variables that only some expressions have.
#[derive(Debug, Default)]
pub(super) struct Scope {
    has_params: bool,
    variables: Option<Schema>,
}

impl Scope {
    /// Of a policy's spec, before its variables.
    pub(super) fn for_policy(spec: Field<'_>) -> Self {
        Self {
            has_params: spec.has("paramKind"),
            variables: None,
        }
    }

    /// The `matchConditions` of a webhook or a policy.
    pub(super) fn match_conditions(&self, parent: Field<'_>) {
        let conditions = parent.at("matchConditions").max_items(64);
        conditions.each(|condition| {
            self.check(condition.at("expression"), Purpose::Condition, "");
            condition.at("name").required().is(qualified_name);
        });
        conditions.unique_by("name");
    }

    /// Checks a variable's expression, and lets those that follow speak of it.
    pub(super) fn define(&mut self, name: &str, expression: Field<'_>) {
        self.variables.get_or_insert_with(|| object([]));
        let found = self.check(expression, Purpose::Variable, "expression is not specified");
        if let Some(variables) = self
            .variables
            .as_mut()
            .filter(|_| !expression.text().trim().is_empty())
        {
            variables
                .properties
                .insert(name.into(), Link::inline(shape(&found)));
        }
    }

    /// Checks an expression, and tells the name of its type; an empty one if it has none.
    pub(super) fn check(&self, expression: Field<'_>, purpose: Purpose, if_missing: &str) -> String {
        if expression.text().trim().is_empty() {
            expression.missing(if_missing);
            return String::new();
        }
        self.type_of(expression.text(), purpose)
            .unwrap_or_else(|problem| {
                expression.invalid(problem);
                String::new()
            })
    }

    fn type_of(&self, expression: &str, purpose: Purpose) -> Result<String, String> {
        let mut names = vec![
            ("object", Declared::Dyn),
            ("oldObject", Declared::Dyn),
            ("request", Declared::Shaped(&REQUEST)),
            ("namespaceObject", Declared::Shaped(&NAMESPACE)),
        ];
        names.extend(self.has_params.then_some(("params", Declared::Dyn)));
        names.extend(
            self.variables
                .as_ref()
                .map(|variables| ("variables", Declared::Shaped(variables))),
        );
        names.extend((purpose != Purpose::Message).then_some(("authorizer", Declared::Authorizer)));
        let program = Program::parse(expression).map_err(|error| error.to_string());
        let found = program
            .and_then(|program| program.result_type_in(&names))
            .map_err(|problem| format!("compilation failed: {problem}"))?;
        let expected = match (purpose, found.as_str()) {
            (Purpose::Variable, _)
            | (Purpose::Condition, "bool")
            | (Purpose::Message, "string")
            | (Purpose::Annotation, "string" | "null") => return Ok(found),
            (Purpose::Condition, _) => "bool",
            (Purpose::Message, _) => "string",
            (Purpose::Annotation, _) => "one of [string null_type]",
        };
        Err(format!("must evaluate to {expected} but got {found}"))
    }
}
