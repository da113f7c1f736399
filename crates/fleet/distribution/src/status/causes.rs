//! Builds the messages of a Subscription's conditions: how many clusters have a problem, its cause, and example
//! clusters.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use fleet_api::cause::{self, Group, Message};
use jiff::Timestamp;
use machinery::conditions;
use serde_json::{Value, json};

/// The maximum number of causes that are listed. The rest are counted.
const MAX_CAUSES: usize = 5;
/// The maximum number of clusters that are named for each cause.
const EXAMPLES: usize = 3;
/// The maximum length of a cause, in characters.
const MAX_CAUSE_LENGTH: usize = 500;
/// The size from which further errors of one cluster are only counted, in bytes.
const MAX_JOINED_BYTES: usize = 3_000;

/// Truncates each of the errors that a cluster has joined, so that a long one does not hide the next. Each starts with
/// the kind of its object.
fn shorten(text: &str) -> String {
    let ends = text.match_indices("; ").map(|(at, _)| at);
    let ends = ends.filter(|at| text[at + 2..].starts_with(|it: char| it.is_ascii_uppercase()));
    let mut start = 0;
    let errors = ends.chain([text.len()]).map(|end| {
        let error = &text[std::mem::replace(&mut start, end + 2)..end];
        let cut = error.char_indices().nth(MAX_CAUSE_LENGTH);
        cut.map_or_else(|| error.to_owned(), |(at, _)| format!("{}…", &error[..at]))
    });
    cause::join_within(&Vec::from_iter(errors), MAX_JOINED_BYTES)
}

/// Clusters grouped by the text of their cause, in binding order.
#[derive(Debug, Default)]
pub struct Causes(BTreeMap<String, Tally>);

#[derive(Debug)]
struct Tally {
    message: Message,
    count: usize,
    examples: Vec<String>,
}

impl Causes {
    /// Records a problem in a cluster, as text.
    pub fn add(&mut self, cause: &(impl ToString + ?Sized), cluster: &str) {
        self.add_message(&Message::Text(cause.to_string()), cluster);
    }

    /// Records the problems of a cluster.
    pub(super) fn add_message(&mut self, message: &Message, cluster: &str) {
        let (mut text, mut shortened) = (message.to_string(), None);
        if text.len() > MAX_CAUSE_LENGTH || text.contains(char::is_control) {
            let mut short = message.edit(|it| shorten(it).replace(char::is_control, " "));
            if let Message::Causes(causes) = &mut short {
                cause::keep_within(causes, MAX_JOINED_BYTES);
            }
            (text, shortened) = (short.to_string(), Some(short));
        }
        let tally = self.0.entry(text).or_insert_with(|| Tally {
            message: shortened.unwrap_or_else(|| message.clone()),
            count: 0,
            examples: Vec::new(),
        });
        tally.count += 1;
        if tally.examples.len() < EXAMPLES {
            tally.examples.push(cluster.to_owned());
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
            return self.listing(condition(kind, "False", failure_reason, "", now), total);
        };
        condition(kind, status, reason, &message, now)
    }

    /// Returns a `True` condition if there is any cause, or else `None`.
    pub(super) fn notice(&self, kind: &str, reason: &str, total: usize, now: Timestamp) -> Option<Value> {
        (!self.0.is_empty()).then(|| self.listing(condition(kind, "True", reason, "", now), total))
    }

    /// Returns the condition with these causes and their message.
    fn listing(&self, mut condition: Value, total: usize) -> Value {
        cause::set(&mut condition, &self.groups(total));
        condition
    }

    /// Lists the most frequent causes, each with its count and its first clusters.
    pub fn to_text(&self, total: usize) -> String {
        cause::join(&self.groups(total))
    }

    fn groups(&self, total: usize) -> Vec<Group> {
        let mut causes: Vec<(&String, &Tally)> = self.0.iter().collect();
        causes.sort_by_key(|(text, tally)| (Reverse(tally.count), *text));
        let mut groups = Vec::from_iter(causes.iter().take(MAX_CAUSES).map(|(_, tally)| {
            Group::new(
                tally.message.causes(),
                (tally.count, total),
                tally.examples.clone(),
            )
        }));
        if let Some(last) = groups.last_mut() {
            last.omitted = causes.len().saturating_sub(MAX_CAUSES);
        }
        groups
    }
}

/// Returns a condition with `now` as its transition time.
pub(super) fn condition(kind: &str, status: &str, reason: &str, message: &str, now: Timestamp) -> Value {
    json!({
        "type": kind, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": conditions::time(now),
    })
}
