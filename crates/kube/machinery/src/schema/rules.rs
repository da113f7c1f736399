//! Evaluates `x-kubernetes-validations`. A transition rule (one that uses `oldSelf`) runs only if there is an old
//! value, unless it sets `optionalOldSelf`.

use serde_json::Value;

use super::correlate::Correlator;
use super::field_path::FieldPath;
use super::{Additional, MAX_CAUSES, Schema};
use crate::Cause;
use crate::cel::{Binding, Budget, CelError, Program};

/// The maximum length of a `messageExpression` result, in bytes. Longer ones are ignored.
const MAX_MESSAGE_BYTES: usize = 5 * 1_024;

/// A CEL validation rule. One that does not parse rejects every value.
#[derive(Debug, Clone)]
pub struct Rule {
    text: String,
    program: Result<Program, CelError>,
    message: String,
    message_expression: Option<Program>,
    reason: String,
    /// The path at which violations are reported, relative to the rule's node.
    field_path: String,
    is_transition_rule: bool,
    optional_old_self: bool,
}

/// Converts a `fieldPath` such as `.a['b.c']` to an error path. Returns `None` if `node` has no such field.
pub(super) fn field_path(mut rest: &str, mut node: &Schema) -> Option<String> {
    let mut path = String::new();
    while !rest.is_empty() {
        let name;
        (name, rest) = match rest.strip_prefix('.') {
            Some(rest) => rest.split_at(rest.find(['.', '[', ']']).unwrap_or(rest.len())),
            None => rest.strip_prefix("['")?.split_once("']")?,
        };
        let name = name.replace("\\'", "'").replace("\\\\", "\\");
        path += &if node.properties.is_empty() {
            format!("[{name}]")
        } else {
            format!(".{name}")
        };
        node = node.property(&name)?;
    }
    Some(path.trim_start_matches('.').to_owned())
}

/// The rule violations and the remaining budget of one object.
struct EvaluationState<'a> {
    causes: &'a mut Vec<Cause>,
    /// The violations of unchanged values.
    ratcheted: Vec<Cause>,
    budget: &'a mut Budget,
    correlator: Correlator,
    /// Whether budget exhaustion has been reported.
    is_exhausted: bool,
}

impl Rule {
    /// Parses an entry of a node's `x-kubernetes-validations`.
    pub(super) fn from_value(value: &Value, node: &Schema) -> Self {
        let text = |field: &str| value[field].as_str().unwrap_or_default().trim();
        let program = Program::parse(text("rule"));
        Self {
            is_transition_rule: program
                .as_ref()
                .is_ok_and(|program| program.references_variable("oldSelf")),
            program,
            message: text("message").to_owned(),
            message_expression: Program::parse(text("messageExpression")).ok(),
            reason: text("reason").to_owned(),
            field_path: field_path(text("fieldPath"), node).unwrap_or_default(),
            optional_old_self: value["optionalOldSelf"] == true,
            text: text("rule").to_owned(),
        }
    }

    fn check(
        &self,
        current: &CorrelatedValue<'_>,
        schema: &Schema,
        location: &FieldPath<'_>,
        state: &mut EvaluationState<'_>,
    ) {
        if state.is_exhausted
            || state.causes.len() >= MAX_CAUSES
            || (self.is_transition_rule && current.old.is_none() && !self.optional_old_self)
        {
            return;
        }
        let mut variables = vec![("self", Binding::Value(current.value))];
        if self.optional_old_self {
            variables.push(("oldSelf", Binding::Optional(current.old)));
        } else if let Some(old) = current.old {
            variables.push(("oldSelf", Binding::Value(old)));
        }
        let mut evaluate = |program: &Program| program.evaluate(&variables, Some(schema), state.budget);
        let field = |suffix: &str| match format!("{location}.{suffix}").trim_matches('.') {
            "" => "<nil>".to_owned(),
            field => field.to_owned(),
        };
        let kind = || Value::from(schema.kind.name());
        match self
            .program
            .as_ref()
            .map_err(Clone::clone)
            .and_then(&mut evaluate)
        {
            Ok(Value::Bool(true)) => {}
            Ok(_) => {
                let computed_message = self
                    .message_expression
                    .as_ref()
                    .and_then(|program| evaluate(program).ok());
                let cause = self.violation(
                    &field(&self.field_path),
                    &kind(),
                    computed_message.as_ref().and_then(Value::as_str),
                );
                if !self.is_transition_rule && current.is_unchanged {
                    state.ratcheted.push(cause);
                    state.ratcheted.truncate(MAX_CAUSES);
                } else {
                    state.causes.push(cause);
                }
            }
            Err(error) => {
                state.is_exhausted = state.budget.is_spent();
                state
                    .causes
                    .push(Cause::invalid(&field(""), &kind(), &self.format_error(&error)));
            }
        }
    }

