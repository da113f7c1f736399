//! Converts between specs and EdgeX objects. A spec holds only strings where EdgeX allows any JSON value, and it lacks
//! some of EdgeX's fields. [`to_edgex`] therefore edits the existing EdgeX object, which preserves its JSON types and
//! its extra fields.

use edge_api::device::{AutoEvent, CommonSpec, Resource};
use machinery::json::list;
use serde_json::{Map, Value, json};

use crate::value::as_text;
use crate::{Kind, entries, text};

const VALUE_TYPES: [&str; 14] = [
    "Bool", "String", "Uint8", "Uint16", "Uint32", "Uint64", "Int8", "Int16", "Int32", "Int64", "Float32",
    "Float64", "Binary", "Object",
];
const TEXT_PROPERTIES: [&str; 6] = [
    "valueType",
    "readWrite",
    "units",
    "defaultValue",
    "assertion",
    "mediaType",
];
const FLOAT_PROPERTIES: [&str; 5] = ["minimum", "maximum", "scale", "offset", "base"];

/// The spec fields that are synchronized.
pub(crate) fn synced_fields(kind: Kind) -> &'static [&'static str] {
    match kind {
        Kind::Profile => &[
            "description",
            "labels",
            "manufacturer",
            "model",
            "deviceResources",
            "deviceCommands",
        ],
        Kind::Service => &["description", "labels", "baseAddress", "adminState"],
        Kind::Device => &[
            "description",
            "labels",
            "serviceName",
            "profileName",
            "adminState",
            "operatingState",
            "location",
            "protocols",
            "autoEvents",
        ],
    }
}

/// The synchronized fields of the spec that describes an EdgeX object. Empty fields are left out unless required.
pub fn to_spec(kind: Kind, edgex_object: &Value) -> Value {
    let mut spec = json!({});
    for &field in synced_fields(kind) {
        let value = &edgex_object[field];
        let items = list(value).iter();
        let converted = match field {
            "labels" => items.map(as_text).collect(),
            "protocols" => entries(value).map(|(name, settings)| (name.clone(), stringify_values(settings))).collect(),
            "autoEvents" => items
                .map(|it| json!({"sourceName": text(&it["sourceName"]), "interval": text(&it["interval"]), "onChange": it["onChange"] == true}))
                .collect(),
            "deviceResources" => items.map(resource_spec).collect(),
            "deviceCommands" => items.map(command_spec).collect(),
            _ => json!(as_text(value)),
        };
        if !is_empty(&converted) || ["serviceName", "profileName", "baseAddress"].contains(&field) {
            spec[field] = converted;
        }
    }
    spec
}

pub(crate) fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

fn set_unless_empty(object: &mut Value, field: &str, value: Value) {
    if !is_empty(&value) {
        object[field] = value;
    }
}

fn stringify_values(map: &Value) -> Value {
    entries(map)
        .map(|(key, value)| (key.clone(), as_text(value)))
        .collect()
}

fn resource_spec(resource: &Value) -> Value {
    let (in_edgex, mut properties) = (&resource["properties"], json!({}));
    for field in TEXT_PROPERTIES.into_iter().chain(["mask", "shift"]) {
        set_unless_empty(&mut properties, field, json!(as_text(&in_edgex[field])));
    }
    for field in FLOAT_PROPERTIES {
        if let Some(number) = in_edgex[field].as_f64() {
            properties[field] = json!(format!("{number:?}").trim_end_matches(".0"));
        }
    }
    let mut spec = json!({
        "name": text(&resource["name"]), "description": text(&resource["description"]),
        "isHidden": resource["isHidden"] == true, "properties": properties,
    });
    set_unless_empty(&mut spec, "attributes", stringify_values(&resource["attributes"]));
    spec
}

/// Converts a command, whose fields are the same in the spec and in EdgeX.
fn command_spec(command: &Value) -> Value {
    let operations = list(&command["resourceOperations"]).iter().map(|operation| {
        let mut spec =
            json!({"deviceResource": text(&operation["deviceResource"]), "defaultValue": text(&operation["defaultValue"])});
        set_unless_empty(&mut spec, "mappings", stringify_values(&operation["mappings"]));
        spec
    });
    json!({
        "name": text(&command["name"]), "isHidden": command["isHidden"] == true,
        "readWrite": text(&command["readWrite"]), "resourceOperations": operations.collect::<Value>(),
    })
}

