//! Removes the values of Secrets, wherever an object holds them.

use serde_json::Value;

const HIDDEN: &str = "(hidden)";

/// The fields of other kinds that hold Secrets or credentials, as JSON pointers.
const CREDENTIALS: [(&str, &[&str]); 4] = [
    ("Description", &["/spec/raw", "/spec/chartRaw"]),
    ("HelmRelease", &["/spec/overrides"]),
    ("ClusterRegistrationRequest", &["/status/token"]),
    (
        "PediaCluster",
        &["/spec/kubeconfig", "/spec/tokenData", "/spec/keyData"],
    ),
];

/// Hides the values in a Secret, also in one that is nested, as in a Manifest. The keys stay.
pub(crate) fn object(value: &mut Value) {
    let kind = value["kind"].as_str().unwrap_or_default();
    let mut pointers: Vec<&str> = CREDENTIALS
        .iter()
        .filter(|it| it.0 == kind)
        .flat_map(|it| it.1)
        .copied()
        .collect();
    if kind == "Secret" {
        pointers.extend(["/data", "/stringData"]);
    }
    if fleet_api::apps::Globalization::view(value).target().kind == "Secret" {
        pointers.push("/spec/overrides");
    }
    // Tools copy the whole object into annotations of many names.
    if !pointers.is_empty() || value["template"]["kind"] == "Secret" {
        pointers.push("/metadata/annotations");
    }
    for pointer in pointers {
        value.pointer_mut(pointer).into_iter().for_each(hide);
    }
    match value {
        Value::Object(fields) => fields.values_mut().for_each(object),
        Value::Array(items) => items.iter_mut().for_each(object),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Whether the values of a kind's fields must not be shown without [`object`].
pub(crate) fn may_hold_secrets(kind: &str) -> bool {
    let others = ["Secret", "Manifest", "Override", "Globalization", "Localization"];
    others.contains(&kind) || CREDENTIALS.iter().any(|it| it.0 == kind)
}

/// Like [`object`], and also hides what an override sets in a Secret or takes from one, and sensitive Helm values.
pub(crate) fn template(value: &mut Value) {
    object(value);
    if !["Override", "Globalization", "Localization"].contains(&machinery::meta::kind(value)) {
        return;
    }
    let Some(Value::Object(spec)) = value.get_mut("spec") else {
        return;
    };
    // A target without a kind may be a Secret.
    let kind = ["feed", "target"]
        .iter()
        .find_map(|it| spec.get(*it)?["kind"].as_str());
    let may_be_secret = kind.is_none_or(|it| it == "Secret");
    for (field, content) in spec {
        match &**field {
            "patch" if may_be_secret => hide(content),
            "values" => helm_values(content),
            "valuesFrom" | "overrides" => content
                .as_array_mut()
                .into_iter()
                .flatten()
                .for_each(override_entry),
            _ => {}
        }
    }
}

fn override_entry(entry: &mut Value) {
    entry.get_mut("values").into_iter().for_each(hide);
    if entry["type"] == "Helm" {
        let parsed = codec::yaml::parse(entry["value"].as_str().unwrap_or_default());
        entry["value"] = parsed.ok().and_then(|mut it| it.pop()).unwrap_or_default();
        helm_values(&mut entry["value"]);
    }
}

/// Hides those of a chart's values whose key suggests that they end up in a Secret.
pub(crate) fn helm_values(values: &mut Value) {
    const SENSITIVE_WORDS: [&str; 6] = ["pass", "secret", "token", "key", "credential", "auth"];
    let is_sensitive = |key: &str| {
        SENSITIVE_WORDS
            .iter()
            .any(|word| key.to_lowercase().contains(word))
    };
    match values {
        Value::Object(fields) => {
            for (key, value) in fields {
                if is_sensitive(key) {
                    hide(value)
                } else {
                    helm_values(value)
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(helm_values),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn hide(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(hide),
        Value::Array(items) => items.iter_mut().for_each(hide),
        Value::Number(_) | Value::String(_) => *value = HIDDEN.into(),
        Value::Null | Value::Bool(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn hides_secret_values_wherever_they_are() {
        let metadata =
            json!({"name": "kept", "annotations": {"example.com/original": "{\"p\":\"hunter2\"}"}});
        let secret = json!({"kind": "Secret", "metadata": metadata, "data": {"p": "hunter2"}, "stringData": {"q": "hunter2"}});
        for mut resource in [
            secret.clone(),
            json!({"kind": "Manifest", "metadata": metadata, "template": secret}),
            json!({"kind": "Bundle", "spec": {"objects": [secret]}}),
            json!({"kind": "Description", "metadata": metadata, "spec": {"raw": ["hunter2"]}}),
            json!({"kind": "PediaCluster", "metadata": metadata, "spec": {"tokenData": "hunter2"}}),
            json!({"kind": "Localization", "metadata": metadata, "spec": {"feed": {"kind": "Secret"}, "overrides": [{"value": "hunter2"}]}}),
        ] {
            object(&mut resource);
            let text = resource.to_string();
            assert!(!text.contains("hunter2") && text.contains("kept"), "{text}");
        }
    }

    #[test]
    fn other_values_stay() {
        let config_map =
            json!({"kind": "ConfigMap", "metadata": {"annotations": {"a": "b"}}, "data": {"p": "q"}});
        let mut redacted = config_map.clone();
        object(&mut redacted);
        assert_eq!(redacted, config_map);
        let mut values = json!({"replicas": 2, "db": [{"rootPassword": 1234}]});
        helm_values(&mut values);
        assert_eq!(values, json!({"replicas": 2, "db": [{"rootPassword": HIDDEN}]}));
    }
}
