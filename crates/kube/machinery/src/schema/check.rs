//! Validates a value against a schema, with Kubernetes' messages.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use serde_json::{Map, Value, json};

use super::correlate::Correlator;
use super::field_path::FieldPath;
use super::{Additional, Constraints, Kind, MAX_CAUSES, Schema, Subschema, extensions, formats, rules};
use crate::cel::Budget;
use crate::{Cause, field};

impl Schema {
    /// Validates a new object: types and constraints in field order, embedded resources, duplicate list items, and
    /// finally the `x-kubernetes-validations` rules that do not use `oldSelf`. The root `metadata` is checked only
    /// against the schema.
    pub fn validate(&self, object: &Value) -> Vec<Cause> {
        self.validate_with(object, None)
    }

    /// Validates an update, including transition rules (`oldSelf`).
    ///
    /// Errors are ratcheted as in Kubernetes, so that a stricter schema does not block unrelated changes. An invalid
    /// value is accepted if it is unchanged, and duplicate list items are accepted if the old object already had some.
    /// A list item is compared with its old value only in a map list. Errors in embedded resources, violations of
    /// transition rules and evaluation errors are never ratcheted.
    pub fn validate_update(&self, object: &Value, old: &Value) -> Vec<Cause> {
        self.validate_with(object, Some(old))
    }

    fn validate_with(&self, object: &Value, old: Option<&Value>) -> Vec<Cause> {
        let mut causes = self.validate_values(object, old);
        self.validate_rules(object, old, &mut causes);
        causes
    }

    /// The second phase of validation: evaluates the CEL rules and appends their violations to `causes`. Violations by
    /// unchanged values are ratcheted: they are returned instead of appended.
    ///
    /// The rules are skipped if `causes` already has a type, enum, size or required-field error, because their type
    /// checks and cost estimates assume that the object meets those constraints.
    pub fn validate_rules(&self, object: &Value, old: Option<&Value>, causes: &mut Vec<Cause>) -> Vec<Cause> {
        let blocks_cel_rules = |cause: &Cause| {
            matches!(
                cause.reason.trim_start_matches("FieldValue"),
                "NotSupported" | "Required" | "TooLong" | "TooMany" | "TypeInvalid"
            )
        };
        if self.features().rules && causes.iter().any(blocks_cel_rules) {
            let why = "some validation rules were not checked because the object was invalid; correct the existing errors \
                       to complete validation";
            causes.push(Cause::invalid("<nil>", &Value::Null, why));
            return Vec::new();
        }
        rules::check(object, old, self, &mut Budget::default(), causes)
    }

    /// The first phase of validation: everything except CEL rules.
    pub fn validate_values(&self, object: &Value, old: Option<&Value>) -> Vec<Cause> {
        let mut causes = check(object, old, &mut Correlator::default(), self, &FieldPath::Root).causes;
        // Alternative subschemas often report the same error.
        let mut seen = BTreeSet::new();
        causes.retain(|cause| seen.insert((cause.field.clone(), cause.message.clone())));
        for cause in causes.iter_mut().filter(|cause| cause.field.is_empty()) {
            "<nil>".clone_into(&mut cause.field);
        }
        extensions::check_embedded(object, self, &FieldPath::Root, &mut causes);
        let list_type_errors = |object: &Value| {
            let mut causes = Vec::new();
            extensions::check_list_types(object, self, &FieldPath::Root, &mut causes);
            causes
        };
        let duplicates = list_type_errors(object);
        if !duplicates.is_empty() && old.is_none_or(|old| list_type_errors(old).is_empty()) {
            causes.extend(duplicates);
        }

        causes
    }
}

/// Validation errors, and the number of passed checks, which ranks alternative subschemas.
#[derive(Default)]
struct ValidationReport {
    causes: Vec<Cause>,
    passed_checks: usize,
}

impl ValidationReport {
    fn merge(&mut self, other: Self) {
        self.causes.extend(other.causes);
        self.passed_checks += other.passed_checks;
    }

    fn has_max_causes(&self) -> bool {
        self.causes.len() >= MAX_CAUSES
    }

    fn is_valid(&self) -> bool {
        self.causes.is_empty()
    }
}