/// Applies a spec to `edgex_object`, which is null or partial for a new object.
///
/// # Errors
/// The path and value of a field that EdgeX would reject.
pub fn to_edgex(kind: Kind, name: &str, spec: &Value, edgex_object: &Value) -> Result<Value, String> {
    let mut desired = object_or_empty(edgex_object);
    desired["name"] = json!(name);
    let is_managed = CommonSpec::view(spec).is_managed();
    for &field in synced_fields(kind) {
        let (in_spec, in_edgex) = (&spec[field], &edgex_object[field]);
        let is_left_to_edgex = is_managed && in_spec.is_null() && !in_edgex.is_null();
        desired[field] = match field {
            "protocols" | "autoEvents" if is_left_to_edgex => continue,
            "adminState" => resolve_state(field, in_spec, in_edgex, &["UNLOCKED", "LOCKED"])?,
            "operatingState" => resolve_state(field, in_spec, in_edgex, &["UNKNOWN", "UP", "DOWN"])?,
            "labels" => json!(list(in_spec)),
            "location" => coerce_to_edgex_type(text(in_spec), in_edgex),
            "protocols" => entries(in_spec)
                .map(|(name, it)| (name.clone(), convert_settings(it, &in_edgex[name], is_managed)))
                .collect(),
            "autoEvents" => merge_items(in_spec, in_edgex, "sourceName", |_, item, _| {
                let event = AutoEvent::view(item);
                Ok(json!({
                    "sourceName": event.source_name(), "interval": event.interval(),
                    "onChange": event.on_change().unwrap_or(false),
                }))
            })?,
            "deviceCommands" => merge_items(in_spec, in_edgex, "name", |_, it, _| Ok(command_spec(it)))?,
            "deviceResources" => merge_items(in_spec, in_edgex, "name", |index, item, old| {
                let resource = Resource::view(item);
                let properties = resource_properties(resource.properties().json(), &old["properties"])
                    .map_err(|problem| format!("spec.deviceResources[{index}].properties.{problem}"))?;
                Ok(json!({
                    "name": resource.name(), "description": resource.description(), "isHidden": resource.is_hidden(),
                    "properties": properties,
                    "attributes": convert_settings(resource.attributes().json(), &old["attributes"], is_managed),
                }))
            })?,
            _ => json!(text(in_spec)),
        };
    }
    Ok(desired)
}

fn object_or_empty(value: &Value) -> Value {
    Value::Object(value.as_object().cloned().unwrap_or_default())
}

/// Resolves a state field. If the spec omits it, EdgeX's value stays; a new object gets the first of `allowed`.
fn resolve_state(field: &str, in_spec: &Value, in_edgex: &Value, allowed: &[&str]) -> Result<Value, String> {
    match text(in_spec) {
        "" => Ok(json!(in_edgex.as_str().unwrap_or(allowed[0]))),
        spec_value if allowed.contains(&spec_value) => Ok(json!(spec_value)),
        spec_value => Err(format!(
            "spec.{field}: {spec_value:?} is not one of {}",
            allowed.join(", ")
        )),
    }
}

/// Merges each item of a spec's list into the EdgeX item with the same `key`.
fn merge_items(
    in_spec: &Value,
    in_edgex: &Value,
    key: &str,
    convert: impl Fn(usize, &Value, &Value) -> Result<Value, String>,
) -> Result<Value, String> {
    let edit = |(index, item): (usize, &Value)| {
        let old = list(in_edgex).iter().find(|it| it[key] == item[key]);
        let old = old.unwrap_or(&Value::Null);
        let mut edited = object_or_empty(old);
        for (field, value) in entries(&convert(index, item, old)?) {
            edited[field] = value.clone();
        }
        Ok(edited)
    };
    list(in_spec).iter().enumerate().map(edit).collect()
}

