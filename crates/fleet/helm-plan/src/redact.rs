//! Removes the values that came from a Secret from the errors of Helm and of the member.

use std::cmp::Reverse;

use fleet_api::secret;
use serde_json::Value;

/// Masking shorter words would garble every message.
const MIN_LENGTH: usize = 4;

/// The texts to mask, longest first.
#[derive(Default)]
pub struct Redactor(Vec<String>);

impl Redactor {
    /// Masks what `values` has and `public` does not.
    pub fn new(values: &Value, public: &Value) -> Self {
        let mut redactor = Self::default();
        redactor.collect(values, public);
        redactor.0.retain(|it| it.len() >= MIN_LENGTH);
        redactor.0.sort_by_key(|it| Reverse(it.len()));
        redactor
    }

    fn collect(&mut self, value: &Value, public: &Value) {
        match value {
            _ if value == public => {}
            Value::Object(fields) => fields.iter().for_each(|(key, it)| self.collect(it, &public[key])),
            Value::Array(items) => items.iter().for_each(|it| self.collect(it, &Value::Null)),
            Value::Number(number) => self.0.push(number.to_string()),
            Value::String(text) => {
                self.0.push(secret::encode(text));
                // Errors wrap lines, and escape these characters in several ways.
                self.0.push(text.clone());
                let quoted = value.to_string();
                self.0.push(quoted[1..quoted.len() - 1].to_owned());
                let parts = text.split(|it: char| it.is_whitespace() || "\"'\\<>&".contains(it));
                self.0.extend(parts.map(str::to_owned));
            }
            Value::Null | Value::Bool(_) => {}
        }
    }

    pub fn apply(&self, text: &str) -> String {
        self.0
            .iter()
            .fold(text.to_owned(), |text, it| text.replace(it, "***"))
    }
}

#[test]
fn masks_plain_escaped_and_encoded_values() {
    let values =
        serde_json::json!({"host": "public", "db": {"pins": [123_456], "password": "first\"second\nthird"}});
    let redactor = Redactor::new(&values, &serde_json::json!({"host": "public"}));
    let error = format!("{values} {}", secret::encode("first\"second\nthird"));
    assert_eq!(
        redactor.apply(&error),
        r#"{"db":{"password":"***","pins":[***]},"host":"public"} ***"#
    );
}
