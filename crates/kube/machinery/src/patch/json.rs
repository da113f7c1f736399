//! JSON patch (RFC 6902) as a Kubernetes API server applies it: negative indexes count from the end, `replace` of a
//! missing key adds it, `test` for null succeeds if the key is missing.

use serde_json::{Map, Value};

use super::PatchError;
use crate::json::{equal, items};

/// How many operations one patch may have.
pub const MAX_OPERATIONS: usize = 10_000;
/// The maximum total that `copy` operations may add, in bytes of JSON.
const MAX_COPIED_JSON_BYTES: usize = 3 * 1024 * 1024;
/// The memory limit for all copied or moved values, in bytes. Small values take many times their JSON size.
const MAX_COPY_AND_MOVE_MEMORY: usize = 64 << 20;
/// The maximum nesting depth that a patch may create, through a path or by copying or moving a value. The limit is
/// needed because values are traversed recursively.
const MAX_DEPTH: usize = 256;

/// The running totals for [`MAX_COPIED_JSON_BYTES`] and [`MAX_COPY_AND_MOVE_MEMORY`].
#[derive(Default)]
struct CopyTotals {
    copied_json_bytes: usize,
    memory_bytes: usize,
}

impl CopyTotals {
    /// Charges for a copied or moved value, which may nest at most `levels` deep.
    fn charge_copy_or_move(&mut self, value: &Value, levels: usize) -> Result<(), PatchError> {
        let levels = levels.checked_sub(1).ok_or_else(too_deep)?;
        // The approximate bytes that a map, or any other value, allocates.
        self.memory_bytes += if value.is_object() { 640 } else { 64 };
        if self.memory_bytes > MAX_COPY_AND_MOVE_MEMORY {
            return Err(PatchError::DoesNotApply(format!(
                "the values that a patch copies and moves may take {} MiB of memory",
                MAX_COPY_AND_MOVE_MEMORY >> 20
            )));
        }
        let fields = value.as_object().into_iter().flat_map(Map::values);
        fields
            .chain(items(value))
            .try_for_each(|inner| self.charge_copy_or_move(inner, levels))
    }
}

fn too_deep() -> PatchError {
    PatchError::DoesNotApply(format!(
        "a patch may not nest values deeper than {MAX_DEPTH} levels"
    ))
}

/// Applies all operations or none.
///
/// # Errors
/// [`PatchError`]; the document is unchanged.
pub fn json_patch(doc: &Value, operations: &Value) -> Result<Value, PatchError> {
    let Some(operations) = operations.as_array() else {
        return Err(PatchError::Malformed(
            "a JSON patch must be an array of operations".to_owned(),
        ));
    };
    if operations.len() > MAX_OPERATIONS {
        return Err(PatchError::TooManyOperations {
            limit: MAX_OPERATIONS,
            count: operations.len(),
        });
    }
    let mut doc = doc.clone();
    let mut totals = CopyTotals::default();
    for operation in operations {
        let Some(operation) = operation.as_object() else {
            return Err(PatchError::Malformed(
                "an operation of a JSON patch must be an object".to_owned(),
            ));
        };
        apply(&mut doc, operation, &mut totals)?;
    }
    Ok(doc)
}

fn operation_error(text: String, cause: &str) -> PatchError {
    PatchError::DoesNotApply(format!("{text}: {cause}"))
}

const MISSING_VALUE: &str = "missing value";