/// Returns a value's JSON Schema type name.
fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn is_integral(value: &Value) -> bool {
    match value {
        Value::Number(number) => {
            !number.is_f64()
                || number
                    .as_f64()
                    .is_some_and(|float| float.fract() == 0.0 && float.abs() < 9e15)
        }
        Value::Null | Value::Bool(_) | Value::String(_) | Value::Array(_) | Value::Object(_) => false,
    }
}

fn has_kind(value: &Value, kind: Kind) -> bool {
    match kind {
        Kind::Any => true,
        Kind::Object => value.is_object(),
        Kind::Array => value.is_array(),
        Kind::String => value.is_string(),
        Kind::Integer => is_integral(value),
        Kind::Number => value.is_number(),
        Kind::Boolean => value.is_boolean(),
        Kind::IntOrString => value.is_string() || is_integral(value),
    }
}

static NO_CONSTRAINTS: LazyLock<Constraints> = LazyLock::new(Constraints::default);

/// Returns a value's violations of a schema node and its descendants.
pub(super) fn violations(value: &Value, schema: &Schema, path: &FieldPath<'_>) -> Vec<Cause> {
    check_without_old_value(value, schema, path).causes
}

fn check_without_old_value(value: &Value, schema: &Schema, path: &FieldPath<'_>) -> ValidationReport {
    check(value, None, &mut Correlator::default(), schema, path)
}

fn check(
    value: &Value,
    old: Option<&Value>,
    correlator: &mut Correlator,
    schema: &Schema,
    path: &FieldPath<'_>,
) -> ValidationReport {
    let mut report = ValidationReport::default();
    if old == Some(value) && !path.is_resource(value) {
        return report;
    }
    let expected_type = if schema.kind == Kind::IntOrString {
        "integer,string"
    } else {
        schema.kind.name()
    };
    if !(value.is_null() && schema.nullable || has_kind(value, schema.kind)) {
        let actual_type = type_of(value);
        report.causes.push(Cause::type_invalid(
            &path.to_string(),
            &json!(actual_type),
            &format!("{path} in body must be of type {expected_type}: \"{actual_type}\""),
        ));
    } else {
        report.passed_checks += 1;
    }
    let constraints = schema.constraints.as_deref().unwrap_or(&NO_CONSTRAINTS);
    if value.is_null() {
        check_enum(value, constraints, path, &mut report);
        return report;
    }
    check_alternatives(value, constraints, path, &mut report);
    match value {
        Value::String(text) => check_string(value, text, constraints, path, &mut report),
        Value::Number(_) => check_number(value, constraints, path, &mut report),
        Value::Array(items) => check_list(items, old, correlator, schema, constraints, path, &mut report),
        Value::Null | Value::Bool(_) | Value::Object(_) => {}
    }
    check_enum(value, constraints, path, &mut report);
    if let Value::Object(map) = value {
        check_object(map, old, correlator, schema, constraints, path, &mut report);
    }
    report.passed_checks += 1;
    report
}

fn check_enum(value: &Value, constraints: &Constraints, path: &FieldPath<'_>, report: &mut ValidationReport) {
    let Some(values) = &constraints.allowed else {
        return;
    };
    let same = |other: &Value| {
        other == value || (other.is_number() && value.is_number() && other.as_f64() == value.as_f64())
    };
    if values.iter().any(same) {
        report.passed_checks += 1;
        return;
    }
    let list: Vec<String> = values
        .iter()
        .map(|value| match value {
            Value::String(text) => text.clone(),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
                value.to_string()
            }
        })
        .collect();
    let list: Vec<&str> = list.iter().map(String::as_str).collect();
    report
        .causes
        .push(Cause::not_supported(&path.to_string(), value, &list));
}

