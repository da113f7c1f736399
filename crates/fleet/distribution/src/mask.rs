//! Masks the values that may be secrets, for everything that shows objects, their differences or errors. Pure.
//!
//! `Masker::object` alone decides what is secret. The entry points differ only in their placeholders.

mod redact;

use std::collections::BTreeMap;

use fleet_api::annotations::{KUBECTL_LAST_APPLIED, LAST_APPLIED};
use machinery::json::text;
use serde_json::Value;

pub use self::redact::Redactor;
use crate::overrides::values_files;

/// What replaces a secret value.
pub const MASKED: &str = "(masked)";
/// The prefix of a [`numbered`] placeholder.
const NUMBERED: &str = "\0masked ";

/// By kind, the JSON pointers of fields that are secret as a whole.
const SECRET_FIELDS: [(&str, &[&str]); 5] = [
    ("Secret", &["/data", "/stringData"]),
    ("Description", &["/spec/raw", "/spec/chartRaw"]),
    ("HelmRelease", &["/spec/overrides"]),
    ("ClusterRegistrationRequest", &["/status/token"]),
    (
        "PediaCluster",
        &["/spec/kubeconfig", "/spec/tokenData", "/spec/keyData"],
    ),
];
/// By kind, the fields with Helm values, also in the kinds of Flux, Argo CD and k3s.
const VALUES_FIELDS: [(&str, &[&str]); 4] = [
    ("Override", &["/spec/values"]),
    ("HelmChart", &["/values", "/spec/valuesContent", "/spec/set"]),
    ("HelmRelease", &["/spec/values"]),
    ("Application", &["/spec/source/helm", "/spec/sources"]),
];
const SENSITIVE_WORDS: [&str; 7] = ["pass", "pwd", "secret", "token", "key", "credential", "auth"];
/// Common parts of keys that contain a sensitive word, but name no secret value.
const HARMLESS_WORDS: [&str; 5] = [
    "keycloak",
    "topologykey",
    "passthrough",
    "secretname",
    "existingsecret",
];

/// Replaces each secret value by [`MASKED`]. Keys stay, and embedded values files are parsed.
pub fn object(object: &mut Value) {
    Masker(&mut |_| MASKED.to_owned()).object(object);
}

/// Masks what may be secret in Helm values, or in any other settings that users write.
pub fn values(values: &mut Value) {
    Masker(&mut |_| MASKED.to_owned()).values(values);
}

/// Masks two states of an object as `kubectl diff` does: with `***`, or `*** (before)` and `*** (after)` for a change.
pub fn pair(old: &Value, new: &Value) -> [Value; 2] {
    let [old, new] = numbered(old, new);
    [
        label(&old, &new, "*** (before)"),
        label(&new, &old, "*** (after)"),
    ]
}

