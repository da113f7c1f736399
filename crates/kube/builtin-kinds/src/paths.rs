//! Edits objects by dotted paths, in which `*` matches every list item or map entry.

use machinery::quantity::Quantity;
use serde_json::{Map, Value};

/// A default value in a [`Defaults`] table.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Literal {
    Text(&'static str),
    Int(i64),
    Bool(bool),
    /// An empty object, in which later entries of the table may set fields.
    Object,
}

impl From<Literal> for Value {
    fn from(literal: Literal) -> Self {
        match literal {
            Literal::Text(text) => text.into(),
            Literal::Int(number) => number.into(),
            Literal::Bool(flag) => flag.into(),
            Literal::Object => Map::new().into(),
        }
    }
}

/// Fields by their paths, with their defaults.
pub(crate) type Defaults = [(&'static str, Literal)];

/// Edits every existing object that matches a path.
pub(crate) fn edit(value: &mut Value, path: &str, mut change: impl FnMut(&mut Value)) {
    walk(value, path, &mut change);
}

fn walk(value: &mut Value, path: &str, change: &mut dyn FnMut(&mut Value)) {
    let (step, rest) = path.split_once('.').unwrap_or((path, ""));
    if step == "*" {
        for item in value.as_array_mut().into_iter().flatten() {
            walk(item, rest, change);
        }
        for entry in value.as_object_mut().into_iter().flat_map(Map::values_mut) {
            walk(entry, rest, change);
        }
    } else if step.is_empty() {
        if value.is_object() {
            change(value);
        }
    } else if let Some(field) = value.get_mut(step) {
        walk(field, rest, change);
    }
}

/// Defaults each absent field whose parent exists.
pub(crate) fn apply_defaults(value: &mut Value, defaults: &Defaults) {
    for (path, default) in defaults {
        let (parent, name) = path.rsplit_once('.').unwrap_or(("", path));
        edit(value, parent, |parent| {
            crate::default_field(parent, name, *default)
        });
    }
}

pub(crate) fn remove(value: &mut Value, paths: &[&str]) {
    for path in paths {
        let (parent, name) = path.rsplit_once('.').unwrap_or(("", path));
        edit(value, parent, |parent| {
            crate::set_field(parent, name, Value::Null)
        });
    }
}

/// Returns whether two values differ, comparing the quantities of pods and claims numerically.
pub(crate) fn differ(left: &Value, right: &Value) -> bool {
    !semantically_equal(left, right, ("", ""))
}

/// Compares two values. `parents` holds the last two field names of their path.
fn semantically_equal(left: &Value, right: &Value, parents: (&str, &str)) -> bool {
    match (left, right, parents) {
        (Value::Object(left), Value::Object(right), (_, parent)) => {
            left.len() == right.len()
                && left.iter().all(|(name, left)| {
                    right
                        .get(name)
                        .is_some_and(|right| semantically_equal(left, right, (parent, name)))
                })
        }
        (Value::Array(left), Value::Array(right), _) => {
            left.len() == right.len()
                && left
                    .iter()
                    .zip(right)
                    .all(|(left, right)| semantically_equal(left, right, ("", "")))
        }
        (
            Value::String(left),
            Value::String(right),
            ("limits" | "requests" | "overhead", _)
            | ("emptyDir", "sizeLimit")
            | ("resourceFieldRef", "divisor"),
        ) if left != right => {
            matches!((Quantity::parse(left), Quantity::parse(right)), (Ok(left), Ok(right)) if left == right)
        }
        (left, right, _) => left == right,
    }
}

/// Returns whether two values differ outside `paths`.
pub(crate) fn differ_except(left: &Value, right: &Value, paths: &[&str]) -> bool {
    let without_paths = |value: &Value| {
        let mut value = value.clone();
        remove(&mut value, paths);
        value
    };
    left != right && differ(&without_paths(left), &without_paths(right))
}

/// Applies `defaults` to the absent fields of the objects at a path.
pub(crate) fn default_at(value: &mut Value, path: &str, defaults: &Value) {
    edit(value, path, |object| {
        crate::default_object(object, defaults.clone())
    });
}

/// Removes the named fields from every object that matches `path`. The names are not paths, so they may contain dots.
pub(crate) fn remove_fields_at(value: &mut Value, path: &str, names: &[&str]) {
    edit(value, path, |object| {
        for name in names {
            crate::set_field(object, name, Value::Null);
        }
    });
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_quantities_compare_across_units() {
        for (map, right, differs) in [
            ("limits", "1073741824", false),
            ("limits", "1G", true),
            ("labels", "1073741824", true),
        ] {
            let [left, right] = ["1Gi", right].map(|amount| json!([{map: {"memory": amount}}]));
            assert_eq!(differ(&left, &right), differs, "{right}");
        }
    }
}
