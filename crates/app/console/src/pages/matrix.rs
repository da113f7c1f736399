//! The readiness of each object of an application in each cluster. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::feed::Feed;
use distribution::status::{FeedState, feed_states};
use machinery::meta;
use overview::FeedStatus;
use serde_json::Value;

use super::fleet::Cluster;
use super::{Location, ROWS, href};
use crate::view::{Block, Cell, Health, Status, link};

const COLUMNS: usize = 8;
/// The longest cause in a cell, in characters. The Problems section shows it in full.
const MAX_CAUSE: usize = 90;

pub(super) fn states(
    subscription: &Value,
    feeds: &[Feed],
    cluster: &Arc<Value>,
    descriptions: &[Arc<Value>],
) -> Vec<FeedState> {
    let mut states = feed_states(subscription, feeds, cluster, descriptions);
    for (feed, state) in feeds.iter().zip(&mut states) {
        state.cause = state.cause.take().map(|it| feed_cause(feed, &it));
    }
    states
}

/// An agent reports the failures of all objects in one message: `Kind name: why; Kind name: why`.
fn feed_cause(feed: &Feed, message: &str) -> String {
    let prefix = format!("{feed}: ");
    let cause = match message.split("; ").find_map(|it| it.strip_prefix(&prefix)) {
        Some(cause) => cause,
        None if message.starts_with(|c: char| c.is_ascii_uppercase()) => "is not applied; see the problems",
        None => message,
    };
    match cause.char_indices().nth(MAX_CAUSE) {
        Some((end, _)) => format!("{}…", &cause[..end]),
        None => cause.to_owned(),
    }
}

/// `unavailable` is the health to show for an unavailable object.
fn status(state: &FeedState, unavailable: Health) -> Status {
    let text = match (state.replicas, &state.cause) {
        (Some((ready, all)), _) => format!("{ready}/{all} ready"),
        (None, None) => "Ready".to_owned(),
        (None, Some(_)) => "Not ready".to_owned(),
    };
    unavailable
        .ok_or(state.cause.is_none())
        .status(text)
        .note(state.cause.clone().unwrap_or_default())
}

fn cell(cluster: Cluster<'_>, feed: &Feed, status: Status) -> Cell {
    let object = href::Object {
        cluster: cluster.search_name(),
        api_version: &feed.api_version,
        kind: &feed.kind,
        namespace: &feed.namespace,
        name: &feed.name,
    };
    // A chart is not an object in the member, so it has no page.
    status
        .link(if feed.is_chart() {
            String::new()
        } else {
            object.href()
        })
        .into()
}

fn title(feed: &Feed) -> String {
    let separator = if feed.namespace.is_empty() { "" } else { "/" };
    format!("{}\n{}{separator}{}", feed.kind, feed.namespace, feed.name)
}

/// Clusters and objects that are not available come first, and workloads before other objects.
pub(super) fn blocks(
    subscription: &Value,
    clusters: &[Cluster<'_>],
    descriptions: &[Arc<Value>],
    unavailable: Health,
    location: &Location,
) -> Vec<Block> {
    let feeds = Feed::all_from_spec(subscription);
    let mut by_namespace: BTreeMap<&str, Vec<Arc<Value>>> = BTreeMap::new();
    for description in descriptions {
        by_namespace
            .entry(meta::namespace(description))
            .or_default()
            .push(description.clone());
    }
    let row = |cluster: &Cluster<'_>| {
        let matching = by_namespace.get(meta::namespace(cluster.object));
        states(
            subscription,
            &feeds,
            cluster.object,
            matching.map_or(&[], |it| it),
        )
    };
    let mut rows: Vec<(Cluster<'_>, Vec<FeedState>)> = clusters.iter().map(|it| (*it, row(it))).collect();
    rows.sort_by_cached_key(|(_, states)| states.iter().all(|it| it.cause.is_none()));
    let mut columns: Vec<usize> = (0..feeds.len()).collect();
    columns.sort_by_cached_key(|index| {
        let states = || rows.iter().map(|(_, states)| &states[*index]);
        // If all objects fit on one page, keep their order stable.
        (feeds.len() > COLUMNS).then(|| {
            (
                states().all(|it| it.cause.is_none()),
                states().all(|it| it.replicas.is_none()),
            )
        })
    });
    let ((rows, more_rows), (columns, more_columns)) = (
        location.paginate("clusters", &rows, ROWS),
        location.paginate("objects", &columns, COLUMNS),
    );
    let head = ["Cluster".to_owned()]
        .into_iter()
        .chain(columns.iter().map(|it| title(&feeds[*it])));
    let rows = rows.iter().map(|(cluster, states)| {
        let cells = columns
            .iter()
            .map(|it| cell(*cluster, &feeds[*it], status(&states[*it], unavailable)));
        [link(cluster.name(), href::cluster(cluster.object)).into()]
            .into_iter()
            .chain(cells)
            .collect()
    });
    [
        Some(Block::Table(head.collect(), rows.collect())),
        more_rows,
        more_columns,
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// The totals of the Subscription's status, for a user who may not read clusters or Descriptions.
pub(super) fn totals(feeds: &[FeedStatus], unavailable: Health) -> Block {
    let row = |feed: &FeedStatus| {
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let state = FeedState {
            cause: (!feed.available).then(String::new),
            replicas: feed
                .replicas
                .map(|all| (signed(feed.ready_replicas), signed(all))),
        };
        [feed.feed.clone().into(), status(&state, unavailable).into()]
    };
    Block::table(["Object", "In all clusters"], feeds.iter().map(row))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cell_shows_only_its_own_truncated_cause() {
        let feed = |kind: &str| Feed::from_value(&json!({"kind": kind, "name": "a"}));
        let both = format!("ClusterRole a: refused; Role a: {}", "é".repeat(500));
        assert_eq!(feed_cause(&feed("ClusterRole"), &both), "refused");
        assert_eq!(feed_cause(&feed("Role"), &both), "é".repeat(MAX_CAUSE) + "…");
        assert_eq!(
            feed_cause(&feed("Service"), &both),
            "is not applied; see the problems"
        );
        assert_eq!(feed_cause(&feed("Job"), "has failed"), "has failed");
    }
}
