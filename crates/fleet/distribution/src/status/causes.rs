//! Builds the messages of a Subscription's conditions: how many clusters have a problem, its cause, and example
//! clusters.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::Timestamp;
use machinery::conditions;
use serde_json::{Value, json};

/// The maximum number of causes that are listed. The rest are counted.
const MAX_CAUSES: usize = 5;
/// The maximum number of clusters that are named for each cause.
const EXAMPLES: usize = 3;
/// The maximum length of a cause, in characters.
const MAX_CAUSE_LENGTH: usize = 500;

/// Clusters grouped by cause, in binding order.
#[derive(Debug, Default)]
pub struct Causes(BTreeMap<String, Cause>);

#[derive(Debug, Default)]
struct Cause {
    count: usize,
    examples: Vec<String>,
}

impl Causes {
    /// Records a problem in a cluster.
    pub fn add(&mut self, description: &str, cluster: &str) {
        let ellipsis = description.chars().nth(MAX_CAUSE_LENGTH).map(|_| '…');
        let description: String = description
            .chars()
            .map(|it| if it.is_control() { ' ' } else { it })
            .take(MAX_CAUSE_LENGTH)
            .chain(ellipsis)
            .collect();
        let cause = self.0.entry(description).or_default();
        cause.count += 1;
        if cause.examples.len() < EXAMPLES {
            cause.examples.push(cluster.to_owned());
        }
    }

    /// Returns a condition that is `True` if there are clusters and none has a problem.
    pub(super) fn condition(
        &self,
        kind: &str,
        (failure_reason, success_text): (&str, &str),
        total: usize,
        now: Timestamp,
    ) -> Value {
        let (status, reason, message) = if total == 0 {
            ("False", "NoClusters", "not bound to any cluster".to_owned())
        } else if self.0.is_empty() {
            (
                "True",
                kind,
                format!("{total} of {total} cluster(s) {success_text}"),
            )
        } else {
            ("False", failure_reason, self.to_text(total))
        };
        condition(kind, status, reason, &message, now)
    }

    /// Returns a `True` condition if there is any cause, or else `None`.
    pub(super) fn notice(&self, kind: &str, reason: &str, total: usize, now: Timestamp) -> Option<Value> {
        (!self.0.is_empty()).then(|| condition(kind, "True", reason, &self.to_text(total), now))
    }

    /// Lists the most frequent causes, each with its count and its first clusters.
    pub fn to_text(&self, total: usize) -> String {
        let mut causes: Vec<(&String, &Cause)> = self.0.iter().collect();
        causes.sort_by_key(|(description, cause)| (Reverse(cause.count), *description));
        let lines = causes.iter().take(MAX_CAUSES).map(|(description, cause)| {
            let more = if cause.count > cause.examples.len() {
                ", …"
            } else {
                ""
            };
            let examples = cause.examples.join(", ");
            format!(
                "{} of {total} cluster(s): {description} ({examples}{more})",
                cause.count
            )
        });
        let mut text = lines.collect::<Vec<_>>().join("; ");
        if causes.len() > MAX_CAUSES {
            text.push_str(&format!("; and {} more cause(s)", causes.len() - MAX_CAUSES));
        }
        text
    }
}

/// Returns a condition with `now` as its transition time.
pub(super) fn condition(kind: &str, status: &str, reason: &str, message: &str, now: Timestamp) -> Value {
    json!({
        "type": kind, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": conditions::time(now),
    })
}
