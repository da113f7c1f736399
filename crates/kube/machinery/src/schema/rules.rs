//! `x-kubernetes-validations`: rules in CEL, evaluated on every node that has some. A rule that speaks of `oldSelf` is
//! asked only where there is an old value to compare with, unless it takes that as optional.

use serde_json::Value;

use super::former::Former;
use super::place::Place;
use super::{Additional, MAX_CAUSES, Schema};
use crate::Cause;
use crate::cel::{Budget, CelError, Given, Program};

/// A longer message is not taken from a `messageExpression`, in bytes.
const MAX_MESSAGE: usize = 5 * 1_024;

/// One rule. One that cannot be read refuses every value.
#[derive(Debug, Clone)]
pub struct Rule {
    text: String,
    program: Result<Program, CelError>,
    message: String,
    message_expression: Option<Program>,
    reason: String,
    /// From its node to the field that is to blame.
    field_path: String,
    transition: bool,
    optional_old: bool,
}

/// A `fieldPath` such as `.a['b.c']` as causes name fields, if it leads to one below a node.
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

/// What the rules of one object have found, and may still cost.
struct Findings<'a> {
    causes: &'a mut Vec<Cause>,
    /// Of values that are what they were.
    tolerated: Vec<Cause>,
    budget: &'a mut Budget,
    former: Former,
    /// Whether the budget ran out, and a cause says so.
    is_over: bool,
}

impl Rule {
    /// From an entry of a node's `x-kubernetes-validations`.
    pub(super) fn from_value(value: &Value, node: &Schema) -> Self {
        let text = |field: &str| value[field].as_str().unwrap_or_default().trim();
        let program = Program::parse(text("rule"));
        Self {
            transition: program.as_ref().is_ok_and(|program| program.mentions("oldSelf")),
            program,
            message: text("message").to_owned(),
            message_expression: Program::parse(text("messageExpression")).ok(),
            reason: text("reason").to_owned(),
            field_path: field_path(text("fieldPath"), node).unwrap_or_default(),
            optional_old: value["optionalOldSelf"] == true,
            text: text("rule").to_owned(),
        }
    }

    fn check(&self, here: &Here<'_>, schema: &Schema, place: &Place<'_>, found: &mut Findings<'_>) {
        if found.is_over
            || found.causes.len() >= MAX_CAUSES
            || (self.transition && here.old.is_none() && !self.optional_old)
        {
            return;
        }
        let mut variables = vec![("self", Given::Value(here.value))];
        if self.optional_old {
            variables.push(("oldSelf", Given::Optional(here.old)));
        } else if let Some(old) = here.old {
            variables.push(("oldSelf", Given::Value(old)));
        }
        let mut evaluate = |program: &Program| program.evaluate(&variables, Some(schema), found.budget);
        let field = |below: &str| match format!("{place}.{below}").trim_matches('.') {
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
                let made = self
                    .message_expression
                    .as_ref()
                    .and_then(|program| evaluate(program).ok());
                let cause = self.violation(
                    &field(&self.field_path),
                    &kind(),
                    made.as_ref().and_then(Value::as_str),
                );
                if !self.transition && here.is_unchanged {
                    found.tolerated.push(cause);
                    found.tolerated.truncate(MAX_CAUSES);
                } else {
                    found.causes.push(cause);
                }
            }
            Err(error) => {
                found.is_over = found.budget.is_spent();
                found
                    .causes
                    .push(Cause::invalid(&field(""), &kind(), &self.failure(&error)));
            }
        }
    }

    /// That it does not hold, with the message that its expression made if that will do.
    fn violation(&self, field: &str, kind: &Value, made: Option<&str>) -> Cause {
        let will_do = |text: &&str| (1..=MAX_MESSAGE).contains(&text.len()) && !text.contains('\n');
        let detail = match made.map(str::trim).filter(will_do) {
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

    /// That it has no answer.
    fn failure(&self, error: &CelError) -> String {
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

/// A value with rules, and what it was.
struct Here<'a> {
    value: &'a Value,
    /// What stood in its place, if that is known and was not null.
    old: Option<&'a Value>,
    /// Whether the value itself, or else the nearest above that was known again, is what it was.
    is_unchanged: bool,
}

impl<'a> Here<'a> {
    /// What is in it, where something else stood before.
    fn below(&self, value: &'a Value, old: Option<&'a Value>) -> Self {
        let old = old.filter(|old| !old.is_null());
        Here {
            value,
            old,
            is_unchanged: old.map_or(self.is_unchanged, |old| old == value),
        }
    }
}

/// Evaluates all rules of an object, as far as a budget goes; `old` is what it replaces. Gives what is tolerated.
pub(super) fn check(
    object: &Value,
    old: Option<&Value>,
    schema: &Schema,
    budget: &mut Budget,
    causes: &mut Vec<Cause>,
) -> Vec<Cause> {
    let here = Here {
        value: object,
        old,
        is_unchanged: !Place::Root.is_whole(object) && old == Some(object),
    };
    let mut found = Findings {
        causes,
        tolerated: Vec::new(),
        budget,
        former: Former::default(),
        is_over: false,
    };
    check_below(&here, schema, &Place::Root, &mut found);
    found.tolerated
}

fn check_below(here: &Here<'_>, schema: &Schema, place: &Place<'_>, found: &mut Findings<'_>) {
    if here.value.is_null() || !schema.holds().rules {
        return;
    }
    if let Some(rules) = &schema.rules {
        for rule in &rules.validations {
            rule.check(here, schema, place, found);
        }
    }
    match here.value {
        Value::Object(map) => {
            for (key, value) in map {
                let (link, place) = match (schema.properties.get(key.as_str()), &schema.additional) {
                    (Some(link), _) => (link, Place::Field(place, key)),
                    (None, Additional::Values(link)) => (link, Place::Key(place, key)),
                    (None, Additional::Unset | Additional::Any | Additional::Forbidden) => continue,
                };
                let mut below = here.below(value, here.old.and_then(|old| old.get(key)));
                if place.is_type() {
                    below.is_unchanged = false;
                }
                check_below(&below, link, &place, found);
            }
        }
        Value::Array(items) => {
            let Some(node) = schema.item() else { return };
            for (index, item) in items.iter().enumerate() {
                let below = here.below(item, found.former.of(item, here.old, schema));
                check_below(&below, node, &Place::Index(place, index), found);
            }
        }
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Null => {}
    }
}
