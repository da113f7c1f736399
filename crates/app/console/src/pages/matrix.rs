//! The readiness of each object of an application in each cluster, with equal clusters in one row. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use distribution::status::{FeedState, feed_states, map_feed_states};
use find::{Kinds, group_of};
use fleet_api::cause::{Cause, Message, Reason};
use fleet_api::feed::Feed;
use fleet_api::resolver::Resolver;
use fleet_status::overview::FeedStatus;
use machinery::meta;
use serde_json::Value;

use super::fleet::Cluster;
use super::{Location, ROWS, href, names};
use crate::source::KnownStates;
use crate::view::{Block, Cell, Health, Status};

const COLUMNS: usize = 8;
/// The longest cause in a cell, in characters. The Problems section shows it in full.
const MAX_CAUSE: usize = 90;

pub(super) fn states(
    subscription: &Value,
    feeds: &[Feed],
    cluster: &Arc<Value>,
    descriptions: &[Arc<Value>],
) -> Vec<FeedState> {
    with_own_causes(feeds, feed_states(subscription, feeds, cluster, descriptions))
}

fn with_own_causes(feeds: &[Feed], mut states: Vec<FeedState>) -> Vec<FeedState> {
    for (feed, state) in feeds.iter().zip(&mut states) {
        state.cause = state.cause.take().map(|it| feed_cause(feed, &it));
    }
    states
}

/// An agent reports the failures of all objects in one message, of which a cell shows only its own.
fn feed_cause(feed: &Feed, message: &Message) -> Message {
    let causes = message.causes();
    let mut text = match causes.iter().find(|it| it.blames(feed)) {
        Some(own) if own.reason == Reason::Paused => return Reason::Paused.into(),
        None if causes == [Cause::from(Reason::Paused)] => return Reason::Paused.into(),
        Some(own) => own.headline(),
        None if causes.first().is_some_and(|it| it.object.is_some()) => {
            "is not applied; see the problems".to_owned()
        }
        None => message.to_string(),
    };
    if let Some((end, _)) = text.char_indices().nth(MAX_CAUSE) {
        text.replace_range(end.., "…");
    }
    Reason::Other(text).into()
}

pub(super) fn is_paused(state: &FeedState) -> bool {
    state.cause == Some(Reason::Paused.into())
}

/// `unavailable` is the health to show for an unavailable object.
pub(super) fn status(state: &FeedState, unavailable: Health) -> Status {
    if is_paused(state) {
        return Health::Warning.status("Paused").note("lacks the latest edit");
    }
    let text = match (state.replicas, &state.cause) {
        (Some((ready, all)), _) => format!("{ready}/{all} ready"),
        (None, None) => "Ready".to_owned(),
        (None, Some(_)) => "Not ready".to_owned(),
    };
    unavailable
        .ok_or(state.cause.is_none())
        .status(text)
        .note(state.cause.as_ref().map(Message::to_string).unwrap_or_default())
}

fn cell(cluster: Cluster<'_>, feed: &Feed, status: Status) -> Cell {
    let object = href::Object::of_feed(cluster.search_name(), feed);
    // A chart is not an object in the member, so it has no page.
    status
        .link(if feed.is_chart() {
            String::new()
        } else {
            object.href()
        })
        .into()
}

pub(super) fn kinds(feeds: &[Feed]) -> Kinds {
    feeds
        .iter()
        .map(|it| (&*it.kind, group_of(&it.api_version)))
        .collect()
}

fn title(feed: &Feed, kinds: &Kinds) -> String {
    let separator = if feed.namespace.is_empty() { "" } else { "/" };
    format!(
        "{}\n{}{separator}{}",
        kinds.name(&feed.kind, group_of(&feed.api_version)),
        feed.namespace,
        feed.name
    )
}

pub(super) fn by_namespace(descriptions: &[Arc<Value>]) -> BTreeMap<&str, Vec<Arc<Value>>> {
    let mut all: BTreeMap<&str, Vec<Arc<Value>>> = BTreeMap::new();
    for description in descriptions {
        all.entry(meta::namespace(description))
            .or_default()
            .push(description.clone());
    }
    all
}