fn check_string(
    value: &Value,
    text: &str,
    constraints: &Constraints,
    path: &FieldPath<'_>,
    report: &mut ValidationReport,
) {
    let length = if constraints.max_length.is_some() || constraints.min_length.is_some() {
        text.chars().count() as u64
    } else {
        0
    };
    if let Some(limit) = constraints.max_length.filter(|&limit| length > limit) {
        report.causes.push(Cause::too_long(&path.to_string(), limit));
    } else if let Some(limit) = constraints.min_length.filter(|&limit| length < limit) {
        let detail = format!("{path} in body should be at least {limit} chars long");
        report
            .causes
            .push(Cause::invalid(&path.to_string(), value, &detail));
    } else if let Some(pattern) = constraints
        .pattern
        .as_ref()
        .filter(|pattern| !pattern.is_match(text))
    {
        let detail = format!("{path} in body should match '{}'", pattern.as_str());
        report
            .causes
            .push(Cause::invalid(&path.to_string(), value, &detail));
    } else {
        report.passed_checks += 1;
    }
    if !constraints.format.is_empty() && !formats::is_valid(&constraints.format, text) {
        let detail = format!(
            "{path} in body must be of type {}: {}",
            constraints.format,
            field::quote(text)
        );
        report
            .causes
            .push(Cause::type_invalid(&path.to_string(), value, &detail));
    }
}

fn check_number(
    value: &Value,
    constraints: &Constraints,
    path: &FieldPath<'_>,
    report: &mut ValidationReport,
) {
    let Some(float) = value.as_f64() else { return };
    // Kubernetes compares an integer with the integer part of a limit.
    let effective_limit = |limit: f64| if value.is_f64() { limit } else { limit.trunc() };
    let format_limit = |limit: f64| field::go_float(limit);
    let mut report_invalid = |detail: String| {
        report
            .causes
            .push(Cause::invalid(&path.to_string(), value, &detail))
    };
    if let Some(factor) = constraints.multiple_of {
        if factor <= 0.0 {
            report_invalid(format!(
                "factor MultipleOf declared for {path} must be positive: {}",
                format_limit(factor)
            ));
        } else {
            let quotient = if factor < 1.0 {
                1.0 / factor * float
            } else {
                float / factor
            };
            if (quotient - quotient.round()).abs() > 1e-9 * quotient.abs().max(1.0) {
                report_invalid(format!(
                    "{path} in body should be a multiple of {}",
                    format_limit(factor)
                ));
            }
        }
    }
    if let Some(limit) = constraints.maximum.map(effective_limit) {
        if constraints.exclusive_maximum && float >= limit {
            report_invalid(format!(
                "{path} in body should be less than {}",
                format_limit(limit)
            ));
        } else if float > limit {
            report_invalid(format!(
                "{path} in body should be less than or equal to {}",
                format_limit(limit)
            ));
        }
    }
    if let Some(limit) = constraints.minimum.map(effective_limit) {
        if constraints.exclusive_minimum && float <= limit {
            report_invalid(format!(
                "{path} in body should be greater than {}",
                format_limit(limit)
            ));
        } else if float < limit {
            report_invalid(format!(
                "{path} in body should be greater than or equal to {}",
                format_limit(limit)
            ));
        }
    }
}

fn check_list(
    items: &[Value],
    old: Option<&Value>,
    correlator: &mut Correlator,
    schema: &Schema,
    constraints: &Constraints,
    path: &FieldPath<'_>,
    report: &mut ValidationReport,
) {
    if let Some(node) = schema.item() {
        for (index, item) in items.iter().enumerate() {
            if report.has_max_causes() {
                break;
            }
            let old = correlator.old_item(item, old, schema);
            report.merge(check(item, old, correlator, node, &FieldPath::Index(path, index)));
        }
    }
    let size = items.len() as u64;
    if let Some(limit) = constraints.min_items.filter(|&limit| size < limit) {
        let detail = format!("{path} in body should have at least {limit} items");
        report
            .causes
            .push(Cause::invalid(&path.to_string(), &json!(size), &detail));
    }
    if let Some(limit) = constraints.max_items.filter(|&limit| size > limit) {
        report
            .causes
            .push(Cause::too_many(&path.to_string(), size, limit));
    }
    if constraints.unique_items {
        let mut seen = BTreeSet::new();
        if !items.iter().all(|item| seen.insert(item.to_string())) {
            let detail = format!("{path} in body shouldn't contain duplicates");
            report
                .causes
                .push(Cause::invalid(&path.to_string(), &json!(""), &detail));
        }
    }
}

