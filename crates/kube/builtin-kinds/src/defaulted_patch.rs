//! JSON patches that address defaulted fields of an object that is stored without its defaults.

use machinery::json::list;
use machinery::patch::{PatchError, json_patch};
use serde_json::{Value, json};

/// Applies a JSON patch as if the object had its defaults. The defaults are not added to the result, except for those
/// that the patch itself sets.
///
/// `defaulted` returns the object with its defaults. It is called only if the patch does not apply without them.
///
/// # Errors
/// The patch does not apply to the defaulted object.
pub fn json_patch_with_defaults(
    object: &Value,
    operations: &Value,
    defaulted: impl FnOnce() -> Value,
) -> Result<Value, PatchError> {
    match json_patch(object, operations) {
        Err(PatchError::DoesNotApply(_) | PatchError::TestFailed { .. }) => {}
        Ok(_)
            if list(operations)
                .iter()
                .any(|operation| lacks_source(object, operation)) => {}
        outcome => return outcome,
    }
    let (mut object, mut with_defaults) = (object.clone(), defaulted());
    // Try the whole patch once before applying it one operation at a time. The limits on a patch apply to all of its
    // operations together, so single operations would not trigger them.
    json_patch(&with_defaults, operations)?;
    for operation in list(operations) {
        let single_operation = json!([operation]);
        with_defaults = json_patch(&with_defaults, &single_operation)?;
        if !lacks_source(&object, operation)
            && let Ok(patched) = json_patch(&object, &single_operation)
        {
            object = patched;
            continue;
        }
        if operation["op"] == "move" {
            let removal = json!([{"op": "remove", "path": operation["from"]}]);
            object = json_patch(&object, &removal).unwrap_or(object);
        }
        if operation["op"] != "test" && operation["op"] != "remove" {
            copy_path(
                &mut object,
                &with_defaults,
                operation["path"].as_str().unwrap_or_default(),
            );
        }
    }
    Ok(object)
}

/// Copies back into `defaulted` what defaulting dropped from `object`. Defaulting drops empty values and unknown
/// fields. It also drops the fields and named list items of features that are disabled in this version of Kubernetes.
pub fn restore_dropped(defaulted: &mut Value, object: &Value) {
    match (defaulted, object) {
        (Value::Object(defaulted), Value::Object(fields)) => {
            for (key, field) in fields {
                restore_dropped(defaulted.entry(key).or_insert_with(|| field.clone()), field);
            }
        }
        (Value::Array(defaulted), Value::Array(items)) => {
            for (index, item) in items.iter().enumerate() {
                if defaulted.len() < items.len()
                    && defaulted
                        .get(index)
                        .is_none_or(|existing| existing["name"] != item["name"])
                {
                    defaulted.insert(index, item.clone());
                }
                restore_dropped(&mut defaulted[index], item);
            }
        }
        _ => {}
    }
}

/// Returns whether an operation's `from` path is missing in the object. This needs its own check because, as in
/// Kubernetes, copying a missing field succeeds and writes null.
fn lacks_source(object: &Value, operation: &Value) -> bool {
    operation["from"]
        .as_str()
        .is_some_and(|from| object.pointer(from).is_none())
}

/// Copies the value at a JSON pointer from `with_defaults`. Missing parent maps are created empty; a missing list is
/// copied whole, because its items are addressed by position.
fn copy_path(object: &mut Value, with_defaults: &Value, path: &str) {
    let mut tokens = path.split('/').skip(1).peekable();
    let (mut object, mut with_defaults) = (object, with_defaults);
    while let Some(token) = tokens.next() {
        if with_defaults.is_object() && object.is_null() {
            *object = json!({});
        }
        if with_defaults.is_object() && object.is_object() {
            let key = token.replace("~1", "/").replace("~0", "~");
            (object, with_defaults) = (&mut object[&key], &with_defaults[&key]);
            continue;
        }
        let is_in_both = |index: &usize| object.get(*index).is_some() && with_defaults.get(*index).is_some();
        match token.parse().ok().filter(is_in_both) {
            Some(index) if tokens.peek().is_some() => {
                (object, with_defaults) = (&mut object[index], &with_defaults[index])
            }
            Some(_) | None => break,
        }
    }
    *object = with_defaults.clone();
}
