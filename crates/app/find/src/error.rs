//! Why a search fails.

use application::ErrorKind;
use fleet_client::sanitize;

const NOT_SERVED: &str = "this server does not serve search, or is still starting: on real Kubernetes, add it with \
    `tombolo install --components search`; if this kubeconfig is from `kubeconfig --search`, use the hub's own";

/// Why a search failed.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.message(&OptionNames::PLAIN))]
pub enum Error {
    /// The request failed for another reason than those below.
    #[error(transparent)]
    Client(fleet_client::Error),
    /// The server rejected the query, with this message.
    InvalidQuery(String),
    /// The server rejected the query or the period of a history, with this message.
    InvalidHistory(String),
    /// The server has no search API.
    NotServed,
    /// The server cannot search at the moment, with this message.
    Unavailable(String),
    /// The server is too old to count.
    CountsUnsupported,
    /// The server is too old to list changes.
    HistoryUnsupported,
    /// The server is too old to compare.
    ComparisonUnsupported,
    /// The sort field cannot be parsed.
    InvalidSortField { field: String, problem: String },
    /// None of the objects has the sort field.
    AbsentSortField(String),
    /// Counts are sorted by a field that they are not grouped by.
    UncountedSortField { field: String, counted: Vec<String> },
    /// An export exceeds this number of rows.
    TooManyResults(usize),
    /// A history exceeds this number of changes.
    TooManyChanges(usize),
    /// The query of a comparison matches no object.
    NothingToCompare,
    /// The query of a comparison matches several objects.
    SeveralToCompare { examples: Vec<String>, has_more: bool },
}

/// What a caller's users call the options of a search.
#[derive(Debug, Clone, Copy)]
pub struct OptionNames {
    pub sort_by: &'static str,
    pub count_by: &'static str,
    pub compare: &'static str,
    pub since: &'static str,
    pub before: &'static str,
}

impl OptionNames {
    /// The names that [`Error`] displays.
    pub const PLAIN: Self = Self {
        sort_by: "the sort field",
        count_by: "a count",
        compare: "a comparison",
        since: "since",
        before: "before",
    };
}

impl Error {
    /// Returns the kind, or `None` for [`Error::Client`].
    pub fn kind(&self) -> Option<ErrorKind> {
        Some(match self {
            Self::Client(_) => return None,
            Self::InvalidQuery(_)
            | Self::InvalidHistory(_)
            | Self::InvalidSortField { .. }
            | Self::AbsentSortField(_)
            | Self::UncountedSortField { .. }
            | Self::TooManyResults(_)
            | Self::TooManyChanges(_)
            | Self::SeveralToCompare { .. } => ErrorKind::Usage,
            Self::NotServed
            | Self::CountsUnsupported
            | Self::HistoryUnsupported
            | Self::ComparisonUnsupported
            | Self::NothingToCompare => ErrorKind::Missing,
            Self::Unavailable(_) => ErrorKind::Failed,
        })
    }

    /// Returns the message, with the caller's names for the options.
    pub fn message(&self, names: &OptionNames) -> String {
        let OptionNames {
            sort_by,
            count_by,
            compare,
            since,
            before,
        } = names;
        let too_old = |option: &str| format!("{option}: the search server is too old for it; upgrade it");
        match self {
            Self::Client(error) => error.to_string(),
            Self::InvalidQuery(message) => message.clone(),
            Self::InvalidHistory(message) => message
                .replace("changedSince", since)
                .replace("changedBefore", before),
            Self::NotServed => NOT_SERVED.to_owned(),
            Self::Unavailable(message) => format!("search is unavailable: {message}"),
            Self::CountsUnsupported => too_old(count_by),
            Self::HistoryUnsupported => too_old(&format!("{since} and {before}")),
            Self::ComparisonUnsupported => too_old(compare),
            Self::InvalidSortField { field, problem } => format!("{sort_by} {field:?}: {problem}"),
            Self::AbsentSortField(field) => format!(
                "{sort_by} {field:?}: no matching object has a string, number or boolean there; a path without a leading \
                 dot is checked against the schema"
            ),
            Self::UncountedSortField { field, counted } => format!(
                "{sort_by} {field:?}: with {count_by} it takes {} or count",
                counted.join(", ")
            ),
            Self::TooManyResults(max) => {
                format!("the query has more than {max} results: narrow it, or use `tombolo find -o csv`")
            }
            Self::TooManyChanges(max) => {
                format!("there are more than {max} changes: narrow the query or the period")
            }
            Self::NothingToCompare => format!("{compare}: no object matches the query"),
            Self::SeveralToCompare { examples, has_more } => format!(
                "{compare} needs one object, and the query matches {}{}: narrow it with kind:, ns: and name:",
                sanitize(&examples.join(", ")),
                if *has_more { " and more" } else { "" }
            ),
        }
    }
}

/// Explains a failed request to the search API.
pub fn search_error(error: k8s_client::Error) -> Error {
    match error.api() {
        Some(status) if status.code == 400 => Error::InvalidQuery(sanitize(&status.message).into_owned()),
        Some(status) if status.code == 404 => Error::NotServed,
        Some(status) if status.code == 503 => Error::Unavailable(sanitize(&status.message).into_owned()),
        Some(_) | None => Error::Client(fleet_client::Error::hub("the search failed")(error)),
    }
}