fn check_object(
    map: &Map<String, Value>,
    old: Option<&Value>,
    correlator: &mut Correlator,
    schema: &Schema,
    constraints: &Constraints,
    path: &FieldPath<'_>,
    report: &mut ValidationReport,
) {
    let size = map.len() as u64;
    if let Some(limit) = constraints.min_properties.filter(|&limit| size < limit) {
        let detail = format!("{path} in body should have at least {limit} properties");
        report
            .causes
            .push(Cause::invalid(&path.to_string(), &json!(size), &detail));
    }
    if let Some(limit) = constraints.max_properties.filter(|&limit| size > limit) {
        report
            .causes
            .push(Cause::too_many(&path.to_string(), size, limit));
    }
    for (key, value) in map {
        if report.has_max_causes() {
            break;
        }
        match (schema.properties.get(key.as_str()), &schema.additional) {
            (Some(subschema), _) | (None, Additional::Values(subschema)) => {
                let child_path = FieldPath::Field(path, key);
                let old = old
                    .filter(|_| !child_path.is_type_meta())
                    .and_then(|old| old.get(key));
                report.merge(check(value, old, correlator, subschema, &child_path));
            }
            (None, Additional::Forbidden) => {
                let detail = format!("{path}.{key} in body is a forbidden property");
                report
                    .causes
                    .push(Cause::invalid(&path.to_string(), &json!(""), &detail));
            }
            (None, Additional::Unset | Additional::Any) => {}
        }
    }
    for key in &constraints.required {
        if !map.contains_key(key.as_str()) {
            report
                .causes
                .push(Cause::required(&FieldPath::Field(path, key).to_string(), ""));
        }
    }
}

fn check_alternatives(
    value: &Value,
    constraints: &Constraints,
    path: &FieldPath<'_>,
    report: &mut ValidationReport,
) {
    let report_at_root = |report: &mut ValidationReport, text: String| {
        report.causes.push(Cause::invalid("<nil>", &json!(""), &text));
    };
    if !constraints.any_of.is_empty() {
        let (best, valid_count) = best_alternative(value, &constraints.any_of, path);
        if valid_count == 0 {
            report_at_root(
                report,
                format!("\"{path}\" must validate at least one schema (anyOf)"),
            );
        }
        report.merge(best);
    }
    if !constraints.one_of.is_empty() {
        let (best, valid_count) = best_alternative(value, &constraints.one_of, path);
        if valid_count != 1 {
            let summary = if valid_count == 0 {
                "Found none valid".to_owned()
            } else {
                format!("Found {valid_count} valid alternatives")
            };
            report_at_root(
                report,
                format!("\"{path}\" must validate one and only one schema (oneOf). {summary}"),
            );
        }
        report.merge(best);
    }
    if !constraints.all_of.is_empty() {
        let mut valid_count = 0;
        for subschema in &constraints.all_of {
            let result = check_without_old_value(value, subschema, path);
            valid_count += usize::from(result.is_valid());
            report.merge(result);
        }
        if valid_count < constraints.all_of.len() {
            let none = if valid_count == 0 { ". None validated" } else { "" };
            report_at_root(
                report,
                format!("\"{path}\" must validate all the schemas (allOf){none}"),
            );
        }
    }
    if let Some(subschema) = &constraints.not
        && check_without_old_value(value, subschema, path).is_valid()
    {
        report_at_root(report, format!("\"{path}\" must not validate the schema (not)"));
    }
}

/// Validates a value against each alternative subschema. Returns the best report and the number of valid alternatives.
/// The best report is that of the first valid alternative or, if none is valid, of the one that passed the most
/// checks.
fn best_alternative(
    value: &Value,
    subschemas: &[Subschema],
    path: &FieldPath<'_>,
) -> (ValidationReport, usize) {
    let mut best: Option<ValidationReport> = None;
    let mut valid_count = 0;
    for subschema in subschemas {
        let result = check_without_old_value(value, subschema, path);
        let better = match &best {
            None => true,
            Some(best) => match (best.is_valid(), result.is_valid()) {
                (true, _) => false,
                (false, true) => true,
                (false, false) => result.passed_checks > best.passed_checks,
            },
        };
        valid_count += usize::from(result.is_valid());
        if better {
            best = Some(result);
        }
    }
    (best.unwrap_or_default(), valid_count)
}
