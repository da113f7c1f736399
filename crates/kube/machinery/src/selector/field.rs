//! Field selectors: `metadata.name=a,spec.nodeName!=b`, with `\` before a backslash, comma or equals sign that
//! belongs to a value.

use std::fmt;

use super::SelectorError;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FieldOp {
    /// `=` and `==`
    Eq,
    /// `!=`
    NotEq,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FieldRequirement {
    /// The field's path, such as `spec.nodeName`.
    pub path: String,
    pub op: FieldOp,
    /// The value; an absent field counts as empty.
    pub value: String,
}

/// A field selector, whose requirements must all match.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct FieldSelector {
    requirements: Vec<FieldRequirement>,
}

impl FieldSelector {
    pub fn everything() -> Self {
        Self::default()
    }

    /// Creates a selector from its requirements.
    pub fn new(requirements: impl IntoIterator<Item = FieldRequirement>) -> Self {
        Self {
            requirements: requirements.into_iter().collect(),
        }
    }

    /// Creates a selector for `metadata.name`.
    pub fn name(name: &str) -> Self {
        Self::new([FieldRequirement {
            path: "metadata.name".to_owned(),
            op: FieldOp::Eq,
            value: name.to_owned(),
        }])
    }

    /// Reads `?fieldSelector=`; the terms are sorted by their text.
    ///
    /// # Errors
    /// [`SelectorError::Syntax`] for a term without an operator or a value with a bad escape.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        let mut requirements = Vec::new();
        let mut terms = split_terms(text);
        terms.sort_unstable();
        for term in terms {
            if term.is_empty() {
                continue;
            }
            let Some((path, op, value)) = split_at_operator(term) else {
                return Err(SelectorError::Syntax(format!(
                    "invalid selector: '{text}'; can't understand '{term}'"
                )));
            };
            let value = unescape(value)?;
            // Kubernetes ignores a bare `=`.
            if !path.is_empty() || !value.is_empty() {
                requirements.push(FieldRequirement {
                    path: path.to_owned(),
                    op,
                    value,
                });
            }
        }
        Ok(Self { requirements })
    }

    pub fn requirements(&self) -> &[FieldRequirement] {
        &self.requirements
    }

    /// Whether the selector matches every object.
    pub fn is_everything(&self) -> bool {
        self.requirements.is_empty()
    }

    /// The name that an object must have to be selected, if there is such a requirement.
    pub fn exact_name(&self) -> Option<&str> {
        self.exact("metadata.name")
    }

    /// The value that a field must have for an object to be selected, if there is such a requirement.
    pub fn exact(&self, path: &str) -> Option<&str> {
        self.requirements
            .iter()
            .find(|requirement| requirement.op == FieldOp::Eq && requirement.path == path)
            .map(|requirement| requirement.value.as_str())
    }

    /// Returns whether the selector matches. `field` looks up a value; an absent one compares as `""`.
    pub fn matches<'a>(&self, field: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.requirements.iter().all(|requirement| {
            let equal = field(&requirement.path).unwrap_or_default() == requirement.value;
            equal == (requirement.op == FieldOp::Eq)
        })
    }
}

impl fmt::Display for FieldSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, FieldRequirement { path, op, value }) in self.requirements.iter().enumerate() {
            if index > 0 {
                f.write_str(",")?;
            }
            let op = match op {
                FieldOp::Eq => "=",
                FieldOp::NotEq => "!=",
            };
            write!(f, "{path}{op}{}", escape(value))?;
        }
        Ok(())
    }
}

/// Splits at unescaped commas.
fn split_terms(text: &str) -> Vec<&str> {
    let mut terms = Vec::new();
    let (mut start, mut escaped) = (0, false);
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b',' => {
                terms.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    terms.push(&text[start..]);
    terms
}

fn split_at_operator(term: &str) -> Option<(&str, FieldOp, &str)> {
    for (at, _) in term.char_indices() {
        let rest = &term[at..];
        for (operator, op) in [("!=", FieldOp::NotEq), ("==", FieldOp::Eq), ("=", FieldOp::Eq)] {
            if let Some(value) = rest.strip_prefix(operator) {
                return Some((&term[..at], op, value));
            }
        }
    }
    None
}

/// Escapes the special characters in a value.
pub(super) fn escape(value: &str) -> String {
    let mut escaped = String::with_capacity(value.len());
    for c in value.chars() {
        if matches!(c, '\\' | ',' | '=') {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

fn unescape(value: &str) -> Result<String, SelectorError> {
    let invalid_escape = |sequence: &str| {
        SelectorError::Syntax(format!(
            "invalid field selector: invalid escape sequence: {sequence}"
        ))
    };
    let mut unescaped = String::with_capacity(value.len());
    let mut chars = value.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some(c @ ('\\' | ',' | '=')) => unescaped.push(c),
                Some(c) => return Err(invalid_escape(&format!("\\{c}"))),
                None => return Err(invalid_escape("\\")),
            },
            ',' | '=' => {
                return Err(SelectorError::Syntax(format!(
                    "invalid field selector: unescaped character in value: {}",
                    u32::from(c)
                )));
            }
            c => unescaped.push(c),
        }
    }
    Ok(unescaped)
}
