//! `--sort-by`, `--reverse` and `--limit`.

use machinery::jsonpath::JsonPath;
use machinery::meta;
use query::{Attribute, sort_keys};
use serde_json::Value;

use super::{FindOptions, Search, cluster_of};
use crate::Error;

/// A sort field, in query syntax or kubectl's JSONPath syntax.
pub(super) struct SortBy<'a> {
    text: &'a str,
    source: Source,
}

enum Source {
    Age,
    Attribute(Attribute),
    JsonPath(JsonPath),
}

impl<'a> SortBy<'a> {
    pub(super) fn parse(input: &'a str) -> Result<Self, Error> {
        let inner = input.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
        let text = inner.unwrap_or(input).trim();
        let invalid = |problem: String| Error::Usage(format!("--sort-by {input:?}: {problem}"));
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
    pub(super) fn parameter(&self) -> Option<(&'static str, &'a str)> {
        match self.source {
            Source::Age => Some(("uses", ".metadata.creationTimestamp")),
            Source::Attribute(_) => Some(("uses", self.text)),
            Source::JsonPath(_) => None,
        }
    }

    pub(super) fn values(&self, object: &Value) -> Vec<String> {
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
    pub(super) fn sort(&self, objects: Vec<Value>, reverse: bool) -> Result<Vec<Value>, Error> {
        let column: Vec<Vec<String>> = objects.iter().map(|object| self.values(object)).collect();
        let is_unchecked = self.text.starts_with('.') || self.parameter().is_none();
        if is_unchecked && !column.is_empty() && column.iter().all(Vec::is_empty) {
            return Err(Error::Usage(format!(
                "--sort-by {:?}: no matching object has a string, number or boolean there; a path without a leading dot \
                 is checked against the schema",
                self.text
            )));
        }
        let descending = reverse != matches!(self.source, Source::Age);
        Ok(sorted(objects, self.text, &column, descending))
    }
}

/// Sorts rows by a column. The sort is stable.
pub(super) fn sorted<T>(rows: Vec<T>, name: &str, column: &[Vec<String>], descending: bool) -> Vec<T> {
    let mut keyed: Vec<_> = sort_keys(name, column).into_iter().zip(rows).collect();
    keyed.sort_by(|(a, _), (b, _)| if descending { b.cmp(a) } else { a.cmp(b) });
    keyed.into_iter().map(|(_, row)| row).collect()
}

/// Applies `--limit`, and warns if that leaves something out.
pub(super) fn limit<T>(search: &Search<'_>, options: &FindOptions, rows: &mut Vec<T>) {
    if let Some(limit) = options.limit.filter(|limit| *limit < rows.len()) {
        rows.truncate(limit);
        search
            .hub
            .warn(&format!("there are more results than --limit {limit} shows"));
    }
}
