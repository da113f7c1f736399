//! The fuzz target for objects: from request body to storage, and back as a table row.

use std::sync::{Arc, OnceLock};

use jiff::Timestamp;
use kube_http::fuzz::apply_edits;
use kube_http::table::{IncludeObject, table, template_table};
use machinery::{ApiError, Gvk};
use serde_json::{Value, json};

use super::{Part, metadata, update};
use crate::object;
use crate::registry::{Registry, RegistrySnapshot, ServedResource};

/// Fuzzes the validation of creates and updates. The input is an object in line format (see [`apply_edits`]), then
/// `---`, then edits to that object.
///
/// The object is validated as a create. The edited object is validated as an update of the main resource and of each
/// subresource. Both steps run twice: for the object's own kind, and for another kind that the input selects.
///
/// # Panics
/// If resubmitting an accepted object changes it or fails; if a table row's cell count differs from the column count;
/// or if an accepted object has non-scalar cells.
pub fn fuzz_object(bytes: &[u8]) {
    static SNAPSHOT: OnceLock<Arc<RegistrySnapshot>> = OnceLock::new();
    let snapshot = SNAPSHOT.get_or_init(|| Registry::new().snapshot());
    let text = String::from_utf8_lossy(bytes);
    let (first, edits) = text.split_once("\n---\n").unwrap_or((&text, ""));
    let mut object = json!({});
    apply_edits(&mut object, first);
    let field_text = |field: &str| object[field].as_str().unwrap_or_default();
    let own_kind = snapshot.find_kind(&Gvk::new(field_text("apiVersion"), field_text("kind")));
    let other_index = bytes.iter().map(|byte| usize::from(*byte)).sum::<usize>() % snapshot.resources().len();
    let mut other = object.clone();
    if let Some(map) = other.as_object_mut() {
        map.remove("apiVersion");
        map.remove("kind");
    }
    if let Some(served) = own_kind {
        check_object(served, object, edits);
    }
    check_object(&snapshot.resources()[other_index], other, edits);
}

fn check_object(served: &ServedResource, object: Value, edits: &str) {
    table_cells(served, &object);
    let Ok(stored) = simulate_create(served, object) else {
        return;
    };
    assert_idempotent(served, &stored);
    for cell in table_cells(served, &stored).as_array().into_iter().flatten() {
        assert!(!cell.is_object() && !cell.is_array(), "{cell} of {stored}");
    }
    for (subresource, part) in [
        ("", Part::Main),
        ("status", Part::Status),
        ("finalize", Part::Finalize),
        ("approval", Part::Approval),
        ("ephemeralcontainers", Part::EphemeralContainers),
        ("resize", Part::Resize),
    ] {
        if part != Part::Main && served.subresource(subresource).is_none() {
            continue;
        }
        let mut new = stored.clone();
        apply_edits(&mut new, edits);
        if let (Ok(new), Part::Main) = (simulate_update(served, part, new, &stored), part) {
            assert_idempotent(served, &read_back(served, &new));
        }
    }
}

fn table_cells(served: &ServedResource, object: &Value) -> Value {
    let now = Timestamp::UNIX_EPOCH;
    let include = IncludeObject::Metadata;
    let tables = [
        table(served, [object.clone()], json!({}), include, now, true),
        template_table(served, [object.clone()], json!({}), include, now, true),
    ];
    for table in &tables {
        let columns = table["columnDefinitions"].as_array().map(Vec::len);
        assert_eq!(table["rows"][0]["cells"].as_array().map(Vec::len), columns);
    }
    let [mut table, _] = tables;
    table["rows"][0]["cells"].take()
}

/// Asserts that an update with the stored object is an accepted no-op.
fn assert_idempotent(served: &ServedResource, stored: &Value) {
    let updated = simulate_update(served, Part::Main, stored.clone(), stored);
    let updated = updated.unwrap_or_else(|error| panic!("{}: {stored}", error.message));
    assert_eq!(updated, *stored);
}

fn simulate_create(served: &ServedResource, mut object: Value) -> Result<Value, ApiError> {
    check_identity(served, &mut object, None)?;
    kube_http::validation::prune_and_default(served, &mut object)?;
    let now = "2026-01-01T00:00:00Z".to_owned();
    metadata::wipe_system_fields(&mut object);
    kube_http::validation::prepare_create(served, now, "0-1-2-3".to_owned(), &mut object);
    kube_http::validation::validate_create(served, &object)?;
    Ok(read_back(served, &object))
}

fn simulate_update(
    served: &ServedResource,
    part: Part,
    mut new: Value,
    old: &Value,
) -> Result<Value, ApiError> {
    let name = old["metadata"]["name"].as_str().unwrap_or_default();
    check_identity(served, &mut new, Some(name))?;
    kube_http::validation::prune_and_default(served, &mut new)?;

    let problems = update::prepare_update(served, part, &mut new, old, jiff::Timestamp::UNIX_EPOCH);
    update::validate(served, part, &new, old, problems)?;
    Ok(new)
}

/// Checks the kind and name of the object in its own namespace, as kubectl would request.
fn check_identity(served: &ServedResource, object: &mut Value, name: Option<&str>) -> Result<(), ApiError> {
    let namespace = object["metadata"]["namespace"]
        .as_str()
        .filter(|_| served.namespaced);
    let namespace = namespace.unwrap_or_default().to_owned();
    metadata::check_identity(served, &namespace, object, name)
}

/// Returns the object as clients would read it after it is stored.
fn read_back(served: &ServedResource, object: &Value) -> Value {
    let draft = object::draft(served, &update::to_storage(served, object));
    let mut stored = object::parse(served, &draft.json).expect("a stored object is valid JSON");
    stored["metadata"]["resourceVersion"] = json!("1");
    stored
}