fn apply(doc: &mut Value, operation: &Map<String, Value>, totals: &mut CopyTotals) -> Result<(), PatchError> {
    let kind = operation.get("op").and_then(Value::as_str).unwrap_or("unknown");
    let path_field = |field: &str, what: &str| match operation.get(field) {
        Some(Value::String(text)) if text.matches('/').count() > MAX_DEPTH => Err(too_deep()),
        Some(Value::String(text)) => Ok(text.as_str()),
        Some(_) | None => Err(operation_error(
            format!("{kind} operation failed to decode {what}"),
            MISSING_VALUE,
        )),
    };
    let value = || operation.get("value").cloned().unwrap_or(Value::Null);
    match kind {
        "add" => {
            let path = path_field("path", "path")?;
            let Some((container, key)) = find_parent(doc, path) else {
                let text = format!("add operation does not apply: doc is missing path: \"{path}\"");
                return Err(operation_error(text, MISSING_VALUE));
            };
            add(container, &key, value())
                .map_err(|cause| operation_error(format!("error in add for path: '{path}'"), &cause))
        }
        "remove" => {
            let path = path_field("path", "path")?;
            let Some((container, key)) = find_parent(doc, path) else {
                let text = format!("remove operation does not apply: doc is missing path: \"{path}\"");
                return Err(operation_error(text, MISSING_VALUE));
            };
            remove(container, &key)
                .map(drop)
                .map_err(|cause| operation_error(format!("error in remove for path: '{path}'"), &cause))
        }
        "replace" => replace(doc, path_field("path", "path")?, value()),
        "move" => {
            let (from, path) = (path_field("from", "from")?, path_field("path", "path")?);
            let Some((container, key)) = find_parent(doc, from) else {
                let text = format!("move operation does not apply: doc is missing from path: {from}");
                return Err(operation_error(text, MISSING_VALUE));
            };
            let moved = remove(container, &key)
                .map_err(|cause| operation_error(format!("error in move for path: '{key}'"), &cause))?;
            totals.charge_copy_or_move(&moved, MAX_DEPTH)?;
            let Some((container, key)) = find_parent(doc, path) else {
                let text = format!("move operation does not apply: doc is missing destination path: {path}");
                return Err(operation_error(text, MISSING_VALUE));
            };
            add(container, &key, moved)
                .map_err(|cause| operation_error(format!("error in move for path: '{path}'"), &cause))
        }
        "copy" => copy(
            doc,
            path_field("from", "from")?,
            path_field("path", "path")?,
            totals,
        ),
        "test" => test(doc, path_field("path", "path")?, &value()),
        other => Err(PatchError::DoesNotApply(format!("Unexpected kind: {other}"))),
    }
}

