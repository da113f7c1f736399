//! The options of the pod `log` and `portforward` subresources.

use builtin_kinds::Problems;
use jiff::Timestamp;
use machinery::ApiError;
use serde_json::Value;

use crate::query::Query;

/// `PodLogOptions`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogOptions {
    /// Empty selects the only container.
    pub container: String,
    pub follow: bool,
    pub previous: bool,
    pub since_seconds: Option<i64>,
    /// `sinceTime`; the zero time is `None`.
    pub since: Option<Timestamp>,
    pub timestamps: bool,
    pub tail_lines: Option<i64>,
    pub limit_bytes: Option<i64>,
}

impl LogOptions {
    /// Parses the query of a log request.
    ///
    /// # Errors
    /// 400 for a malformed number or time, 422 for out-of-range or conflicting values.
    pub fn from_query(pod: &str, query: &Query) -> Result<Self, ApiError> {
        let since = query.get("sinceTime");
        let options = Self {
            container: query.get("container").unwrap_or_default().to_owned(),
            follow: query.is_on("follow"),
            previous: query.is_on("previous"),
            since_seconds: query.number("sinceSeconds")?,
            since: since.map(parse_time).transpose()?.flatten(),
            timestamps: query.is_on("timestamps"),
            tail_lines: query.number("tailLines")?,
            limit_bytes: query.number("limitBytes")?,
        };
        let mut problems = Problems::default();
        let mut at_least = |field: &str, value: Option<i64>, min: i64, why: &str| {
            if let Some(value) = value.filter(|value| *value < min) {
                problems.invalid(field, &Value::from(value), why);
            }
        };
        at_least(
            "tailLines",
            options.tail_lines,
            0,
            "must be greater than or equal to 0",
        );
        at_least("limitBytes", options.limit_bytes, 1, "must be greater than 0");
        if since.is_none() {
            at_least("sinceSeconds", options.since_seconds, 1, "must be greater than 0");
        } else if options.since_seconds.is_some() {
            // kube-apiserver uses this path for errors that concern no single field.
            let why = "at most one of `sinceTime` or `sinceSeconds` may be specified";
            problems.forbidden("[]", why);
        }
        if query.get("stream").is_some() {
            problems.forbidden("stream", "may not be specified");
        }
        let causes = problems.into_causes();
        if causes.is_empty() {
            Ok(options)
        } else {
            Err(ApiError::invalid("", "PodLogOptions", pod, causes))
        }
    }
}

fn parse_time(text: &str) -> Result<Option<Timestamp>, ApiError> {
    if matches!(text, "" | "null") {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|_| {
        ApiError::bad_request(format!(
            "parsing time {} as \"2006-01-02T15:04:05Z07:00\": invalid time",
            Value::from(text)
        ))
    })
}

/// `PodPortForwardOptions`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortForwardOptions {
    pub ports: Vec<u16>,
}

impl PortForwardOptions {
    /// Parses the comma-separated `ports` parameters.
    ///
    /// # Errors
    /// 400 for an invalid port.
    pub fn from_query(query: &Query) -> Result<Self, ApiError> {
        let all = query.all("ports").flat_map(|list| list.split(','));
        let port = |text: &str| {
            let digits = text.bytes().all(|byte| byte.is_ascii_digit());
            text.parse().ok().filter(|_| digits).ok_or_else(|| {
                let why = if digits && !text.is_empty() {
                    "value out of range"
                } else {
                    "invalid syntax"
                };
                let text = Value::from(text);
                ApiError::bad_request(format!(
                    "cannot convert to []int32: strconv.ParseUint: parsing {text}: {why}"
                ))
            })
        };
        Ok(Self {
            ports: all.map(port).collect::<Result<_, _>>()?,
        })
    }
}
