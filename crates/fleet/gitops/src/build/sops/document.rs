//! Reads and replaces the metadata of a SOPS file. Pure.
//!
//! The metadata names the key services that `sops` calls. So `sops` never gets a repository's own, which it might parse
//! differently, but only what [`Document::render`] writes.

use machinery::json::{entries, items};
use serde_json::{Deserializer, Value, json};

/// The limit on the entries of a list, and on the depth, in the metadata of a dotenv or INI file.
const MAX_FLAT: usize = 100;
const INI_QUOTE: &str = "\"\"\"";

/// A file format of `sops`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Format {
    Yaml,
    Json,
    Dotenv,
    Ini,
    Binary,
}

impl Format {
    /// Returns the format of a file, or of a Secret's key.
    pub(crate) fn of_name(name: &str) -> Self {
        match name.rsplit_once('.').map(|it| it.1) {
            Some("yaml" | "yml") => Self::Yaml,
            Some("json" | "dockerconfigjson") => Self::Json,
            Some("env") => Self::Dotenv,
            Some("ini") => Self::Ini,
            _ => Self::Binary,
        }
    }

    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// An encrypted file.
pub(super) struct Document {
    /// `sops` stores a binary file as JSON.
    pub(super) format: Format,
    pub(super) metadata: Value,
    /// The rest as it was written, because its order and comments are part of the plaintext.
    body: String,
}

impl Document {
    /// Returns `None` unless `sops` has written the file. `output` is the format of the plaintext.
    pub(super) fn parse(bytes: &[u8], output: Format) -> Option<Self> {
        let text = Some(machinery::encoding::decode_lossy(bytes))
            .filter(|it| it.contains("ENC["))?
            .replace("\r\n", "\n");
        let has_mac = |it: &Self| it.metadata["mac"].is_string();
        [Self::json, Self::dotenv, Self::ini]
            .iter()
            .find_map(|parse| parse(&text).filter(has_mac))
            .or_else(|| Self::yaml(&text, output).filter(has_mac))
    }

    fn json(text: &str) -> Option<Self> {
        let metadata = serde_json::from_str::<Value>(text).ok()?.get_mut("sops")?.take();
        let (mut rest, mut body) = (text, String::new());
        let mut next = || {
            // Skips the `{`, `:` or `,` before the value.
            let start = rest.trim_start().get(1..)?;
            let mut values = Deserializer::from_str(start).into_iter::<Value>();
            let value = values.next()?.ok()?;
            rest = &start[values.byte_offset()..];
            Some((value, &start[..values.byte_offset()]))
        };
        while let (Some((key, written)), Some((_, value))) = (next(), next()) {
            // Go matches field names regardless of case.
            if key.as_str()?.to_uppercase() != "SOPS" {
                body.extend([written, ":", value, ","]);
            } else if key != "sops" {
                return None;
            }
        }
        Some(Self {
            format: Format::Json,
            metadata,
            body,
        })
    }

    fn yaml(text: &str, output: Format) -> Option<Self> {
        let first = codec::yaml::parse(text).ok()?.into_iter().next()?;
        if output != Format::Yaml {
            return Self::json(&first.to_string());
        }
        Some(Self {
            format: Format::Yaml,
            metadata: first["sops"].clone(),
            body: text.trim_start_matches("---\n").to_owned(),
        })
    }

    fn dotenv(text: &str) -> Option<Self> {
        let (metadata, body): (Vec<_>, Vec<_>) = text.lines().partition(|it| it.starts_with("sops_"));
        Some(Self {
            format: Format::Dotenv,
            metadata: unflatten(metadata.iter().map(|it| &it["sops_".len()..]))?,
            body: body.join("\n"),
        })
    }

    fn ini(text: &str) -> Option<Self> {
        let (body, metadata) = text.split_once("[sops]")?;
        // Some versions of `sops` escape line breaks, and others quote the value.
        let parts = metadata.split(INI_QUOTE).zip(["\n", "\\n"].into_iter().cycle());
        let metadata = String::from_iter(parts.map(|(part, line_break)| part.replace('\n', line_break)));
        Some(Self {
            format: Format::Ini,
            metadata: unflatten(metadata.lines().filter(|it| !it.is_empty()))?,
            body: body.to_owned(),
        })
    }

    /// Returns the input for `sops`.
    pub(super) fn render(&self) -> String {
        let Self {
            format,
            metadata,
            body,
        } = self;
        let flat = |prefix| {
            String::from_iter(entries(metadata).map(|(key, it)| flatten(&format!("{prefix}{key}"), it)))
        };
        match format {
            // `sops` reads the metadata of the first document, and discards that of the others.
            Format::Yaml => format!("sops: {metadata}\n---\n{body}"),
            Format::Json | Format::Binary => format!("{{{body}\"sops\":{metadata}}}"),
            Format::Dotenv => format!("{body}\n{}", flat("sops_")),
            Format::Ini => format!(
                "{body}\n[sops]\n{}",
                String::from_iter(flat("").lines().map(quote_armor))
            ),
        }
    }

    /// Removes the document that [`Self::render`] has added from the output of `sops`.
    pub(super) fn plaintext<'a>(&self, output: &'a [u8]) -> &'a [u8] {
        output
            .strip_prefix(b"{}\n---\n")
            .filter(|_| self.format == Format::Yaml)
            .unwrap_or(output)
    }
}

/// Writes an armored key as every version of `sops` reads it. Without an underscore, none of its lines can name a service.
fn quote_armor(line: &str) -> String {
    match line
        .split_once('=')
        .filter(|it| it.1.starts_with("-----BEGIN") && !it.1.contains('_'))
    {
        Some((key, armor)) => format!("{key}={INI_QUOTE}{}{INI_QUOTE}\n", armor.replace("\\n", "\n")),
        None => format!("{line}\n"),
    }
}

/// Parses lines such as `age__list_0__map_enc=VALUE`.
fn unflatten<'a>(lines: impl Iterator<Item = &'a str>) -> Option<Value> {
    let mut root = Value::Null;
    for line in lines {
        let ((path, text), mut node) = (line.split_once('=')?, &mut root);
        for segment in format!("map_{}", path.trim()).split("__").take(MAX_FLAT) {
            let field = segment.strip_prefix("map_");
            if node.is_null() {
                *node = if field.is_some() { json!({}) } else { json!([]) };
            }
            node = if let Some(field) = field {
                node.as_object_mut()?.entry(field).or_insert(Value::Null)
            } else {
                let index = segment
                    .strip_prefix("list_")?
                    .parse::<usize>()
                    .ok()
                    .filter(|it| *it < MAX_FLAT)?;
                let list = node.as_array_mut()?;
                list.resize(list.len().max(index + 1), Value::Null);
                &mut list[index]
            };
        }
        *node = text.trim().into();
    }
    Some(root)
}

fn flatten(path: &str, value: &Value) -> String {
    let fields = entries(value).map(|(key, it)| flatten(&format!("{path}__map_{key}"), it));
    let list = items(value)
        .enumerate()
        .map(|(index, it)| flatten(&format!("{path}__list_{index}"), it));
    fields
        .chain(list)
        .chain(value.as_str().map(|it| format!("{path}={it}\n")))
        .collect()
}
