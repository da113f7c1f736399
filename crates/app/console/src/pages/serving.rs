//! Whether an application still serves, with which revision in which clusters, and whether it rolls back. Pure.

use std::collections::BTreeMap;

use application::rollout::failure_effect;
use distribution::status::FeedState;
use fleet_api::apps::Subscription;
use fleet_api::clusters::is_ready;
use fleet_api::rollouts::{Rollout, RolloutPhase};
use fleet_status::overview::SubscriptionStatus;
use serde_json::Value;

use super::matrix::{self, Group};
use super::names;
use crate::view::{Block, Cell, Health, Section, Status};

pub(super) const DEGRADED: &str = "Degraded, still serving";

/// Whether an application serves in one cluster. Worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Serving {
    /// An unavailable workload has no ready replica.
    Down,
    /// An object that reports no replicas, such as a chart, is unavailable.
    Unavailable,
    /// The cluster does not report.
    Unknown,
    /// Only workloads are unavailable, and each has ready replicas.
    Degraded,
    /// A pause keeps the latest edit from the cluster.
    Paused,
    Available,
}

impl Serving {
    pub(super) fn of(states: &[FeedState]) -> Self {
        let of_feed = |state: &FeedState| match state.replicas {
            _ if state.cause.is_none() => Self::Available,
            _ if matrix::is_paused(state) => Self::Paused,
            Some((0, _)) => Self::Down,
            Some(_) => Self::Degraded,
            None => Self::Unavailable,
        };
        states.iter().map(of_feed).min().unwrap_or(Self::Available)
    }

    fn status(self, unavailable: Health) -> Status {
        match self {
            Self::Down => unavailable
                .status("Not serving")
                .note("a workload has no ready replica"),
            Self::Unavailable => unavailable
                .status("Not available")
                .note("Objects shows whether its pods still run"),
            Self::Unknown => Health::Warning
                .status("Unknown")
                .note("the cluster is not ready, or has lost its tunnel"),
            Self::Degraded => unavailable
                .status(if unavailable == Health::Busy {
                    "Updating, still serving"
                } else {
                    DEGRADED
                })
                .note("every workload has ready replicas, which may be of an earlier revision"),
            Self::Paused => Health::Warning.status("Paused"),
            Self::Available => Health::Ok.status("Available"),
        }
    }
}

/// Returns whether a Subscription's status proves that it is [`Serving::Degraded`] wherever it is not available. In a large
/// fleet that status lists only examples, which prove nothing.
pub(super) fn is_degraded(subscription: &Value, summary: &SubscriptionStatus) -> bool {
    let feeds = Subscription::view(subscription)
        .status()
        .aggregated_statuses()
        .iter();
    let mut unavailable = feeds
        .filter(|it| it.feed_status_summary().available() != Some(true))
        .peekable();
    unavailable.peek().is_some()
        && unavailable.all(|feed| {
            let details = feed.feed_status_details();
            let failures = Vec::from_iter(details.iter().filter(|it| it.available() != Some(true)));
            details.len().max(failures.len() + summary.available_clusters) >= summary.clusters
                && !failures.is_empty()
                && failures
                    .iter()
                    .all(|it| it.replica_status().ready_replicas() > Some(0))
        })
}

fn rollback(rollout: Option<&Value>) -> Option<Block> {
    let Some(rollout) = rollout else {
        return Some(Block::Facts(vec![(
            "On failure",
            "no automatic rollback, because it has no Rollout".into(),
        )]));
    };
    let (spec, status) = (Rollout::view(rollout).spec(), Rollout::view(rollout).status());
    let mut facts = vec![("On failure", failure_effect(rollout)?.into())];
    if status.phase() == RolloutPhase::Progressing && status.has_new_target() {
        facts.push(match status.fails_at() {
            Some(time) => ("Deadline", Cell::Deadline(time.to_owned())),
            None => ("Deadline", "none is reported".into()),
        });
        let has_checks = !spec.checks().is_empty() || spec.waves().iter().any(|it| !it.checks().is_empty());
        facts.extend(has_checks.then(|| ("Checks", "a failed check does not wait for the deadline".into())));
    }
    Some(Block::Facts(facts))
}

/// `unavailable` is the health to show for a cluster in which the application is not available.
pub(super) fn section(groups: &[Group<'_>], rollout: Option<&Value>, unavailable: Health) -> Section {
    let mut rows: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for group in groups {
        let reported = Serving::of(&group.states);
        for cluster in &group.clusters {
            let is_current = !group.delivery.is_silent && is_ready(cluster.object);
            let serving = if is_current { reported } else { Serving::Unknown };
            rows.entry((serving, group.delivery.revision))
                .or_default()
                .push(*cluster);
        }
    }
    let rows = rows.iter().map(|((serving, revision), clusters)| {
        [
            serving.status(unavailable).into(),
            (*revision).into(),
            names(clusters.iter().map(|it| it.link())),
        ]
    });
    let table = (!groups.is_empty())
        .then(|| Block::table(["State", "Assigned revision", "Clusters"], rows).without_empty_columns());
    Section::new("Serving", table.into_iter().chain(rollback(rollout)))
}

#[cfg(test)]
mod tests {
    use fleet_api::cause::Message;
    use serde_json::json;

    use super::*;

    #[test]
    fn it_still_serves_only_if_every_unavailable_object_has_ready_replicas() {
        let failing = |replicas| FeedState {
            cause: Some(Message::Text("failing".into())),
            replicas,
            is_absent: false,
        };
        let scaled_to_zero = FeedState {
            cause: None,
            ..failing(Some((0, 0)))
        };
        for (other, expected) in [
            (scaled_to_zero, Serving::Degraded),
            (failing(Some((0, 1))), Serving::Down),
            (failing(None), Serving::Unavailable),
        ] {
            assert_eq!(Serving::of(&[failing(Some((2, 3))), other]), expected);
        }
    }

    #[test]
    fn says_whether_and_when_a_rollout_rolls_back() {
        for (change, expected) in [
            (
                json!({}),
                r#"automatic rollback to revision 4")), ("Deadline", Deadline("T"))"#,
            ),
            (json!({"status": {"failsAt": null}}), "none is reported"),
            (
                json!({"spec": {"onFailure": "Pause"}}),
                "because onFailure is Pause",
            ),
            (
                json!({"status": {"phase": "Paused"}}),
                "because the rollout is paused",
            ),
            (
                json!({"status": {"stableVersion": null}}),
                "because there is no earlier revision",
            ),
            (
                json!({"status": {"phase": "Complete", "stableVersion": "b"}}),
                "has completed all waves",
            ),
            (json!({"status": {"phase": "RolledBack"}}), "None"),
        ] {
            let mut rollout = json!({"status": {
                "phase": "Progressing", "stableVersion": "a", "targetVersion": "b", "failsAt": "T",
                "revisions": [{"version": "a", "number": 4}],
            }});
            machinery::patch::merge_patch(&mut rollout, &change);
            let shown = format!("{:?}", rollback(Some(&rollout)));
            assert!(shown.contains(expected), "{shown}");
        }
    }
}
