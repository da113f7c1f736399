//! Finds a field that an API server dropped without an error or a warning, as it does if the feature gate is off. Pure.

use machinery::json::items;
use serde_json::Value;

use crate::plan::ObjectId;

/// Returns the path of a field of `spec` that was sent and not stored. Positions in lists are ignored, because admission may
/// add items.
pub fn dropped_field(sent: &Value, stored: &Value) -> Option<String> {
    missing(&sent["spec"], &[&stored["spec"]]).map(|path| format!("spec{path}"))
}

/// Helm 3 tolerates unknown fields, so a chart's field can also be dropped for that reason.
pub(crate) fn chart_warning(id: &ObjectId, field: &str) -> String {
    format!(
        "{id}: the cluster dropped {field}: the field is unknown, its feature gate is off, or admission removes it"
    )
}

/// `stored` has the values at the same path.
fn missing(sent: &Value, stored: &[&Value]) -> Option<String> {
    match sent {
        Value::Object(fields) => fields.iter().find_map(|(key, value)| {
            let stored = Vec::from_iter(stored.iter().filter_map(|it| it.get(key)));
            missing(value, &stored).map(|path| format!(".{key}{path}"))
        }),
        Value::Array(list) if stored == [sent] => None,
        Value::Array(list) => {
            let stored = Vec::from_iter(stored.iter().flat_map(|it| items(it)));
            list.iter().find_map(|it| missing(it, &stored))
        }
        // An API server omits zero values.
        Value::Null | Value::Bool(false) => None,
        Value::Bool(true) | Value::Number(_) | Value::String(_) => {
            (stored.is_empty() && *sent != 0 && *sent != "").then(String::new)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn normalization_and_admission_drop_nothing() {
        let sent = json!({"spec": {"paused": false, "min": 0, "note": "", "args": [], "cpu": "1000m", "pods": [{"hostUsers": true}]}});
        for (spec, dropped) in [
            (
                json!({"cpu": "1", "pods": [{"name": "sidecar"}, {"hostUsers": true}]}),
                None,
            ),
            (json!({"cpu": "1", "pods": [{}]}), Some("spec.pods.hostUsers")),
            (json!({"cpu": "1"}), Some("spec.pods.hostUsers")),
            (json!({"pods": [{"hostUsers": true}]}), Some("spec.cpu")),
        ] {
            assert_eq!(dropped_field(&sent, &json!({"spec": spec})).as_deref(), dropped);
        }
    }
}