    /// Builds the error for a violated rule, using the `messageExpression` result if it is usable.
    fn violation(&self, field: &str, kind: &Value, computed_message: Option<&str>) -> Cause {
        let is_usable = |text: &&str| (1..=MAX_MESSAGE_BYTES).contains(&text.len()) && !text.contains('\n');
        let detail = match computed_message.map(str::trim).filter(is_usable) {
            Some(text) => text,
            None if self.message.is_empty() => &format!("failed rule: {}", self.text),
            None => &self.message,
        };
        match self.reason.as_str() {
            "FieldValueForbidden" => Cause::forbidden(field, detail),
            "FieldValueRequired" => Cause::required(field, detail),
            "FieldValueDuplicate" => Cause::duplicate(field, kind),
            _ => Cause::invalid(field, kind, detail),
        }
    }

    /// Formats an evaluation error.
    fn format_error(&self, error: &CelError) -> String {
        let name = if self.message.is_empty() {
            &self.text
        } else {
            &self.message
        };
        let why = match error {
            CelError::Syntax(_) => return format!("rule compile error: compilation failed: {error}"),
            CelError::OutOfBudget => return error.to_string(),
            CelError::Evaluate(_) | CelError::Pending => return format!("{error} evaluating rule: {name}"),
            CelError::NoOverload => {
                "call arguments did not match a supported operator, function or macro signature"
            }
            CelError::TooExpensive => {
                "no further validation rules will be run due to call cost exceeds limit"
            }
        };
        format!("'{error}': {why} for rule: {name}")
    }
}

/// A value paired with its old version.
struct CorrelatedValue<'a> {
    value: &'a Value,
    /// The old value, if it can be correlated and was not null.
    old: Option<&'a Value>,
    /// Whether the value equals its old value. If there is no old value to compare with, this is inherited from the
    /// parent.
    is_unchanged: bool,
}

impl<'a> CorrelatedValue<'a> {
    /// Pairs a child value with its old version.
    fn child(&self, value: &'a Value, old: Option<&'a Value>) -> Self {
        let old = old.filter(|old| !old.is_null());
        CorrelatedValue {
            value,
            old,
            is_unchanged: old.map_or(self.is_unchanged, |old| old == value),
        }
    }
}

/// Evaluates an object's rules within a budget. `old` is the stored object. Returns the ratcheted violations.
pub(super) fn check(
    object: &Value,
    old: Option<&Value>,
    schema: &Schema,
    budget: &mut Budget,
    causes: &mut Vec<Cause>,
) -> Vec<Cause> {
    let current = CorrelatedValue {
        value: object,
        old,
        is_unchanged: !FieldPath::Root.is_resource(object) && old == Some(object),
    };
    let mut state = EvaluationState {
        causes,
        ratcheted: Vec::new(),
        budget,
        correlator: Correlator::default(),
        is_exhausted: false,
    };
    check_subtree(&current, schema, &FieldPath::Root, &mut state);
    state.ratcheted
}

fn check_subtree(
    current: &CorrelatedValue<'_>,
    schema: &Schema,
    location: &FieldPath<'_>,
    state: &mut EvaluationState<'_>,
) {
    if current.value.is_null() || !schema.features().rules {
        return;
    }
    if let Some(constraints) = &schema.constraints {
        for rule in &constraints.validations {
            rule.check(current, schema, location, state);
        }
    }
    match current.value {
        Value::Object(map) => {
            for (key, value) in map {
                let (subschema, location) = match (schema.properties.get(key.as_str()), &schema.additional) {
                    (Some(subschema), _) => (subschema, FieldPath::Field(location, key)),
                    (None, Additional::Values(subschema)) => (subschema, FieldPath::Key(location, key)),
                    (None, Additional::Unset | Additional::Any | Additional::Forbidden) => continue,
                };
                let mut child_value = current.child(value, current.old.and_then(|old| old.get(key)));
                if location.is_type_meta() {
                    child_value.is_unchanged = false;
                }
                check_subtree(&child_value, subschema, &location, state);
            }
        }
        Value::Array(items) => {
            let Some(node) = schema.item() else { return };
            for (index, item) in items.iter().enumerate() {
                let child_value = current.child(item, state.correlator.old_item(item, current.old, schema));
                check_subtree(&child_value, node, &FieldPath::Index(location, index), state);
            }
        }
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Null => {}
    }
}
