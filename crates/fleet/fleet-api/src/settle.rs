//! The debounce period for related edits, set by the annotation [`SETTLE`] and the flag `--settle`.

use std::fmt;
use std::time::Duration;

use machinery::meta;
use serde_json::Value;

use crate::annotations::SETTLE;

pub const DEFAULT: Duration = Duration::from_millis(250);
pub const MAX: Duration = Duration::from_secs(30);

/// The error for text that is not a valid debounce period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidSettle(String);

impl fmt::Display for InvalidSettle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} is not a duration such as 250ms or 2s, from 0 to {}s",
            self.0,
            MAX.as_secs()
        )
    }
}

impl std::error::Error for InvalidSettle {}

/// Parses a duration such as `250ms`, `2s` or `0`.
///
/// # Errors
/// The text has another format or exceeds [`MAX`].
pub fn parse(text: &str) -> Result<Duration, InvalidSettle> {
    let is_plain = text == "0" || matches!(text.trim_start_matches(|c: char| c.is_ascii_digit()), "ms" | "s");
    machinery::duration::parse(text)
        .filter(|_| is_plain)
        .and_then(|duration| Duration::try_from(duration).ok())
        .filter(|duration| *duration <= MAX)
        .ok_or_else(|| InvalidSettle(text.to_owned()))
}

/// Returns a Subscription's debounce period, or `default` if its annotation is missing or invalid.
pub fn for_subscription(subscription: &Value, default: Duration) -> Duration {
    requested(subscription).unwrap_or(default)
}

/// Returns the period in a Subscription's annotation, if it is valid.
pub fn requested(subscription: &Value) -> Option<Duration> {
    parse(meta::annotation(subscription, SETTLE)?).ok()
}

/// Returns the error message for an invalid annotation.
pub fn validation_error(subscription: &Value) -> Option<String> {
    let error = parse(meta::annotation(subscription, SETTLE)?).err()?;
    Some(format!("annotation {SETTLE}: {error}; using the default"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_durations() {
        for (text, expected) in [
            ("0", Some(0)),
            ("0s", Some(0)),
            ("250ms", Some(250)),
            ("2s", Some(2_000)),
            ("30s", Some(30_000)),
            ("31s", None),
            ("2", None),
            ("", None),
            ("s", None),
            ("-1s", None),
            ("+1s", None),
            ("1.5s", None),
            ("1m", None),
            ("99999999999999999999s", None),
        ] {
            let parsed = parse(text).ok().map(|duration| duration.as_millis());
            assert_eq!(parsed, expected, "{text:?}");
            let object = json!({"metadata": {"annotations": {SETTLE: text}}});
            assert_eq!(
                for_subscription(&object, DEFAULT).as_millis(),
                expected.unwrap_or(250),
                "{text:?}"
            );
            assert_eq!(
                validation_error(&object).is_some(),
                expected.is_none(),
                "{text:?}"
            );
        }
        assert_eq!(
            (for_subscription(&json!({}), MAX), validation_error(&json!({}))),
            (MAX, None)
        );
    }
}
