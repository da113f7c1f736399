//! Helpers for defaulting fields.

use serde_json::{Map, Value};

/// The field of an object, made an empty object where there is none; `None` if the value is no object at all.
pub fn field_mut<'a>(value: &'a mut Value, name: &str) -> Option<&'a mut Value> {
    let map = value.as_object_mut()?;
    let field = map.entry(name).or_insert(Value::Null);
    if field.is_null() {
        *field = Value::Object(Map::new());
    }
    Some(field)
}

/// Sets a field that is not there or null.
pub fn default_field(value: &mut Value, name: &str, default: impl Into<Value>) {
    if let Some(map) = value.as_object_mut()
        && map.get(name).is_none_or(Value::is_null)
    {
        map.insert(name.to_owned(), default.into());
    }
}

/// Sets several fields of an object that are not there, from an object of defaults.
pub fn default_object(value: &mut Value, defaults: Value) {
    if let Value::Object(defaults) = defaults {
        for (name, default) in defaults {
            default_field(value, &name, default);
        }
    }
}

/// What is there at the end of a path of fields. (Indexing a mutable value would insert what is missing.)
pub fn at_mut<'a>(value: &'a mut Value, path: &[&str]) -> Option<&'a mut Value> {
    path.iter().try_fold(value, |value, field| value.get_mut(*field))
}

/// The items of the list that is there at the end of a path of fields.
pub fn items_mut<'a>(value: &'a mut Value, path: &[&str]) -> impl Iterator<Item = &'a mut Value> {
    at_mut(value, path)
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
}

/// Sets a field of an object; null removes it.
pub fn set_field(value: &mut Value, name: &str, new: impl Into<Value>) {
    let (Some(map), new) = (value.as_object_mut(), new.into()) else {
        return;
    };
    if new.is_null() {
        map.remove(name);
    } else {
        map.insert(name.to_owned(), new);
    }
}

/// The list in a field, made an empty one where there is none.
pub fn list_mut<'a>(value: &'a mut Value, name: &str) -> Option<&'a mut Vec<Value>> {
    default_field(value, name, Value::Array(Vec::new()));
    value.get_mut(name)?.as_array_mut()
}
