//! Bounds the size of `aggregatedStatuses`: it is complete while it fits, and otherwise has totals and the first
//! examples of each cause.
//!
//! Sums and `available` stay exact. The choice of examples is deterministic, so the same state always gives the same
//! text.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use machinery::meta;
use serde_json::{Value, json};

use super::report::FeedReport;

/// The maximum size in bytes, up to which nothing is truncated.
pub(super) const BUDGET: usize = 64 << 10;
/// The maximum number of clusters that are listed for each cause in a feed's truncated details.
const EXAMPLES: usize = 10;

/// One feed over all clusters.
pub(super) struct Entry<'a> {
    /// The feed and its summary.
    pub(super) head: Value,
    /// The feed in each cluster.
    pub(super) details: Vec<Detail<'a>>,
}

/// One feed in one cluster. In a large fleet, few of these are ever serialized.
pub(super) struct Detail<'a> {
    /// The ManagedCluster.
    pub(super) cluster: &'a Value,
    pub(super) report: &'a FeedReport,
}

impl Detail<'_> {
    fn to_value(&self) -> Value {
        json!({
            "clusterId": fleet_api::clusters::ManagedCluster::view(self.cluster).spec().cluster_id(), "clusterName": meta::name(self.cluster),
            "available": self.report.is_available(), "replicaStatus": self.report.numbers,
        })
    }

    /// Returns the serialized size, including a comma.
    fn size(&self) -> usize {
        size(&self.to_value()) + 1
    }
}

/// Returns the size of a value's JSON in bytes.
pub(super) fn size(value: &Value) -> usize {
    serde_json::to_vec(value).map_or(0, |it| it.len())
}

/// Returns the aggregated statuses in at most [`BUDGET`] bytes, and a description of what was omitted.
pub(super) fn fit(entries: Vec<Entry<'_>>) -> (Value, Option<String>) {
    let heads: Vec<usize> = entries.iter().map(|entry| head_size(&entry.head)).collect();
    let details = entries.iter().flat_map(|entry| &entry.details);
    let mut sizes = heads.iter().copied().chain(details.map(Detail::size));
    if sizes.try_fold(BUDGET - 2, usize::checked_sub).is_some() {
        let full = entries
            .into_iter()
            .map(|entry| with_details(entry.head, entry.details.iter().map(Detail::to_value)));
        return (full.collect(), None);
    }
    let kept = kept_feeds(&entries, &heads);
    let mut budget = BUDGET - 2 - kept.iter().map(|index| heads[*index]).sum::<usize>();
    let mut selected = BTreeMap::new();
    // Unavailable feeds share the budget first, and available ones get the remainder.
    let (available, unavailable): (Vec<usize>, Vec<usize>) =
        kept.iter().partition(|index| is_available(&entries[**index]));
    for feeds in [unavailable, available] {
        for (done, index) in feeds.iter().enumerate() {
            let (examples, bytes) = examples(&entries[*index].details, budget / (feeds.len() - done));
            budget -= bytes;
            selected.insert(*index, examples);
        }
    }
    let (total, feeds) = (
        entries.iter().map(|entry| entry.details.len()).sum::<usize>(),
        entries.len(),
    );
    let listed = selected.values().map(Vec::len).sum::<usize>();
    let mut truncated = Vec::new();
    for (index, entry) in entries.into_iter().enumerate() {
        if let Some(examples) = selected.get(&index) {
            let take = |index: &usize| entry.details[*index].to_value();
            truncated.push(with_details(entry.head, examples.iter().map(take)));
        }
    }
    let message = format!(
        "details are truncated to the first examples of each cause: {listed} of {total} in all, and {} of \
         {feeds} feed(s); totals cover all clusters",
        selected.len()
    );
    (Value::Array(truncated), Some(message))
}

fn with_details(mut head: Value, details: impl Iterator<Item = Value>) -> Value {
    head["feedStatusDetails"] = details.collect();
    head
}

fn is_available(entry: &Entry<'_>) -> bool {
    fleet_api::apps::AggregatedStatus::view(&entry.head)
        .feed_status_summary()
        .available()
        == Some(true)
}

/// Returns the size of an entry without details, including a comma.
fn head_size(head: &Value) -> usize {
    size(head) + r#","feedStatusDetails":[],"#.len()
}

/// Returns the sorted indexes of the feeds to list: as many as fit in half the budget, unavailable ones first.
fn kept_feeds(entries: &[Entry<'_>], heads: &[usize]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..entries.len()).collect();
    order.sort_by_key(|index| is_available(&entries[*index]));
    let mut budget = BUDGET / 2;
    let mut kept = Vec::new();
    for index in order {
        if heads[index] <= budget {
            budget -= heads[index];
            kept.push(index);
        }
    }
    kept.sort_unstable();
    kept
}

/// Returns the sorted indexes of the details that fit in `budget` bytes, and their size. It takes the first example of
/// each cause, then the second, and so on. Causes are ordered by frequency, with available clusters last.
fn examples(details: &[Detail<'_>], budget: usize) -> (Vec<usize>, usize) {
    let mut causes: BTreeMap<Option<&str>, Vec<usize>> = BTreeMap::new();
    for (index, detail) in details.iter().enumerate() {
        causes
            .entry(detail.report.cause.as_deref())
            .or_default()
            .push(index);
    }
    let mut causes: Vec<(Option<&str>, Vec<usize>)> = causes.into_iter().collect();
    causes.sort_by_key(|(cause, indexes)| (cause.is_none(), Reverse(indexes.len())));
    let (mut kept, mut bytes) = (Vec::new(), 0);
    for rank in 0..EXAMPLES {
        for index in causes.iter().filter_map(|(_, indexes)| indexes.get(rank)) {
            let more = details[*index].size();
            if bytes + more <= budget {
                bytes += more;
                kept.push(*index);
            }
        }
    }
    kept.sort_unstable();
    (kept, bytes)
}
