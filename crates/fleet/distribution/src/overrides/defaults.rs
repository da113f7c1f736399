//! What an object looks like once an API server has defaulted it. Templates are stored without defaults, but overrides
//! may address defaulted fields such as `resources`.

use codec::protobuf::{self, Quantities, Stage};
use machinery::{builtin, meta};
use serde_json::{Value, json};

/// Returns an object of a built-in kind with its defaults applied. Other objects are returned unchanged.
pub(crate) fn defaulted(object: &Value) -> Value {
    let Some(resource) = builtin::resource_of_kind(&meta::gvk(object)) else {
        return object.clone();
    };
    let as_written = |value: &Value| Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    let quantities = Quantities {
        single: as_written,
        in_resource_list: as_written,
    };
    let mut filled = object.clone();
    if protobuf::normalize(&mut filled, quantities, Stage::Read).is_err() {
        return object.clone();
    }
    let rules = builtin_kinds::for_resource(resource.group, resource.plural);
    for fill in [rules.default, rules.create].into_iter().flatten() {
        fill(&mut filled);
    }
    // These come from address allocation and default admission plugins.
    let extra = match (meta::api_version(object), meta::kind(object)) {
        ("v1", "Service") => json!({"ipFamilyPolicy": "SingleStack", "ipFamilies": ["IPv4"]}),
        ("v1", "Pod") => json!({"serviceAccountName": "default", "tolerations": []}),
        _ => Value::Null,
    };
    if let Some(spec) = filled.get_mut("spec") {
        builtin_kinds::default_object(spec, extra);
    }
    restore_dropped(&mut filled, object);
    filled
}

/// Puts back what normalization drops, such as `annotations: {}`.
fn restore_dropped(filled: &mut Value, object: &Value) {
    match (filled, object) {
        (Value::Object(filled), Value::Object(fields)) => {
            for (key, field) in fields {
                restore_dropped(filled.entry(key).or_insert_with(|| field.clone()), field);
            }
        }
        (Value::Array(filled), Value::Array(items)) => {
            for (filled, item) in filled.iter_mut().zip(items) {
                restore_dropped(filled, item);
            }
        }
        _ => {}
    }
}
