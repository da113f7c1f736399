//! Data that stays in a member cluster although no Description lists it: until a deadline, or after a rollback.
//!
//! The retention period goes from a Source to its Subscription, and from there to the Bases, the Descriptions and the live
//! objects. A deployer lists what stays in the status of its ManagedCluster.

use std::fmt;
use std::time::Duration;

use jiff::Timestamp;
use machinery::meta;
use serde_json::Value;

use crate::clusters::{ManagedCluster, RetainedData};
use crate::feed::{Feed, obsolete};
use crate::resolver::Resolver;

/// On a Source or Subscription: how long data that would be deleted stays, such as `7d`. `0` turns that off.
pub const PERIOD: &str = "apps.tombolo.io/retain-data";
/// On a Subscription, set by its Source: the Source's [`PERIOD`].
pub const SOURCE_PERIOD: &str = "apps.tombolo.io/source-retain-data";
/// On a Subscription, set by the controllers: their `--retain-data`.
pub const DEFAULT_PERIOD: &str = "apps.tombolo.io/default-retain-data";
/// On a retained object: when it is deleted, in RFC 3339.
pub const UNTIL: &str = "apps.tombolo.io/retained-until";
/// On a retained object: the Subscription that delivered it, as `NAMESPACE/NAME`.
pub const FROM: &str = "apps.tombolo.io/retained-from";
/// On a retained claim: the StatefulSet and the release that it belonged to, as a JSON list of feeds.
pub const HOLDERS: &str = "apps.tombolo.io/retained-for";
/// On a Secret: a workload has used it together with a claim, so it counts as data.
pub const USED_WITH_CLAIM: &str = "apps.tombolo.io/used-with-claim";
/// On data that has left an installed chart. Its resource policy is not the user's or the chart's.
pub const GUARDED: &str = "apps.tombolo.io/guarded";
/// On a ManagedCluster: the comma-separated [tokens](RetainedData::token) of the data to delete now.
pub const PURGE: &str = "clusters.tombolo.io/purge";
/// On a Subscription, from an undo until the next complete apply: no data is deleted, except that of the feeds in this
/// JSON list, whose deletion the user confirmed.
pub const UNDONE: &str = "apps.tombolo.io/undone";

const SECOND: i64 = 1_000_000_000;
const UNITS: [(&str, i64); 4] = [
    ("s", SECOND),
    ("m", 60 * SECOND),
    ("h", 3600 * SECOND),
    ("d", 86_400 * SECOND),
];
/// The longest period, which an invalid one also counts as.
pub const MAX_PERIOD: Duration = Duration::from_hours(3650 * 24);

/// The error for text that is not a retention period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidPeriod(String);

impl fmt::Display for InvalidPeriod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} is not a duration such as 7d or 12h, from 0 to 3650d",
            self.0
        )
    }
}

impl std::error::Error for InvalidPeriod {}

/// Parses a period such as `7d`, `1h30m` or `0`.
///
/// # Errors
/// The text has another format or exceeds [`MAX_PERIOD`].
pub fn parse(text: &str) -> Result<Duration, InvalidPeriod> {
    let nanos = match text.trim() {
        "0" => Some(0),
        terms => machinery::duration::sum_terms(terms, &UNITS),
    };
    let period = nanos
        .and_then(|it| u64::try_from(it).ok())
        .map(Duration::from_nanos);
    period
        .filter(|it| *it <= MAX_PERIOD)
        .ok_or_else(|| InvalidPeriod(text.to_owned()))
}

/// Returns the retention period of an object as it was written. A Subscription's own wins over those that it inherits.
pub fn period(object: &Value) -> Option<&str> {
    [PERIOD, SOURCE_PERIOD, DEFAULT_PERIOD]
        .into_iter()
        .find_map(|key| meta::annotation(object, key))
}

/// Returns how long a period retains data, or `None` if it is off. A typo must not delete data.
pub fn duration(period: &str) -> Option<Duration> {
    Some(parse(period).unwrap_or(MAX_PERIOD)).filter(|it| !it.is_zero())
}