fn label(value: &Value, other: &Value, changed: &str) -> Value {
    match value {
        Value::Object(fields) => fields
            .iter()
            .map(|(key, it)| (key, label(it, &other[key], changed)))
            .collect(),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .map(|(index, it)| label(it, &other[index], changed))
            .collect(),
        Value::String(_) if has_numbered(value) => Value::from(if other.is_null() || other == value {
            "***"
        } else {
            changed
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.clone(),
    }
}

/// Masks two objects so that they can still be compared: placeholders are equal if and only if their values are.
pub fn numbered(old: &Value, new: &Value) -> [Value; 2] {
    let mut numbers = BTreeMap::new();
    let mut placeholder = |value: &Value| {
        let next = numbers.len();
        format!("{NUMBERED}{}", numbers.entry(value.to_string()).or_insert(next))
    };
    [old.clone(), new.clone()].map(|mut object| {
        Masker(&mut placeholder).object(&mut object);
        object
    })
}

/// Returns whether a value is or contains a placeholder of [`numbered`].
pub fn has_numbered(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().any(has_numbered),
        Value::Array(items) => items.iter().any(has_numbered),
        Value::String(text) => text.starts_with(NUMBERED),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Holds the function that returns a value's placeholder.
struct Masker<'a>(&'a mut dyn FnMut(&Value) -> String);

impl Masker<'_> {
    /// Also masks nested objects, such as a Manifest's template.
    fn object(&mut self, object: &mut Value) {
        children(object).for_each(|it| self.object(it));
        let Some(kind) = object["kind"].as_str().map(str::to_owned) else {
            return;
        };
        let is_override = ["Override", "Globalization", "Localization"].contains(&&*kind);
        let has_secret = is_override
            || object["template"]["kind"] == "Secret"
            || !pointers(&SECRET_FIELDS, &kind).is_empty();
        for pointer in pointers(&SECRET_FIELDS, &kind) {
            object
                .pointer_mut(pointer)
                .into_iter()
                .for_each(|it| self.all(it));
        }
        object
            .pointer_mut("/sealedValues/values")
            .into_iter()
            .for_each(|it| self.all(it));
        let mut has_values = kind == "Manifest";
        for pointer in pointers(&VALUES_FIELDS, &kind) {
            has_values = true;
            object
                .pointer_mut(pointer)
                .into_iter()
                .for_each(|it| self.values(it));
        }
        if is_override {
            object
                .get_mut("spec")
                .into_iter()
                .for_each(|it| self.override_spec(it));
        }
        if kind == "ConfigMap" {
            for (_, file) in entries(object.get_mut("data")).filter(|(key, _)| key.contains("values")) {
                has_values = true;
                self.values(file);
            }
        }
        // Tools copy the whole object into annotations of many names.
        for (key, annotation) in entries(object.pointer_mut("/metadata/annotations")) {
            if has_secret || has_values && [KUBECTL_LAST_APPLIED, LAST_APPLIED].contains(&&**key) {
                self.all(annotation);
            }
        }
    }

    fn override_spec(&mut self, spec: &mut Value) {
        let target = ["feed", "target"]
            .iter()
            .find_map(|it| spec[it]["kind"].as_str())
            .unwrap_or_default()
            .to_owned();
        for (field, content) in entries(Some(spec)) {
            match (&**field, &*target) {
                // A target without a kind may be a Secret.
                ("patch", "" | "Secret") | ("overrides", "Secret") => self.all(content),
                ("patch", kind) if !pointers(&VALUES_FIELDS, kind).is_empty() => self.values(content),
                ("valuesFileContents", _) => children(content).for_each(|it| self.values_file(it)),
                ("valuesFrom", _) => children(content)
                    .filter_map(|it| it.get_mut("values"))
                    .for_each(|it| self.all(it)),
                ("overrides", _) => children(content)
                    .filter(|it| it["type"] == "Helm")
                    .filter_map(|it| it.get_mut("value"))
                    .for_each(|it| self.values_file(it)),
                _ => {}
            }
        }
    }

    fn values_file(&mut self, file: &mut Value) {
        match values_files::parse(text(file)) {
            Ok(values) => {
                *file = values;
                self.values(file);
            }
            Err(_) => self.all(file),
        }
    }

    /// Masks those of a chart's values whose key or text suggests a secret.
    fn values(&mut self, values: &mut Value) {
        if has_credential(text(values)) {
            return self.all(values);
        }
        // An environment variable, or an operation of a JSON patch.
        let is_named_secret = ["name", "path"].iter().any(|it| is_sensitive(text(&values[it])));
        // The `key` of a toleration or a selector is a label.
        let is_selector = ["operator", "effect"].iter().any(|it| values[it].is_string());
        let mut follows_secret_flag = false;
        for item in values.as_array_mut().into_iter().flatten() {
            let is_flag = text(item).starts_with('-');
            let is_secret = follows_secret_flag && !is_flag;
            follows_secret_flag = is_flag && !text(item).contains('=') && is_sensitive(text(item));
            if is_secret {
                self.all(item);
            } else {
                self.values(item);
            }
        }
        for (key, value) in entries(Some(values)) {
            let is_secret = match &**key {
                "value" => is_named_secret,
                "key" => !is_selector,
                key => is_sensitive(key),
            };
            if is_secret {
                self.all(value);
            } else {
                self.values(value);
            }
        }
    }

    fn all(&mut self, value: &mut Value) {
        if value.is_string() || value.is_number() {
            *value = (self.0)(value).into();
        }
        children(value).for_each(|it| self.all(it));
    }
}

fn pointers(table: &[(&str, &'static [&'static str])], kind: &str) -> &'static [&'static str] {
    table.iter().find(|it| it.0 == kind).map_or(&[], |it| it.1)
}

fn entries(value: Option<&mut Value>) -> impl Iterator<Item = (&String, &mut Value)> {
    value.and_then(Value::as_object_mut).into_iter().flatten()
}

fn children(value: &mut Value) -> impl Iterator<Item = &mut Value> {
    let (fields, items) = match value {
        Value::Object(fields) => (Some(fields.values_mut()), None),
        Value::Array(items) => (None, Some(items)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => (None, None),
    };
    fields.into_iter().flatten().chain(items.into_iter().flatten())
}

fn is_sensitive(key: &str) -> bool {
    let key = HARMLESS_WORDS
        .iter()
        .fold(key.to_lowercase(), |key, word| key.replace(word, " "));
    SENSITIVE_WORDS.iter().any(|word| key.contains(word))
}

/// Returns whether a text has a private key, a URL with a password, or a setting such as `password=…` or `token: …`.
fn has_credential(text: &str) -> bool {
    let has_password = |url: &str| {
        let authority = url.split(['/', ' ', '\n']).next().unwrap_or_default();
        authority
            .rsplit_once('@')
            .is_some_and(|(user, _)| user.contains(':'))
    };
    let ends_with_sensitive_key = |before: &str| {
        before
            .trim_end()
            .rsplit([' ', '\n', '/'])
            .next()
            .is_some_and(is_sensitive)
    };
    text.contains("PRIVATE KEY")
        || text.split("://").skip(1).any(has_password)
        // The DSN of Go's MySQL driver has no scheme.
        || text.contains("@tcp(") && has_password(text)
        || ["=", ": ", ":\n", "\":", ">"]
            .iter()
            .any(|separator| text.rsplit(*separator).skip(1).any(ends_with_sensitive_key))
}
