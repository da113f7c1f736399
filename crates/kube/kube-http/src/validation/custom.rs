//! Validates custom resources: the schema, the scale fields, then CEL rules.

use builtin_kinds::Problems;
use machinery::Cause;
use machinery::schema::Schema;
use serde_json::Value;

use super::Part;
use crate::resource::Descriptor;

/// Appends to `problems`, which already holds the metadata errors. If an unchanged value violates a CEL rule, the
/// result is only a warning (validation ratcheting).
pub fn validate(
    descriptor: &Descriptor,
    part: Part,
    object: &Value,
    old: Option<&Value>,
    problems: &mut Problems,
) {
    let (Some(schema), Some(_)) = (&descriptor.schema, &descriptor.custom) else {
        return;
    };
    let mut causes = std::mem::take(problems).into_causes();
    let is_in_written_part = |cause: &Cause| {
        part != Part::Status || matches!(cause.field.split(['.', '[']).next(), Some("status" | "<nil>"))
    };
    causes.extend(
        schema
            .get()
            .validate_values(object, old)
            .into_iter()
            .filter(is_in_written_part),
    );
    if let Some(scale) = &descriptor.scale {
        if part != Part::Status {
            causes.extend(check_path(object, &scale.replicas, check_replicas));
        }
        causes.extend(check_path(object, &scale.status_replicas, check_replicas));
        causes.extend(
            scale
                .selector
                .as_ref()
                .and_then(|path| check_path(object, path, check_selector)),
        );
    }
    for ratcheted in schema.get().validate_rules(object, old, &mut causes) {
        problems.warn(format!("{}: {}", ratcheted.field, ratcheted.message));
    }
    problems.extend(causes);
}

/// Checks the type and normalizes the metadata of embedded resources, as for the object itself.
pub fn normalize_embedded(schema: &Schema, object: &mut Value) -> Result<(), String> {
    schema.edit_embedded(object, &mut |resource, path| {
        for field in ["apiVersion", "kind"] {
            if let Some(value) = resource.get(field).filter(|value| !value.is_string()) {
                return Err(format!(
                    "{path}.{field}: Invalid value: {value}: must be a string"
                ));
            }
        }
        if let Some(metadata) = resource.get_mut("metadata") {
            let mut wrapper = Value::from_iter([("metadata", metadata.take())]);
            crate::canonical::normalize(&mut wrapper).map_err(|error| format!("{path}.{error}"))?;
            *metadata = wrapper["metadata"].take();
        }
        Ok(())
    })
}

fn check_replicas(value: &Value) -> Option<&'static str> {
    match value.as_i64() {
        None | Some(..0) => Some("should be a non-negative integer"),
        Some(count) => (count > i32::MAX.into()).then_some("should be less than or equal to 2147483647"),
    }
}

fn check_selector(value: &Value) -> Option<&'static str> {
    (!value.is_string()).then_some("should be a string")
}

/// Applies `check` to the value at `path`, if present. Its parents must be objects.
fn check_path(
    mut value: &Value,
    path: &[String],
    check: fn(&Value) -> Option<&'static str>,
) -> Option<Cause> {
    let invalid = |value, why| Cause::invalid(&format!(".{}", path.join(".")), value, why);
    for name in path {
        if !value.is_object() && !value.is_null() {
            return Some(invalid(value, "should be in an object"));
        }
        value = value.get(name)?;
    }
    check(value).map(|why| invalid(value, why))
}
