//! The canonical form in which objects are stored.

use codec::protobuf::{self, QuantityFormatters, Stage};
use machinery::quantity::Quantity;
use serde_json::Value;

const QUANTITY_FORMATTERS: QuantityFormatters = QuantityFormatters {
    single: |value| Some(parse_quantity(value)?.to_string()),
    in_resource_list: |value| Some(parse_quantity(value)?.rounded_to_milli().to_string()),
};

/// Drops empty fields that mean the same as absent ones, and formats quantities as Kubernetes does: `0.5` becomes
/// `500m`, and values in resource lists are rounded up to thousandths.
///
/// # Errors
/// [`protobuf::Error::Field`] for a value that its field cannot hold.
pub fn normalize(object: &mut Value) -> Result<(), protobuf::Error> {
    protobuf::normalize(object, QUANTITY_FORMATTERS, Stage::Decoded)
}

/// Like [`normalize`], for objects that the server created, changed or stored. Errors are only logged.
pub fn normalize_stored(object: &mut Value) {
    if let Err(error) = protobuf::normalize(object, QUANTITY_FORMATTERS, Stage::Stored) {
        tracing::debug!(%error, "cannot normalize an object, leaving it unchanged");
    }
}

fn parse_quantity(value: &Value) -> Option<Quantity> {
    match value.as_str() {
        Some(text) => Quantity::parse(text.trim()).ok(),
        None => Quantity::from_json(value).ok(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn quantities_are_canonicalized() {
        for (written, limit, size) in [
            (json!(0.5), "500m", "500m"),
            (json!("0.5"), "500m", "500m"),
            (json!("1000m"), "1", "1"),
            (json!(1000), "1k", "1k"),
            (json!("1024Mi"), "1Gi", "1Gi"),
            (json!("1e3"), "1e3", "1e3"),
            (json!(" 1 "), "1", "1"),
            (json!("100u"), "1m", "100u"),
        ] {
            let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "spec": {"overhead": {"cpu": written},
                "volumes": [{"name": "v", "emptyDir": {"sizeLimit": written}}]}});
            normalize(&mut pod).unwrap();
            assert_eq!(pod["spec"]["overhead"]["cpu"], limit);
            assert_eq!(pod["spec"]["volumes"][0]["emptyDir"]["sizeLimit"], size);
            let once = pod.clone();
            normalize(&mut pod).unwrap();
            assert_eq!(pod, once, "normalization is idempotent");
        }
        for bad in [json!("abc"), json!(""), json!(true), json!([]), json!({})] {
            let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "spec": {"overhead": {"cpu": bad}}});
            let error = normalize(&mut pod).unwrap_err().to_string();
            assert!(
                error.starts_with("spec.overhead.cpu: quantities must match"),
                "{error}"
            );
        }
    }
}
