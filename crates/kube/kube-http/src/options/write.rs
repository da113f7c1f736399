//! The options of create, update and patch requests.

use std::sync::LazyLock;

use builtin_kinds::Problems;
use machinery::ApiError;
use regex::Regex;
use serde_json::Value;

use super::{into_result, parse_dry_run};
use crate::query::Query;

/// The maximum length of a field manager's name in bytes.
const MANAGER_LIMIT: usize = 128;

/// How unknown and duplicate fields are treated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FieldValidation {
    Ignore,
    #[default]
    Warn,
    Strict,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteVerb {
    Create,
    Update,
    Patch,
    /// Server-side apply, which also uses `PatchOptions`.
    Apply,
}

impl WriteVerb {
    /// Returns `None` for other verbs.
    pub fn from_request(verb: &str, content_type: &str) -> Option<Self> {
        let media_type = content_type.split(';').next().unwrap_or_default().trim();
        match verb {
            "create" => Some(Self::Create),
            "update" => Some(Self::Update),
            "patch" if media_type.eq_ignore_ascii_case("application/apply-patch+yaml") => Some(Self::Apply),
            "patch" => Some(Self::Patch),
            _ => None,
        }
    }

    fn kind(self) -> &'static str {
        match self {
            Self::Create => "CreateOptions",
            Self::Update => "UpdateOptions",
            Self::Patch | Self::Apply => "PatchOptions",
        }
    }
}

/// `CreateOptions`, `UpdateOptions` and `PatchOptions`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// The field manager; if empty, the user agent determines it.
    pub manager: String,
    pub dry_run: bool,
    pub validation: FieldValidation,
    /// Whether an apply takes over conflicting fields.
    pub force: bool,
}

impl WriteOptions {
    /// Parses a query.
    ///
    /// # Errors
    /// 422 for unknown values and for options that the verb does not allow.
    pub fn from_query(verb: WriteVerb, query: &Query) -> Result<Self, ApiError> {
        let mut problems = Problems::default();
        let manager = query.get("fieldManager").unwrap_or_default();
        let force = query.flag("force");
        match verb {
            WriteVerb::Apply if manager.is_empty() => {
                problems.required("fieldManager", "is required for apply patch");
            }
            WriteVerb::Patch if force.is_some() => {
                problems.forbidden("force", "may not be specified for non-apply patch");
            }
            WriteVerb::Create | WriteVerb::Update | WriteVerb::Patch | WriteVerb::Apply => {}
        }
        check_manager(manager, &mut problems);
        let dry_run = parse_dry_run(query.all("dryRun"), &mut problems);
        let validation = match query.get("fieldValidation").unwrap_or_default() {
            "Ignore" => FieldValidation::Ignore,
            "" | "Warn" => FieldValidation::Warn,
            "Strict" => FieldValidation::Strict,
            other => {
                let supported = ["", "Ignore", "Strict", "Warn"];
                problems.unsupported("fieldValidation", &Value::from(other), &supported);
                FieldValidation::default()
            }
        };
        into_result(verb.kind(), problems)?;
        Ok(Self {
            manager: manager.to_owned(),
            dry_run,
            validation,
            force: force == Some(true),
        })
    }
}

fn check_manager(manager: &str, problems: &mut Problems) {
    if manager.len() > MANAGER_LIMIT {
        problems.too_long("fieldManager", "may not be more than 128 bytes");
    }
    for (position, c) in manager.char_indices().filter(|(_, c)| !is_printable(*c)) {
        let code = u32::from(c);
        let why = format!("invalid character U+{code:04X} (at position {position})");
        problems.invalid("fieldManager", &Value::from(manager), why);
    }
}

/// Mirrors Go's `unicode.IsPrint`: letters, marks, numbers, punctuation, symbols and the ASCII space.
fn is_printable(c: char) -> bool {
    static VISIBLE: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"[\pL\pM\pN\pP\pS]").expect("it is valid"));
    c == ' ' || c.is_ascii_graphic() || !c.is_ascii() && VISIBLE.is_match(c.encode_utf8(&mut [0; 4]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visible_characters_are_printable() {
        for c in [' ', 'a', '\\', '"', '\'', '~', 'é', '你', '\u{301}', '€', '🦀'] {
            assert!(is_printable(c), "{c:?}");
        }
        for c in [
            '\0', '\n', '\u{7f}', '\u{a0}', '\u{200b}', '\u{2028}', '\u{e000}', '\u{feff}',
        ] {
            assert!(!is_printable(c), "{c:?}");
        }
    }
}
