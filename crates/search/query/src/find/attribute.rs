//! The attributes that objects are counted or sorted by. They are written like the `KEY` of a `KEY:VALUE` query term.

use std::collections::BTreeSet;

use serde_json::Value;

use super::field::Field;
use super::term::check_keyword;
use super::words::symbols;
use crate::check::is_similar;
use crate::path::elements;
use crate::{Clause, FieldPath, images, select, status, text_of};

const MAX_ATTRIBUTES: usize = 8;
const KEYWORDS: [&str; 7] = ["cluster", "namespace", "kind", "name", "image", "status", "label"];

/// A property of an object, which may have several values or none.
#[derive(Debug, Clone, PartialEq)]
pub enum Attribute {
    Cluster,
    /// The object's namespace; a cluster-scoped object has none.
    Namespace,
    Kind,
    Name,
    Image,
    Status,
    /// The [applications](crate::Delivery::applications).
    App,
    /// A field or a label. Without selectors of list elements there is one segment.
    Field(Vec<PathSegment>),
}

/// A part of a path such as `status.conditions[type=Ready].status`, up to the end of a selector.
#[derive(Debug, Clone, PartialEq)]
pub struct PathSegment {
    /// The path to the values, or to lists of them.
    pub path: FieldPath,
    /// Only values that match all of these clauses are kept.
    pub selector: Vec<Clause>,
}

impl Attribute {
    /// Reads a keyword, `label:KEY` or a field path.
    ///
    /// # Errors
    /// A message that describes the syntax error.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::read(text, &mut Vec::new())
    }

    /// Splits a list at commas outside brackets and quotes.
    pub fn split(text: &str) -> Vec<&str> {
        let (mut entries, mut start, mut in_brackets) = (Vec::new(), 0, false);
        for (at, symbol) in symbols(text).flatten() {
            match symbol {
                (c @ ('[' | ']'), false) => in_brackets = c == '[',
                (',', false) if !in_brackets => {
                    entries.push(text[start..at].trim());
                    start = at + 1;
                }
                _ => {}
            }
        }
        entries.push(text[start..].trim());
        entries
    }

    /// Reads a list, and adds the fields that must be checked to `fields`.
    pub(crate) fn list(text: &str, fields: &mut Vec<Clause>) -> Result<Vec<Self>, String> {
        let entries = Self::split(text);
        if entries.len() > MAX_ATTRIBUTES {
            return Err(format!("{} fields, the limit is {MAX_ATTRIBUTES}", entries.len()));
        }
        let mut attributes = Vec::new();
        for entry in entries {
            let attribute = Self::read(entry, fields)?;
            if attributes.contains(&attribute) {
                return Err(format!("{entry} is named twice"));
            }
            attributes.push(attribute);
        }
        Ok(attributes)
    }

    fn read(text: &str, fields: &mut Vec<Clause>) -> Result<Self, String> {
        if let Some(key) = text.strip_prefix("label:") {
            machinery::names::validate_label_key(key)
                .map_err(|problem| format!("label key {key:?}: {problem}"))?;
            return Ok(Self::Field(vec![PathSegment {
                path: FieldPath::label(key),
                selector: Vec::new(),
            }]));
        }
        Ok(match text {
            "cluster" => Self::Cluster,
            "ns" | "namespace" => Self::Namespace,
            "kind" => Self::Kind,
            "name" => Self::Name,
            "image" => Self::Image,
            "status" => Self::Status,
            "app" => Self::App,
            "" | "label" => {
                return Err(
                    "expected cluster, namespace, kind, name, image, status, app, label:KEY or a field path"
                        .into(),
                );
            }
            path => {
                if let Some(keyword) = KEYWORDS.iter().find(|keyword| is_similar(path, keyword)) {
                    return Err(format!("unknown keyword {path:?}: did you mean {keyword}?"));
                } else if path.contains(['.', '[']) {
                    check_keyword(path)?;
                }
                let field = Field::from_scalar_path(path)?;
                if !path.starts_with('.') {
                    fields.extend(field.referenced_fields());
                }
                Self::Field(field.into_segments())
            }
        })
    }

    /// The attribute's distinct values in an object, as texts.
    pub fn values(&self, cluster: &str, object: &Value) -> Vec<String> {
        let text =
            |value: &Value| Vec::from_iter(value.as_str().filter(|it| !it.is_empty()).map(str::to_owned));
        match self {
            Self::Cluster => vec![cluster.to_owned()],
            Self::Namespace => text(&object["metadata"]["namespace"]),
            Self::Kind => text(&object["kind"]),
            Self::App => {
                let names = machinery::meta::annotation(object, crate::APPLICATION_ANNOTATION).into_iter();
                names.flat_map(|it| it.split(',')).map(str::to_owned).collect()
            }
            Self::Name => text(&object["metadata"]["name"]),
            Self::Image => images(object).into_iter().map(str::to_owned).collect(),
            Self::Status => Vec::from_iter(status(object).map(|it| crate::without_nul(&it).into_owned())),
            Self::Field(segments) => {
                let values = segments.iter().fold(vec![object], |values, segment| {
                    let selected = values.into_iter().flat_map(|it| select(segment.path.steps(), it));
                    let is_selected = |value: &&Value| {
                        let mut clauses = segment.selector.iter();
                        clauses.all(|it| it.condition.holds(it.path.steps(), value) != it.negated)
                    };
                    selected.flat_map(elements).filter(is_selected).collect()
                });
                let texts: BTreeSet<_> = values.into_iter().filter_map(text_of).collect();
                texts.into_iter().map(Into::into).collect()
            }
        }
    }
}
