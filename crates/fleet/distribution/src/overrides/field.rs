//! Patches a JSON or YAML document that is embedded in a string field, as in a ConfigMap.

use codec::yaml;
use fleet_api::apps::{FieldFormat, OverrideConfigView};
use serde::Serialize as _;
use serde_json::Value;
use serde_json::ser::{PrettyFormatter, Serializer};

use crate::overrides::Problem;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FieldError {
    #[error("fieldPath \"{0}\" must begin with a slash")]
    Path(String),
    #[error("fieldPath \"{0}\" does not point to a string")]
    NotText(String),
    #[error("unsupported fieldFormat \"{0}\": must be JSON or YAML")]
    Format(String),
    #[error("the text at \"{path}\" is not valid {format}: {problem}")]
    Content {
        path: String,
        format: &'static str,
        problem: String,
    },
}

#[derive(Clone, Copy)]
enum Format {
    Json,
    Yaml,
}

/// Decodes the string at an override's `fieldPath`, edits it and writes it back.
///
/// The path is a JSON pointer (`~1` is a slash in a key, `~0` a tilde). Without a `fieldFormat`, the string is treated
/// as JSON if it parses as such, otherwise as YAML. An empty string is left unchanged.
pub(crate) fn patch_embedded(
    document: &mut Value,
    item: OverrideConfigView<'_>,
    edit: impl FnOnce(&mut Value) -> Result<(), Problem>,
) -> Result<(), Problem> {
    let path = item.field_path().unwrap_or_default();
    if !path.starts_with('/') {
        return Err(FieldError::Path(path.to_owned()).into());
    }
    let Some(Value::String(text)) = document.pointer_mut(path) else {
        return Err(FieldError::NotText(path.to_owned()).into());
    };
    if text.is_empty() {
        return Ok(());
    }
    if let Some(other) = item.field_format().unknown() {
        return Err(FieldError::Format(other.to_owned()).into());
    }
    let format = match item.field_format().known() {
        Some(FieldFormat::Json) => Format::Json,
        None if serde_json::from_str::<Value>(text).is_ok() => Format::Json,
        Some(FieldFormat::Yaml) | None => Format::Yaml,
    };
    let mut inner = decode(text, format).map_err(|(format, problem)| FieldError::Content {
        path: path.to_owned(),
        format,
        problem,
    })?;
    edit(&mut inner)?;
    *text = encode(&inner, format);
    Ok(())
}

fn decode(text: &str, format: Format) -> Result<Value, (&'static str, String)> {
    match format {
        Format::Json => serde_json::from_str(text).map_err(|problem| ("JSON", problem.to_string())),
        Format::Yaml => yaml::parse_one(text).map_err(|problem| ("YAML", problem.to_string())),
    }
}

fn encode(value: &Value, format: Format) -> String {
    match format {
        Format::Yaml => yaml::to_string(value),
        Format::Json => {
            let mut bytes = Vec::new();
            let mut serializer =
                Serializer::with_formatter(&mut bytes, PrettyFormatter::with_indent(b"    "));
            value
                .serialize(&mut serializer)
                .expect("a value serializes into memory");
            String::from_utf8(bytes).expect("JSON is UTF-8")
        }
    }
}
