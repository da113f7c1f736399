//! Collects an object's validation errors and warnings, worded as Kubernetes' field errors.

use std::fmt::Display;

use machinery::Cause;
use serde_json::Value;

/// What is wrong, in the order in which it was found.
#[derive(Debug, Default)]
pub struct Problems {
    causes: Vec<Cause>,
    warnings: Vec<String>,
    /// The bytes of the values that causes were about.
    reported_bytes: usize,
}

/// Rules stop spelling out what they find beyond so many causes, or warnings.
const LIMIT: usize = 1_000;
/// The same once causes were about so many bytes: one large value may be blamed again and again.
const BYTES_LIMIT: usize = 16 << 20;

impl Problems {
    /// A field that must be set is not.
    pub fn required(&mut self, field: impl Into<String>, why: &str) {
        let message = if why.is_empty() {
            "Required value".to_owned()
        } else {
            format!("Required value: {why}")
        };
        self.push("FieldValueRequired", field, message);
    }

    pub fn invalid(&mut self, field: impl Into<String>, value: &Value, why: impl Display) {
        let value = self.format_value(value);
        self.push(
            "FieldValueInvalid",
            field,
            format!("Invalid value: {value}: {why}"),
        );
    }

    /// A field's value is none of those allowed.
    pub fn unsupported(&mut self, field: impl Into<String>, value: &Value, supported: &[&str]) {
        let value = self.format_value(value);
        let list: Vec<String> = supported.iter().map(|word| format!("\"{word}\"")).collect();
        self.push(
            "FieldValueNotSupported",
            field,
            format!(
                "Unsupported value: {value}: supported values: {}",
                list.join(", ")
            ),
        );
    }

    /// A field may not be set, or not be changed.
    pub fn forbidden(&mut self, field: impl Into<String>, why: &str) {
        self.push("FieldValueForbidden", field, format!("Forbidden: {why}"));
    }

    pub fn duplicate(&mut self, field: impl Into<String>, value: &Value) {
        let value = self.format_value(value);
        self.push("FieldValueDuplicate", field, format!("Duplicate value: {value}"));
    }

    /// A value is larger than allowed.
    pub fn too_long(&mut self, field: impl Into<String>, why: &str) {
        self.push("FieldValueTooLong", field, format!("Too long: {why}"));
    }

    /// A value refers to something that is not there.
    pub fn not_found(&mut self, field: impl Into<String>, value: &Value) {
        let value = self.format_value(value);
        self.push("FieldValueNotFound", field, format!("Not found: {value}"));
    }

    /// Adds what another check found.
    pub fn extend(&mut self, causes: Vec<Cause>) {
        self.causes.extend(causes);
    }

    /// Something is allowed, but the client should hear of it.
    pub fn warn(&mut self, warning: String) {
        if self.warnings.len() < LIMIT {
            self.warnings.push(warning);
        }
    }

    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    pub(crate) fn count(&self) -> usize {
        self.causes.len()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.count() >= LIMIT || self.reported_bytes >= BYTES_LIMIT
    }

    /// Everything found.
    pub fn into_causes(self) -> Vec<Cause> {
        self.causes
    }

    /// A value as messages show it: strings in quotes, `null` for nothing, long ones cut.
    fn format_value(&mut self, value: &Value) -> String {
        let text = value.to_string();
        self.reported_bytes += text.len();
        match text.char_indices().nth(512) {
            Some((index, _)) => format!("{}…", &text[..index]),
            None => text,
        }
    }

    fn push(&mut self, reason: &str, field: impl Into<String>, message: String) {
        self.causes.push(Cause {
            reason: reason.to_owned(),
            message,
            field: field.into(),
        });
    }
}
