//! Decides what a [`Drop`] waits for, and when that is over. Pure.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use application::source::Difference;
use fleet_api::apps::Subscription;
use fleet_api::drops::{Changes, Drop, Receiver, short_id};
use fleet_api::kstatus::Health;
use fleet_api::reasons::APPLIED;
use fleet_api::revisions::{self, Name, Request};
use fleet_api::rollouts::Rollout;
use fleet_api::sources::Source;
use fleet_api::{change_set, retention};
use machinery::{conditions, meta};
use serde_json::Value;

use super::status::delivery;
use crate::fetch::commits::Logged;

/// A drop with more receivers counts as unread, and so waits everywhere, until enough of them are stable.
const MAX_RECEIVERS: usize = 50;
/// A longer selector is not recorded, so its receiver counts in every cluster.
const MAX_SELECTOR_BYTES: usize = 400;

/// The commits after the last one that had a drop's objects.
pub(crate) enum Commits {
    /// With the newest, which may be that one. Its files are not listed unless there is a log.
    Known(String, Arc<[Logged]>),
    /// The history cannot be read, or the cause is a relabel.
    Unknown,
}

impl Commits {
    /// Returns their [short IDs](short_id), if those are known.
    pub(crate) fn ids(&self) -> Option<BTreeSet<String>> {
        let Self::Known(head, log) = self else { return None };
        Some(
            log.iter()
                .map(Logged::id)
                .chain([&**head])
                .map(short_id)
                .collect(),
        )
    }

    pub(crate) fn may_touch(&self, is_read: impl Fn(&Path) -> bool) -> bool {
        match self {
            Self::Known(_, log) => log.iter().flat_map(Logged::files).any(is_read),
            Self::Unknown => true,
        }
    }
}

/// Where another application of the repository stands with those commits.
pub(crate) enum Sibling {
    /// They may change it, and it is about to apply them.
    Reading,
    /// They have changed this Source, and it cannot apply them.
    Unreadable(Arc<Value>),
    /// They have changed this Subscription, which is not stable.
    Changed(Arc<Value>),
}

/// Returns the drop of a commit that follows `since`. Its objects would return from the version that a rollback would restore.
pub(crate) fn new(
    since: &str,
    difference: &Difference,
    subscription: &Value,
    rollouts: &[Arc<Value>],
) -> Drop {
    // They return without waves, so never from a version that has not passed those.
    let earlier = distribution::rollout::active(rollouts).map_or(Name::current(subscription), |it| {
        let status = Rollout::view(it).status();
        status.revision_of(status.stable_version()?)
    });
    Drop {
        since: since.to_owned(),
        revision: earlier
            .filter(|_| !difference.dropped.is_empty())
            .map(|it| it.number),
        objects: Some(difference.dropped.clone()),
        charts: difference.changes_charts,
        reader: Some(meta::namespaced_name(subscription)),
        ..Drop::default()
    }
}

pub(crate) fn newest_revision(subscription: &Value) -> u64 {
    Name::current(subscription).map_or(0, |it| it.number)
}

/// Gives a drop the receivers among its application's siblings, which come with their names.
pub(crate) fn set_receivers(drop: &mut Drop, siblings: impl Iterator<Item = (String, Sibling)>) {
    drop.reader = None;
    drop.receivers.retain(|it| it.revision.is_some());
    for (name, sibling) in siblings {
        let receiver = match sibling {
            _ if drop.receivers.len() >= MAX_RECEIVERS && drop.receivers.iter().all(|it| it.name != name) => {
                drop.reader.get_or_insert(name);
                return;
            }
            Sibling::Changed(_) if drop.receivers.iter().any(|it| it.name == name) => continue,
            Sibling::Changed(it) if !Request::is_pending(&it) && change_set::held_by(&it).is_none() => {
                Receiver {
                    revision: Some(newest_revision(&it)),
                    checked: Some(newest_revision(&it)),
                    selector: None,
                    name,
                }
            }
            Sibling::Reading | Sibling::Changed(_) => {
                drop.reader.get_or_insert(name);
                continue;
            }
            Sibling::Unreadable(source) => {
                let selector = Source::view(&source).spec().cluster_selector();
                let is_short = selector.is_object() && selector.to_string().len() <= MAX_SELECTOR_BYTES;
                Receiver {
                    revision: None,
                    checked: None,
                    selector: is_short.then(|| selector.clone()),
                    name,
                }
            }
        };
        drop.receivers.push(receiver);
    }
}

/// Returns whether a Subscription has changed since a commit, if the commits since then are unknown.
pub(crate) fn may_have_changed(subscription: &Value, drop: &Drop, head: &str) -> bool {
    let last = Changes::of(subscription).and_then(|it| it.commits.last().cloned());
    drop.since.is_empty() || drop.since == head || last.is_some_and(|it| it != short_id(&drop.since))
}

/// Returns whether a receiver's newest revision has reached these cluster namespaces and all its others, for good.
pub(crate) fn is_stable(subscription: &Value, rollouts: &[Arc<Value>], clusters: &[&str]) -> bool {
    let status = Subscription::view(subscription).status();
    let bound = BTreeSet::from_iter(status.bound_namespaces());
    let is_applied = conditions::condition(subscription, APPLIED).is_some_and(|it| {
        it["status"] == "True" && it["observedGeneration"] == meta::generation(subscription)
    });
    let has_arrived = if rollouts.is_empty() {
        is_applied
    } else {
        delivery(subscription, rollouts).0 == Health::Ready
    };
    clusters.iter().all(|it| bound.contains(it))
        && (bound.is_empty()
            || has_arrived
                && revisions::is_observed(subscription)
                && retention::undone(subscription).is_none())
}

#[test]
fn objects_return_only_from_a_version_that_has_passed_all_waves() {
    use serde_json::json;

    let subscription = json!({"metadata": {"annotations": {revisions::CURRENT: "3"}}});
    let rollout = |stable: Option<&str>| {
        let revisions = json!([{"version": "old", "number": 1}, {"version": "new", "number": 3}]);
        Arc::new(json!({"status": {"stableVersion": stable, "targetVersion": "new", "revisions": revisions}}))
    };
    let difference = Difference {
        dropped: vec![fleet_api::feed::Feed::from_value(
            &json!({"apiVersion": "v1", "kind": "Service", "name": "web"}),
        )],
        changes_charts: false,
    };
    for (rollouts, expected) in [
        (vec![], Some(3)),
        (vec![rollout(Some("old"))], Some(1)),
        (vec![rollout(None)], None),
    ] {
        assert_eq!(new("a", &difference, &subscription, &rollouts).revision, expected);
    }
}