fn replace(doc: &mut Value, path: &str, value: Value) -> Result<(), PatchError> {
    if path.is_empty() {
        if !value.is_object() && !value.is_array() {
            return Err(PatchError::DoesNotApply(
                "replace operation value must be object or array".to_owned(),
            ));
        }
        *doc = value;
        return Ok(());
    }
    let Some((container, key)) = find_parent(doc, path) else {
        let text = format!("replace operation does not apply: doc is missing path: {path}");
        return Err(operation_error(text, MISSING_VALUE));
    };
    match container {
        Value::Array(items) => match parse_index(&key, items.len(), items.len()) {
            Ok(at) if at < items.len() => {
                items[at] = value;
                Ok(())
            }
            Ok(_) | Err(_) => {
                let text = format!("replace operation does not apply: doc is missing key: {path}");
                Err(operation_error(text, MISSING_VALUE))
            }
        },
        Value::Object(map) => {
            map.insert(key, value);
            Ok(())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Ok(()),
    }
}

fn copy(doc: &mut Value, from: &str, path: &str, totals: &mut CopyTotals) -> Result<(), PatchError> {
    let Some((container, key)) = find_parent(doc, from) else {
        let text = format!("copy operation does not apply: doc is missing from path: {from}");
        return Err(operation_error(text, MISSING_VALUE));
    };
    let value = get(container, &key)
        .map_err(|cause| operation_error(format!("error in copy for from: '{from}'"), &cause))?
        .unwrap_or(&Value::Null);
    totals.charge_copy_or_move(value, MAX_DEPTH)?;
    totals.copied_json_bytes += value.to_string().len();
    let (value, copied_json_bytes) = (value.clone(), totals.copied_json_bytes);
    if copied_json_bytes > MAX_COPIED_JSON_BYTES {
        return Err(PatchError::DoesNotApply(format!(
            "Unable to complete the copy, the accumulated size increase of copy is {copied_json_bytes}, exceeding the limit {MAX_COPIED_JSON_BYTES}"
        )));
    }
    let Some((container, key)) = find_parent(doc, path) else {
        let text = format!("copy operation does not apply: doc is missing destination path: {path}");
        return Err(operation_error(text, MISSING_VALUE));
    };
    add(container, &key, value)
        .map_err(|cause| operation_error("error while adding value during copy".to_owned(), &cause))
}

fn test(doc: &mut Value, path: &str, expected: &Value) -> Result<(), PatchError> {
    let is_equal = if path.is_empty() {
        equal(doc, expected)
    } else {
        let Some((container, key)) = find_parent(doc, path) else {
            let text = format!("test operation does not apply: is missing path: {path}");
            return Err(operation_error(text, MISSING_VALUE));
        };
        let actual = get(container, &key)
            .map_err(|cause| operation_error(format!("error in test for path: '{path}'"), &cause))?;
        equal(actual.unwrap_or(&Value::Null), expected)
    };
    if is_equal {
        Ok(())
    } else {
        Err(PatchError::TestFailed {
            path: path.to_owned(),
        })
    }
}

fn unescape_segment(part: &str) -> String {
    part.replace("~1", "/").replace("~0", "~")
}

/// Returns the parent container of a path's target, and the last key.
fn find_parent<'a>(doc: &'a mut Value, path: &str) -> Option<(&'a mut Value, String)> {
    let (_, rest) = path.split_once('/')?;
    let mut node = doc;
    let (parents, last) = match rest.rsplit_once('/') {
        Some((parents, last)) => (Some(parents), last),
        None => (None, rest),
    };
    for part in parents.into_iter().flat_map(|parents| parents.split('/')) {
        node = match node {
            Value::Object(map) => map.get_mut(&unescape_segment(part))?,
            Value::Array(items) => {
                let at = parse_index(&unescape_segment(part), items.len(), items.len()).ok()?;
                items.get_mut(at)?
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => return None,
        };
    }
    if node.is_object() || node.is_array() {
        Some((node, unescape_segment(last)))
    } else {
        None
    }
}

/// Parses a list index, counted from the end if negative. `limit` is the exclusive upper bound.
fn parse_index(key: &str, length: usize, limit: usize) -> Result<usize, String> {
    let number: i64 = key.parse().map_err(|_| {
        format!(
            "strconv.Atoi: parsing {}: invalid syntax",
            crate::field::quote(key)
        )
    })?;
    let invalid_index = || format!("Unable to access invalid index: {number}: invalid index referenced");
    let at = if number < 0 {
        usize::try_from(number.unsigned_abs())
            .ok()
            .and_then(|back| length.checked_sub(back))
            .ok_or_else(invalid_index)?
    } else {
        usize::try_from(number).map_err(|_| invalid_index())?
    };
    if at < limit { Ok(at) } else { Err(invalid_index()) }
}

fn get<'a>(container: &'a Value, key: &str) -> Result<Option<&'a Value>, String> {
    match container {
        Value::Array(items) => parse_index(key, items.len(), items.len()).map(|at| items.get(at)),
        Value::Object(map) => Ok(map.get(key)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Ok(None),
    }
}

fn add(container: &mut Value, key: &str, value: Value) -> Result<(), String> {
    match container {
        Value::Array(items) if key == "-" => items.push(value),
        Value::Array(items) => {
            let after = items.len() + 1;
            let at = parse_index(key, after, after).map_err(|cause| {
                if key.parse::<i64>().is_err() {
                    format!("value was not a proper array index: '{key}': {cause}")
                } else {
                    cause
                }
            })?;
            items.insert(at, value);
        }
        Value::Object(map) => {
            map.insert(key.to_owned(), value);
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
    Ok(())
}

fn remove(container: &mut Value, key: &str) -> Result<Value, String> {
    match container {
        Value::Array(items) => parse_index(key, items.len(), items.len()).map(|at| items.remove(at)),
        Value::Object(map) => map
            .remove(key)
            .ok_or_else(|| format!("Unable to remove nonexistent key: {key}: {MISSING_VALUE}")),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Ok(Value::Null),
    }
}
