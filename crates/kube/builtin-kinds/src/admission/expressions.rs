//! The variables and result types of CEL expressions in webhooks and admission policies.

use std::sync::LazyLock;

use machinery::cel::{Declared, Program};
use machinery::schema::{Additional, Kind, Schema, Subschema};

use crate::Field;
use crate::formats::qualified_name;

static REQUEST_SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let user = object_schema([
        ("username uid", schema_of_type("string")),
        ("groups", schema_of_type("list(string)")),
        ("extra", schema_of_type("map(string, list(string))")),
    ]);
    object_schema([
        (
            "kind requestKind",
            object_schema([("group version kind", schema_of_type("string"))]),
        ),
        (
            "resource requestResource",
            object_schema([("group version resource", schema_of_type("string"))]),
        ),
        (
            "subResource requestSubResource name namespace operation",
            schema_of_type("string"),
        ),
        ("userInfo", user),
        ("dryRun", schema_of_type("bool")),
        ("options", schema_of_type("dyn")),
    ])
});

static NAMESPACE_SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let metadata = object_schema([
        (
            "name generateName namespace UID resourceVersion",
            schema_of_type("string"),
        ),
        ("labels annotations", schema_of_type("map(string, string)")),
        ("creationTimestamp deletionTimestamp", schema_of_type("timestamp")),
        ("deletionGracePeriodSeconds generation", schema_of_type("int")),
        ("finalizers", schema_of_type("list(string)")),
    ]);
    object_schema([
        ("metadata", metadata),
        (
            "spec",
            object_schema([("finalizers", schema_of_type("list(string)"))]),
        ),
        (
            "status",
            object_schema([
                ("phase", schema_of_type("string")),
                ("conditions", schema_of_type("list(dyn)")),
            ]),
        ),
    ])
});

/// Builds an object schema. Space-separated field names share one schema.
fn object_schema<const N: usize>(fields: [(&str, Schema); N]) -> Schema {
    let mut object = Schema::new(Kind::Object);
    for (names, field_schema) in fields {
        let subschema = Subschema::inline(field_schema);
        object
            .properties
            .extend(names.split(' ').map(|name| (name.into(), subschema.clone())));
    }
    object
}

/// Returns the schema of a CEL type, or an untyped schema if it has none.
fn schema_of_type(name: &str) -> Schema {
    /// A type with a longer name is treated as untyped. Each variable can nest the type of the previous variable, so
    /// without this limit the schemas could become very deep.
    const MAX_TYPE_NAME: usize = 256;
    let element_schema = |opening| {
        let inner = name.strip_prefix(opening)?.strip_suffix(')')?;
        (inner.len() <= MAX_TYPE_NAME).then(|| Subschema::inline(schema_of_type(inner)))
    };
    let mut schema = Schema::default();
    match (name, element_schema("list("), element_schema("map(string, ")) {
        (_, Some(items), _) => (schema.kind, schema.items) = (Kind::Array, Some(items)),
        (_, _, Some(values)) => (schema.kind, schema.additional) = (Kind::Object, Additional::Values(values)),
        ("bool", ..) => schema.kind = Kind::Boolean,
        ("int", ..) => schema.kind = Kind::Integer,
        ("double", ..) => schema.kind = Kind::Number,
        ("string", ..) => schema.kind = Kind::String,
        ("duration" | "timestamp", ..) => {
            schema.kind = Kind::String;
            schema.constraints_mut().format = if name == "duration" { name } else { "date-time" }.into();
        }
        _ => {}
    }
    schema
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpressionKind {
    Condition,
    Variable,
    Message,
    Annotation,
}

/// The CEL variables that only some expressions can use: `params` and `variables`.
#[derive(Debug, Default)]
pub(super) struct CelScope {
    has_params: bool,
    variables: Option<Schema>,
}

impl CelScope {
    /// Returns the scope of a policy's spec, before its variables are defined.
    pub(super) fn for_policy(spec: Field<'_>) -> Self {
        Self {
            has_params: spec.has("paramKind"),
            variables: None,
        }
    }

    /// Validates the `matchConditions` of a webhook or a policy.
    pub(super) fn validate_match_conditions(&self, parent: Field<'_>) {
        let conditions = parent.at("matchConditions").max_items(64);
        conditions.each(|condition| {
            self.validate_expression(condition.at("expression"), ExpressionKind::Condition, "");
            condition.at("name").required().is(qualified_name);
        });
        conditions.unique_by("name");
    }

    /// Validates a variable's expression, and declares the variable for later expressions.
    pub(super) fn declare_variable(&mut self, name: &str, expression: Field<'_>) {
        self.variables.get_or_insert_with(|| object_schema([]));
        let result_type = self.validate_expression(
            expression,
            ExpressionKind::Variable,
            "expression is not specified",
        );
        if let Some(variables) = self
            .variables
            .as_mut()
            .filter(|_| !expression.text().trim().is_empty())
        {
            variables
                .properties
                .insert(name.into(), Subschema::inline(schema_of_type(&result_type)));
        }
    }

    /// Validates an expression and returns its type name, which is empty if it has no type.
    pub(super) fn validate_expression(
        &self,
        expression: Field<'_>,
        expression_kind: ExpressionKind,
        missing_message: &str,
    ) -> String {
        if expression.text().trim().is_empty() {
            expression.report_required(missing_message);
            return String::new();
        }
        self.type_of(expression.text(), expression_kind)
            .unwrap_or_else(|problem| {
                expression.invalid(problem);
                String::new()
            })
    }

    fn type_of(&self, expression: &str, expression_kind: ExpressionKind) -> Result<String, String> {
        let mut declarations = vec![
            ("object", Declared::Dyn),
            ("oldObject", Declared::Dyn),
            ("request", Declared::WithSchema(&REQUEST_SCHEMA)),
            ("namespaceObject", Declared::WithSchema(&NAMESPACE_SCHEMA)),
        ];
        declarations.extend(self.has_params.then_some(("params", Declared::Dyn)));
        declarations.extend(
            self.variables
                .as_ref()
                .map(|variables| ("variables", Declared::WithSchema(variables))),
        );
        declarations.extend(
            (expression_kind != ExpressionKind::Message).then_some(("authorizer", Declared::Authorizer)),
        );
        let program = Program::parse(expression).map_err(|error| error.to_string());
        let result_type = program
            .and_then(|program| program.result_type_in(&declarations))
            .map_err(|problem| format!("compilation failed: {problem}"))?;
        let expected = match (expression_kind, result_type.as_str()) {
            (ExpressionKind::Variable, _)
            | (ExpressionKind::Condition, "bool")
            | (ExpressionKind::Message, "string")
            | (ExpressionKind::Annotation, "string" | "null") => return Ok(result_type),
            (ExpressionKind::Condition, _) => "bool",
            (ExpressionKind::Message, _) => "string",
            (ExpressionKind::Annotation, _) => "one of [string null_type]",
        };
        Err(format!("must evaluate to {expected} but got {result_type}"))
    }
}