/// Clusters in the same state.
pub(super) struct Group<'a> {
    pub(super) clusters: Vec<Cluster<'a>>,
    pub(super) states: Arc<[FeedState]>,
    pub(super) delivery: Delivery<'a>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Delivery<'a> {
    /// Whether the tunnel is lost, so that the states are only the last that were reported.
    pub(super) is_silent: bool,
    pub(super) wave: &'a str,
    /// Such as `revision 7 (main@1a2b3c4d)`; empty if it is not known.
    pub(super) revision: &'a str,
    /// Why the newest content is not delivered.
    pub(super) waiting: &'a str,
}

impl Group<'_> {
    pub(super) fn is_failing(&self) -> bool {
        self.states.iter().any(|it| it.cause.is_some() && !is_paused(it))
    }
}

/// Groups that are not available come first. `known` has the states of the last call, and gets those of this one.
pub(super) fn groups<'a>(
    known: &mut KnownStates,
    subscription: &Value,
    clusters: &[Cluster<'a>],
    descriptions: &[Arc<Value>],
    delivery: impl Fn(&Value) -> Delivery<'a>,
) -> Vec<Group<'a>> {
    let (feeds, descriptions) = (Resolver::new(subscription).objects(), by_namespace(descriptions));
    let inputs = clusters.iter().map(|cluster| {
        let own = descriptions
            .get(meta::namespace(cluster.object))
            .map_or(&[][..], |it| it);
        let objects = [subscription, cluster.object]
            .into_iter()
            .chain(own.iter().map(|it| &**it));
        let versions = objects
            .map(meta::resource_version)
            .chain([meta::namespace(cluster.object)]);
        (Vec::from_iter(versions).join(" "), (&**cluster.object, own))
    });
    let (inputs, mut all) = (Vec::from_iter(inputs), std::mem::take(known));
    let (versions, changed): (Vec<_>, Vec<_>) = inputs
        .iter()
        .filter(|it| !all.contains_key(&it.0))
        .cloned()
        .unzip();
    let computed = map_feed_states(subscription, &feeds, &changed, |it| {
        Arc::from(with_own_causes(&feeds, it))
    });
    all.extend(versions.into_iter().zip(computed));
    let (mut groups, mut indexes) = (Vec::new(), BTreeMap::new());
    for (cluster, (versions, _)) in clusters.iter().zip(inputs) {
        let (states, delivery) = (Arc::clone(&all[&versions]), delivery(cluster.object));
        let key = (delivery, Arc::clone(&states));
        let index = *indexes.entry(key).or_insert_with(|| {
            groups.push(Group {
                clusters: Vec::new(),
                states,
                delivery,
            });
            groups.len() - 1
        });
        groups[index].clusters.push(*cluster);
        known.insert(versions, groups[index].states.clone());
    }
    groups.sort_by_key(|it| {
        (
            !it.is_failing(),
            !it.delivery.is_silent,
            it.delivery.waiting.is_empty(),
        )
    });
    groups
}

