//! ConfigMaps, Secrets and ServiceAccounts.
//!
//! No message reveals a Secret's data.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use machinery::Cause;
use serde_json::{Value, json};

use crate::certificates::pem_blocks;
use crate::formats::config_key;
use crate::{Field, Strategy, default_field, field_mut, items_mut, set_field};

/// The maximum total size of a Secret's or ConfigMap's data, in bytes.
const MAX_DATA_BYTES: usize = 1 << 20;
const TLS_SECRET_TYPE: &str = "kubernetes.io/tls";

pub(crate) static CONFIG_MAP: Strategy = Strategy {
    validate: Some(validate_config_map),
    validate_update: Some(enforce_immutable),
    ..Strategy::PLAIN
};

pub(crate) static SECRET: Strategy = Strategy {
    default: Some(default_secret),
    validate: Some(validate_secret),
    validate_update: Some(|secret| {
        secret.at("type").immutable();
        enforce_immutable(secret);
    }),
    warn: Some(warn_invalid_tls_key_pair),
    ..Strategy::PLAIN
};

pub(crate) static SERVICE_ACCOUNT: Strategy = Strategy {
    create: Some(reduce_secret_refs_to_names),
    update: Some(|new, _| reduce_secret_refs_to_names(new)),
    warn: Some(|account| {
        let annotations = account.at("metadata.annotations");
        let enforce = annotations.key("kubernetes.io/enforce-mountable-secrets");
        if enforce.is_set() && enforce.old().is_null() {
            enforce.warn(
                "deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets",
            );
        }
    }),
    returns_deleted: true,
    ..Strategy::PLAIN
};

fn reduce_secret_refs_to_names(account: &mut Value) {
    for reference in items_mut(account, &["secrets"]).filter_map(Value::as_object_mut) {
        reference.retain(|field, _| field == "name");
    }
}

fn validate_config_map(map: Field) {
    let (string_data, binary_data) = (map.at("data"), map.at("binaryData"));
    let mut size = validate_binary_entries(binary_data);
    for (key, text) in string_data.entries() {
        size += text.check_text(key, config_key).len();
        if binary_data.key(key).is_set() {
            text.with_value(&json!(key))
                .invalid("duplicate of key present in binaryData");
        }
    }
    check_data_size(map.key(""), size);
}

/// Validates a map of base64 values and returns their size in bytes.
fn validate_binary_entries(map: Field) -> usize {
    let size = |(key, entry): (&str, Field)| {
        entry
            .check_text(key, config_key)
            .text()
            .trim_end_matches('=')
            .len()
            * 3
            / 4
    };
    map.entries().map(size).sum()
}

fn check_data_size(data: Field, size: usize) {
    if size > MAX_DATA_BYTES {
        data.report(|problems| {
            problems.extend(vec![Cause::too_long(&data.to_string(), MAX_DATA_BYTES as u64)])
        });
    }
}

fn enforce_immutable(object: Field) {
    if object.at("immutable").old() != true {
        return;
    }
    let fields = ["immutable", "data", "binaryData"].map(|name| object.at(name));
    for field in fields.into_iter().filter(Field::changed) {
        field.forbidden("field is immutable when `immutable` is set");
    }
}

fn default_secret(secret: &mut Value) {
    default_field(secret, "type", "Opaque");
    let string_data = secret
        .as_object_mut()
        .and_then(|secret| secret.remove("stringData"));
    if let Some(Value::Object(string_data)) = string_data
        && let Some(data) = field_mut(secret, "data")
    {
        for (key, text) in string_data {
            set_field(data, &key, STANDARD.encode(text.as_str().unwrap_or_default()));
        }
    }
}

fn validate_secret(secret: Field) {
    let data = secret.at("data");
    check_data_size(data, validate_binary_entries(data));
    let required_keys: &[&str] = match secret.text_at("type") {
        TLS_SECRET_TYPE => &["tls.crt", "tls.key"],
        "kubernetes.io/basic-auth" if !data.has("username") && !data.has("password") => {
            &["username", "password"]
        }
        "kubernetes.io/dockerconfigjson" => return validate_json_object(data.key(".dockerconfigjson")),
        "kubernetes.io/dockercfg" => return validate_json_object(data.key(".dockercfg")),
        "kubernetes.io/ssh-auth" => {
            data.key("ssh-privatekey").required();
            return;
        }
        "kubernetes.io/service-account-token" => {
            secret
                .at("metadata.annotations")
                .key("kubernetes.io/service-account.name")
                .required();
            return;
        }
        _ => return,
    };
    for entry in required_keys
        .iter()
        .map(|key| data.key(key))
        .filter(|entry| !entry.is_set())
    {
        entry.report_required("");
    }
}

fn validate_json_object(entry: Field) {
    if !entry.is_set() {
        return entry.report_required("");
    }
    let bytes = STANDARD.decode(entry.text()).unwrap_or_default();
    let is_object = machinery::raw::Fields::from_json(&bytes).is_ok() || bytes.trim_ascii() == b"null";
    entry
        .with_value(&json!("<secret contents redacted>"))
        .must(is_object, "must be a JSON object");
}

fn warn_invalid_tls_key_pair(secret: Field) {
    if secret.text_at("type") != TLS_SECRET_TYPE {
        return;
    }
    let data = secret.at("data");
    let mut parts = [("tls.crt", "certificate"), ("tls.key", "key")].into_iter();
    if let Some((_, part)) = parts.find(|(key, _)| pem_blocks(data.key(key)).is_empty()) {
        secret.warn(format_args!("tls: failed to find any PEM data in {part} input"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::rejections;

    #[test]
    fn secret_types_require_their_keys() {
        for (kind, string_data, rejected) in [
            ("dockercfg", json!({".dockercfg": " {}"}), ""),
            (
                "dockercfg",
                json!({".dockercfg": "[]"}),
                "Invalid data[.dockercfg]",
            ),
            ("dockerconfigjson", json!({}), "Required data[.dockerconfigjson]"),
            ("basic-auth", json!({"password": ""}), ""),
            (
                "basic-auth",
                json!({}),
                "Required data[username], Required data[password]",
            ),
            (
                "ssh-auth",
                json!({"ssh-privatekey": ""}),
                "Required data[ssh-privatekey]",
            ),
            ("tls", json!({"tls.crt": ""}), "Required data[tls.key]"),
            (
                "service-account-token",
                json!({}),
                "Required metadata.annotations[kubernetes.io/service-account.name]",
            ),
        ] {
            let mut secret = json!({"type": format!("kubernetes.io/{kind}"), "stringData": string_data});
            default_secret(&mut secret);
            assert_eq!(rejections(validate_secret, &secret, None), rejected, "{secret}");
        }
    }

    #[test]
    fn the_size_limit_counts_decoded_binary_data() {
        let mut map = json!({"binaryData": {"a": STANDARD.encode(vec![0; MAX_DATA_BYTES])}});
        assert_eq!(rejections(validate_config_map, &map, None), "");
        map["data"] = json!({"a": "x"});
        assert_eq!(
            rejections(validate_config_map, &map, None),
            "Invalid data[a], TooLong []"
        );
    }
}