/// Returns the deadline of a retained object. One that was edited into something else never passes.
pub fn deadline(live: &Value) -> Option<Timestamp> {
    meta::annotation(live, UNTIL).map(|it| it.parse().unwrap_or(Timestamp::MAX))
}

/// Returns the feeds whose deletion the user confirmed, if a Subscription's content comes from an undo.
pub fn undone(subscription: &Value) -> Option<Vec<Feed>> {
    meta::annotation(subscription, UNDONE).map(|it| serde_json::from_str(it).unwrap_or_default())
}

/// After an undo, returns the feeds of all revisions that may hold data, except those whose deletion the user has confirmed.
/// One that it still lists may have left a cluster's directory.
pub fn undone_data(subscription: &Value) -> Vec<Feed> {
    let Some(confirmed) = undone(subscription) else {
        return Vec::new();
    };
    let applied = Resolver::new(subscription).applied();
    let kept = obsolete(&applied, &confirmed).into_iter();
    kept.filter(|it| crate::data::may_hold_data(it))
        .cloned()
        .collect()
}

/// Returns the data that a ManagedCluster reports.
pub fn reported(cluster: &Value) -> Vec<RetainedData> {
    let entries = ManagedCluster::view(cluster)
        .status()
        .retained_data()
        .as_slice()
        .iter();
    entries
        .filter_map(|it| serde_json::from_value(it.clone()).ok())
        .collect()
}

/// Returns the tokens in a ManagedCluster's [`PURGE`].
pub fn purge_requests(cluster: &Value) -> impl Iterator<Item = &str> {
    meta::annotation(cluster, PURGE)
        .unwrap_or_default()
        .split_terminator(',')
}

/// Identifies one retention of an object, so that a request to purge it does not apply to a later one.
pub fn token(uid: &str, until: Option<&str>) -> String {
    format!("{uid}@{}", until.unwrap_or_default())
}

impl RetainedData {
    /// See [`token`].
    pub fn token(&self) -> String {
        token(&self.uid, self.until.as_deref())
    }

    /// Says how long or why it stays, as the end of a sentence about it.
    pub fn fate(&self) -> String {
        match (&self.until, &self.reason, &self.held_for) {
            (Some(until), Some(reason), _) if !self.blocked => {
                format!("was due at {until}, and stays: {reason}")
            }
            (_, Some(reason), _) => format!("stays: {reason}"),
            (Some(until), None, _) => format!("is retained until {until}"),
            (None, None, Some(other)) => format!("stays until {other} is rolled out"),
            (None, None, None) => "stays until a later revision drops it".to_owned(),
        }
    }

    /// Returns whether it came from a Subscription.
    pub fn is_from(&self, subscription: &Value) -> bool {
        self.subscription == meta::namespaced_name(subscription)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_invalid_period_retains_for_as_long_as_possible() {
        let hours = |count| Some(Duration::from_hours(count));
        for (text, expected) in [
            ("7d", hours(168)),
            (" 1d12h", hours(36)),
            ("0", None),
            ("0s", None),
        ] {
            assert!(parse(text).is_ok(), "{text}");
            assert_eq!(duration(text), expected, "{text}");
        }
        for text in [
            "",
            "7",
            "7 days",
            "1w",
            "-1d",
            "true",
            "3651d",
            "99999999999999999999d",
        ] {
            assert!(parse(text).is_err(), "{text}");
            assert_eq!(duration(text), Some(MAX_PERIOD), "{text}");
        }
    }

    #[test]
    fn a_subscriptions_own_period_wins() {
        let mut subscription = json!({});
        assert_eq!(period(&subscription), None);
        for (key, text) in [(DEFAULT_PERIOD, "1d"), (SOURCE_PERIOD, "2d"), (PERIOD, "0")] {
            meta::set_annotation(&mut subscription, key, text);
            assert_eq!(period(&subscription), Some(text));
        }
    }
}
