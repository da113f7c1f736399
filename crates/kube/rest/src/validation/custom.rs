//! What a custom resource must fulfil: its schema, what its `scale` needs, and then its rules in CEL.

use machinery::Cause;
use machinery::schema::Schema;
use serde_json::Value;
use strategy::Problems;

use super::Part;
use crate::resource::Descriptor;

/// Adds to what is wrong with an object's metadata. A rule that an unchanged value breaks is only warned of.
pub fn validate(
    served: &Descriptor,
    part: Part,
    object: &Value,
    old: Option<&Value>,
    problems: &mut Problems,
) {
    let (Some(schema), Some(_)) = (&served.schema, &served.custom) else {
        return;
    };
    let mut causes = std::mem::take(problems).into_causes();
    let is_written = |cause: &Cause| {
        part != Part::Status || matches!(cause.field.split(['.', '[']).next(), Some("status" | "<nil>"))
    };
    causes.extend(
        schema
            .get()
            .validate_values(object, old)
            .into_iter()
            .filter(is_written),
    );
    if let Some(scale) = &served.scale {
        if part != Part::Status {
            causes.extend(unfit(object, &scale.replicas, count));
        }
        causes.extend(unfit(object, &scale.status_replicas, count));
        causes.extend(
            scale
                .selector
                .as_ref()
                .and_then(|path| unfit(object, path, selector)),
        );
    }
    for tolerated in schema.get().validate_rules(object, old, &mut causes) {
        problems.warn(format!("{}: {}", tolerated.field, tolerated.message));
    }
    problems.extend(causes);
}

/// Reads type and metadata of the resources inside of an object as those of the object itself are read.
pub fn settle_embedded(schema: &Schema, object: &mut Value) -> Result<(), String> {
    schema.edit_embedded(object, &mut |resource, path| {
        for field in ["apiVersion", "kind"] {
            if let Some(value) = resource.get(field).filter(|value| !value.is_string()) {
                return Err(format!(
                    "{path}.{field}: Invalid value: {value}: must be a string"
                ));
            }
        }
        if let Some(metadata) = resource.get_mut("metadata") {
            let mut alone = Value::from_iter([("metadata", metadata.take())]);
            crate::canonical::settle(&mut alone).map_err(|error| format!("{path}.{error}"))?;
            *metadata = alone["metadata"].take();
        }
        Ok(())
    })
}

fn count(value: &Value) -> Option<&'static str> {
    match value.as_i64() {
        None | Some(..0) => Some("should be a non-negative integer"),
        Some(count) => (count > i32::MAX.into()).then_some("should be less than or equal to 2147483647"),
    }
}

fn selector(value: &Value) -> Option<&'static str> {
    (!value.is_string()).then_some("should be a string")
}

/// What is wrong with the value at a path, if there is one, or with the way there.
fn unfit(mut value: &Value, path: &[String], problem: fn(&Value) -> Option<&'static str>) -> Option<Cause> {
    let invalid = |value, why| Cause::invalid(&format!(".{}", path.join(".")), value, why);
    for name in path {
        if !value.is_object() && !value.is_null() {
            return Some(invalid(value, "should be in an object"));
        }
        value = value.get(name)?;
    }
    problem(value).map(|why| invalid(value, why))
}
