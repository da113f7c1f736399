//! Orders objects and rows by a field.

use machinery::jsonpath::JsonPath;
use machinery::meta;
use query::{Attribute, sort_keys};
use serde_json::Value;

use crate::{Error, cluster_of};

/// The order of results.
#[derive(Debug, Clone, Copy)]
pub struct Order<'a> {
    /// The field, in query syntax or kubectl's JSONPath syntax.
    pub field: &'a str,
    /// Whether the order is reversed.
    pub reverse: bool,
}

/// A parsed sort field.
pub(crate) struct SortBy<'a> {
    text: &'a str,
    source: Source,
}

enum Source {
    Age,
    Attribute(Attribute),
    JsonPath(JsonPath),
}

impl<'a> SortBy<'a> {
    pub(crate) fn parse(input: &'a str) -> Result<Self, Error> {
        let inner = input.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
        let text = inner.unwrap_or(input).trim();
        let invalid = |problem: String| Error::InvalidSortField {
            field: input.to_owned(),
            problem,
        };
        let source = match Attribute::parse(text) {
            _ if text == "age" => Source::Age,
            _ if Attribute::split(text).len() > 1 => return Err(invalid("it takes one field".into())),
            Ok(attribute) => Source::Attribute(attribute),
            Err(_) if text.starts_with(['.', '$']) || text.contains(['?', '\\']) => {
                Source::JsonPath(JsonPath::parse(text).map_err(|error| invalid(error.to_string()))?)
            }
            Err(problem) => return Err(invalid(problem)),
        };
        Ok(Self { text, source })
    }

    /// Returns the query parameter that makes the server validate the field and warn about clusters that do not store
    /// it.
    pub(crate) fn parameter(&self) -> Option<(&'static str, &'a str)> {
        match self.source {
            Source::Age => Some(("uses", ".metadata.creationTimestamp")),
            Source::Attribute(_) => Some(("uses", self.text)),
            Source::JsonPath(_) => None,
        }
    }

    fn values(&self, object: &Value) -> Vec<String> {
        match &self.source {
            Source::Age => vec![meta::creation_timestamp(object).to_owned()],
            Source::Attribute(attribute) => attribute.values(cluster_of(object), object),
            Source::JsonPath(path) => {
                let found = path.find(object).unwrap_or_default();
                found
                    .into_iter()
                    .filter_map(query::text_of)
                    .map(Into::into)
                    .collect()
            }
        }
    }

    /// Sorts objects. As in kubectl, a path that the server has not checked is an error if none of them has it.
    pub(crate) fn sort(&self, objects: Vec<Value>, reverse: bool) -> Result<Vec<Value>, Error> {
        let column: Vec<Vec<String>> = objects.iter().map(|object| self.values(object)).collect();
        let is_unchecked = self.text.starts_with('.') || self.parameter().is_none();
        if is_unchecked && !column.is_empty() && column.iter().all(Vec::is_empty) {
            return Err(Error::AbsentSortField(self.text.to_owned()));
        }
        let descending = reverse != matches!(self.source, Source::Age);
        Ok(sorted(objects, self.text, &column, descending))
    }
}

/// Sorts rows by a column. The sort is stable.
pub(crate) fn sorted<T>(rows: Vec<T>, name: &str, column: &[Vec<String>], descending: bool) -> Vec<T> {
    let mut keyed: Vec<_> = sort_keys(name, column).into_iter().zip(rows).collect();
    keyed.sort_by(|(a, _), (b, _)| if descending { b.cmp(a) } else { a.cmp(b) });
    keyed.into_iter().map(|(_, row)| row).collect()
}
