//! Collects an object's validation errors and warnings, worded as Kubernetes' field errors.

use std::fmt::Display;

use machinery::Cause;
use serde_json::Value;

/// Validation errors and warnings, in the order in which they were found.
#[derive(Debug, Default)]
pub struct Problems {
    causes: Vec<Cause>,
    warnings: Vec<String>,
    /// The total size of the values that errors were reported for.
    reported_bytes: usize,
}

/// The number of errors, or of warnings, after which no more are collected.
const MAX_PROBLEMS: usize = 1_000;
/// The limit for `reported_bytes`, because one large value may be reported many times.
const MAX_REPORTED_BYTES: usize = 16 << 20;

impl Problems {
    /// Reports a missing required field.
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

    /// Reports a value that is not one of `supported`.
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

    /// Reports a field that may not be set or changed.
    pub fn forbidden(&mut self, field: impl Into<String>, why: &str) {
        self.push("FieldValueForbidden", field, format!("Forbidden: {why}"));
    }

    pub fn duplicate(&mut self, field: impl Into<String>, value: &Value) {
        let value = self.format_value(value);
        self.push("FieldValueDuplicate", field, format!("Duplicate value: {value}"));
    }

    /// Reports a value that is too long.
    pub fn too_long(&mut self, field: impl Into<String>, why: &str) {
        self.push("FieldValueTooLong", field, format!("Too long: {why}"));
    }

    /// Reports a reference whose target does not exist.
    pub fn not_found(&mut self, field: impl Into<String>, value: &Value) {
        let value = self.format_value(value);
        self.push("FieldValueNotFound", field, format!("Not found: {value}"));
    }

    /// Adds the errors of another check.
    pub fn extend(&mut self, causes: Vec<Cause>) {
        self.causes.extend(causes);
    }

    /// Adds a warning for the client.
    pub fn warn(&mut self, warning: String) {
        if self.warnings.len() < MAX_PROBLEMS {
            self.warnings.push(warning);
        }
    }

    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    pub(crate) fn count(&self) -> usize {
        self.causes.len()
    }

    pub(crate) fn has_reached_limit(&self) -> bool {
        self.count() >= MAX_PROBLEMS || self.reported_bytes >= MAX_REPORTED_BYTES
    }

    /// Returns all errors.
    pub fn into_causes(self) -> Vec<Cause> {
        self.causes
    }

    /// Formats a value for messages: quotes strings, shows an absent value as `null`, and truncates long ones.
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