/// Objects that are not available come first, and workloads before other objects.
pub(super) fn blocks(
    subscription: &Value,
    rows: &[Group<'_>],
    unavailable: Health,
    location: &Location,
) -> Vec<Block> {
    let feeds = Resolver::new(subscription).objects();
    let kinds = kinds(&feeds);
    let mut columns: Vec<usize> = (0..feeds.len()).collect();
    columns.sort_by_cached_key(|index| {
        let states = || rows.iter().map(|it| &it.states[*index]);
        // If all objects fit on one page, keep their order stable until one fails.
        (feeds.len() > COLUMNS || unavailable == Health::Error && rows.iter().any(Group::is_failing)).then(
            || {
                (
                    states().all(|it| it.cause.is_none()),
                    states().all(|it| it.replicas.is_none()),
                )
            },
        )
    });
    let ((rows, more_rows), (columns, more_columns)) = (
        location.paginate("rows", rows, ROWS),
        location.paginate("objects", &columns, COLUMNS),
    );
    // The objects come before the delivery, so that a phone shows the one that fails.
    let head = ["Clusters".to_owned()]
        .into_iter()
        .chain(columns.iter().map(|it| title(&feeds[*it], &kinds)))
        .chain(["Wave", "Revision", "Delivery"].map(str::to_owned));
    let rows = rows.iter().map(
        |Group {
             clusters,
             states,
             delivery,
         }| {
            let cells = columns.iter().map(|it| {
                if states[*it].is_absent {
                    return "".into();
                }
                let mut status = status(&states[*it], unavailable);
                if delivery.is_silent {
                    status = Health::Warning
                        .status("Unknown")
                        .note(format!("tunnel lost; last: {}", status.text));
                }
                cell(clusters[0], &feeds[*it], status)
            });
            let waiting = match delivery.waiting {
                "" => "".into(),
                cause => Health::Neutral
                    .status("Waiting")
                    .note(cause.trim_start_matches("waiting "))
                    .into(),
            };
            let names = names(clusters.iter().map(|it| it.link()));
            [names]
                .into_iter()
                .chain(cells)
                .chain([delivery.wave.into(), delivery.revision.into(), waiting])
                .collect()
        },
    );
    [
        Some(Block::Table(head.map(Into::into).collect(), rows.collect()).without_empty_columns()),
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
            cause: (!feed.available).then(|| Message::Causes(Vec::new())),
            is_absent: false,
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
    fn a_refused_update_marks_its_object_although_the_earlier_one_is_healthy() {
        let feeds = ["a", "b"]
            .map(|name| json!({"apiVersion": "v1", "kind": "Service", "name": name, "observedStatus": {}}));
        for (phase, reason, expected) in [
            ("Success", "", [false, false]),
            ("Failure", "Service b: invalid", [false, true]),
            ("Failure", "the cluster refused everything", [true, true]),
        ] {
            let status =
                json!({"phase": phase, "reason": reason, "conditions": [], "manifestStatuses": feeds});
            let (feeds, description) = (
                feeds.each_ref().map(Feed::from_value),
                Arc::new(json!({"status": status})),
            );
            let cluster = Arc::new(json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}));
            let states = states(&json!({}), &feeds, &cluster, &[description]);
            assert_eq!(
                Vec::from_iter(states.iter().map(|it| it.cause.is_some())),
                expected,
                "{states:?}"
            );
        }
    }

    #[test]
    fn known_states_are_not_used_after_any_input_has_changed() {
        let feed = json!({"apiVersion": "v1", "kind": "Service", "name": "a", "observedStatus": {}});
        let healthy = [
            json!({"metadata": {"resourceVersion": "1"}, "spec": {"feeds": [feed]}}),
            json!({"kind": "ManagedCluster", "metadata": {"namespace": "n", "name": "c", "resourceVersion": "2"}}),
            json!({"metadata": {"namespace": "n", "resourceVersion": "3"}, "status": {"phase": "Success", "conditions": [], "manifestStatuses": [feed]}}),
        ];
        let changes = [
            json!({"spec": {"feeds": [{"apiVersion": "v1", "kind": "Service", "name": "b"}]}}),
            json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}}),
            json!({"status": {"phase": "Failure"}}),
        ];
        let mut known = KnownStates::new();
        let mut is_failing = |inputs: &[Value; 3]| {
            let [subscription, cluster, description] = inputs.clone().map(|it| [Arc::new(it)]);
            let clusters = super::super::fleet::all(&cluster, &[]);
            groups(&mut known, &subscription[0], &clusters, &description, |_| {
                Delivery::default()
            })[0]
                .is_failing()
        };
        for (index, change) in changes.iter().enumerate() {
            let mut changed = healthy.clone();
            machinery::patch::merge_patch(&mut changed[index], change);
            changed[index]["metadata"]["resourceVersion"] = json!("4");
            assert_eq!(
                [&healthy, &healthy, &changed].map(&mut is_failing),
                [false, false, true],
                "{change}"
            );
        }
    }

    #[test]
    fn cell_shows_only_its_own_truncated_cause() {
        let feed = |kind: &str| Feed::from_value(&json!({"kind": kind, "name": "a"}));
        let shown = |kind: &str, message: &Message| feed_cause(&feed(kind), message).to_string();
        let both = Message::Causes(vec![
            Cause::about(feed("ClusterRole"), Reason::Other("refused".to_owned())),
            Cause::about(feed("Role"), Reason::Other("é".repeat(500))),
        ]);
        assert_eq!(shown("ClusterRole", &both), "refused");
        assert_eq!(shown("Role", &both), "é".repeat(MAX_CAUSE) + "…");
        assert_eq!(shown("Service", &both), "is not applied; see the problems");
        assert_eq!(
            shown("Job", &Message::Text("has failed".to_owned())),
            "has failed"
        );
    }
}
