//! The options of list, watch and deletecollection requests.

use builtin_kinds::Problems;
use machinery::ApiError;
use machinery::selector::{FieldSelector, LabelSelector};
use serde_json::Value;

use super::into_result;
use crate::query::Query;

/// The value of `resourceVersionMatch`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Match {
    Exact,
    NotOlderThan,
}

#[derive(Debug, Clone)]
pub struct ListOptions {
    pub labels: LabelSelector,
    pub fields: FieldSelector,
    pub bookmarks: bool,
    /// The requested resource version; empty if unset.
    pub revision: String,
    pub version_match: Option<Match>,
    pub timeout: Option<i64>,
    /// The page size; zero or less means unlimited.
    pub limit: i64,
    /// The continue token; empty for the first page.
    pub token: String,
    /// `sendInitialEvents`.
    pub initial_events: Option<bool>,
}

impl ListOptions {
    /// Parses the query of a list or a watch.
    ///
    /// # Errors
    /// 400 for a malformed number or selector, 422 for conflicting options.
    pub fn from_query(watch: bool, query: &Query) -> Result<Self, ApiError> {
        let text = |field| query.get(field).unwrap_or_default();
        let timeout = query.number("timeoutSeconds")?;
        let limit = query.number("limit")?.unwrap_or(0);
        let labels = match text("labelSelector") {
            "" => LabelSelector::everything(),
            text => LabelSelector::parse(text).map_err(|error| ApiError::bad_request(error.to_string()))?,
        };
        let fields = match text("fieldSelector") {
            "" => FieldSelector::everything(),
            text => FieldSelector::parse(text).map_err(|error| ApiError::bad_request(error.to_string()))?,
        };
        let mut options = Self {
            labels,
            fields,
            bookmarks: query.is_on("allowWatchBookmarks"),
            revision: text("resourceVersion").to_owned(),
            version_match: None,
            timeout,
            limit,
            token: text("continue").to_owned(),
            initial_events: query.flag("sendInitialEvents"),
        };
        let mut problems = Problems::default();
        options.version_match = if watch {
            options.check_watch(text("resourceVersionMatch"), &mut problems)
        } else {
            options.check_list(text("resourceVersionMatch"), &mut problems)
        };
        into_result("ListOptions", problems)?;
        let is_unset = options.initial_events.is_none() && options.version_match.is_none();
        if watch && is_unset && matches!(options.revision.as_str(), "" | "0") {
            // Kubernetes' default since 1.34 (feature WatchList).
            options.initial_events = Some(true);
            options.version_match = Some(Match::NotOlderThan);
        }
        Ok(options)
    }

    fn check_list(&self, version_match: &str, problems: &mut Problems) -> Option<Match> {
        const FIELD: &str = "resourceVersionMatch";
        if !version_match.is_empty() && self.revision.is_empty() {
            let why = "resourceVersionMatch is forbidden unless resourceVersion is provided";
            problems.forbidden(FIELD, why);
        }
        self.check_token(version_match, problems);
        let parsed = match version_match {
            "" => None,
            "Exact" => Some(Match::Exact),
            "NotOlderThan" => Some(Match::NotOlderThan),
            other => {
                problems.unsupported(FIELD, &Value::from(other), &["Exact", "NotOlderThan", ""]);
                None
            }
        };
        if parsed == Some(Match::Exact) && self.revision == "0" {
            let why = "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"";
            problems.forbidden(FIELD, why);
        }
        if self.initial_events.is_some() {
            problems.forbidden("sendInitialEvents", "sendInitialEvents is forbidden for list");
        }
        parsed
    }

    fn check_watch(&self, version_match: &str, problems: &mut Problems) -> Option<Match> {
        const FIELD: &str = "resourceVersionMatch";
        if self.initial_events.is_some() && version_match != "NotOlderThan" {
            let why = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
            problems.forbidden(FIELD, why);
        }
        if !version_match.is_empty() && self.initial_events.is_none() {
            let why = "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
            problems.forbidden(FIELD, why);
        }
        let parsed = match version_match {
            "" => None,
            "NotOlderThan" => Some(Match::NotOlderThan),
            other => {
                problems.unsupported(FIELD, &Value::from(other), &["NotOlderThan"]);
                None
            }
        };
        self.check_token(version_match, problems);
        parsed
    }

    fn check_token(&self, version_match: &str, problems: &mut Problems) {
        if !version_match.is_empty() && !self.token.is_empty() {
            let why = "resourceVersionMatch is forbidden when continue is provided";
            problems.forbidden("resourceVersionMatch", why);
        }
    }
}