/// Converts protocol settings or resource attributes for EdgeX.
///
/// For a managed object, an EdgeX value that is neither a string nor a number is kept even if the spec lacks it.
/// YurtIoTDock imports only strings and numbers, so the user has not deliberately removed such a value.
fn convert_settings(in_spec: &Value, in_edgex: &Value, is_managed: bool) -> Value {
    let preserved =
        entries(in_edgex).filter(|(_, value)| is_managed && !value.is_string() && !value.is_number());
    let mut settings: Map<String, Value> = preserved
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    settings.extend(
        entries(in_spec).map(|(key, value)| (key.clone(), coerce_to_edgex_type(text(value), &in_edgex[key]))),
    );
    Value::Object(settings)
}

/// Converts a spec string to the JSON type of the EdgeX value, if it parses as that type.
fn coerce_to_edgex_type(in_spec: &str, in_edgex: &Value) -> Value {
    if !in_edgex.is_null() && in_spec == as_text(in_edgex) {
        return in_edgex.clone();
    }
    match serde_json::from_str::<Value>(in_spec) {
        // Keep EdgeX's value if it is numerically equal. YurtIoTDock imports 300 as `300.000000`.
        Ok(parsed) if parsed.is_f64() && parsed.as_f64() == in_edgex.as_f64() => in_edgex.clone(),
        Ok(parsed) if in_edgex.is_f64() && parsed.is_number() && parsed.as_f64() == in_edgex.as_f64() => {
            in_edgex.clone()
        }
        // Send a whole number as an integer, because EdgeX would return 301.0 as 301.
        Ok(parsed) if parsed.is_f64() && in_edgex.is_number() => {
            let integer = parsed.as_f64().and_then(|it| it.to_string().parse::<i64>().ok());
            integer.map_or(parsed, Value::from)
        }
        Ok(parsed)
            if !in_edgex.is_string()
                && !in_edgex.is_null()
                && std::mem::discriminant(&parsed) == std::mem::discriminant(in_edgex) =>
        {
            parsed
        }
        Ok(_) | Err(_) => json!(in_spec),
    }
}

fn resource_properties(in_spec: &Value, in_edgex: &Value) -> Result<Value, String> {
    let mut properties = in_edgex.as_object().cloned().unwrap_or_default();
    for field in TEXT_PROPERTIES
        .into_iter()
        .chain(FLOAT_PROPERTIES)
        .chain(["mask", "shift"])
    {
        let spec_value = text(&in_spec[field]);
        properties.remove(field);
        let (parsed, expected) = match field {
            _ if spec_value.is_empty() => continue,
            "valueType" => (Some(json!(canonical_value_type(spec_value))), ""),
            "mask" => (
                spec_value.parse::<u64>().ok().map(Value::from),
                "a decimal integer of 0 or more",
            ),
            "shift" => (
                spec_value.parse::<i64>().ok().map(Value::from),
                "a decimal integer",
            ),
            _ if FLOAT_PROPERTIES.contains(&field) => (
                spec_value
                    .parse::<f64>()
                    .ok()
                    .filter(|it| it.is_finite())
                    .map(Value::from),
                "a number",
            ),
            _ => (Some(json!(spec_value)), ""),
        };
        let parsed = parsed.ok_or_else(|| format!("{field}: {spec_value:?} is not {expected}"))?;
        properties.insert(field.to_owned(), parsed);
    }
    Ok(Value::Object(properties))
}

/// Returns EdgeX's canonical spelling of a value type, which it accepts in any letter case.
fn canonical_value_type(spec_value: &str) -> String {
    let mut known_types = VALUE_TYPES
        .into_iter()
        .flat_map(|it| [it.to_owned(), format!("{it}Array")]);
    known_types
        .find(|it| it.eq_ignore_ascii_case(spec_value))
        .unwrap_or_else(|| spec_value.to_owned())
}

/// The synchronized fields in which two EdgeX objects differ.
pub fn differing_fields(kind: Kind, one: &Value, other: &Value) -> Vec<&'static str> {
    let (one, other) = (to_spec(kind, one), to_spec(kind, other));
    let all_fields = synced_fields(kind).iter().copied();
    all_fields.filter(|field| one[field] != other[field]).collect()
}
