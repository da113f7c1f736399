//! How far the receivers of a [`Drop`] are in one cluster.

use std::sync::Arc;

use fleet_api::apps::{DESCRIPTIONS, Subscription};
use fleet_api::base_state::BaseState;
use fleet_api::clusters;
use fleet_api::drops::{Drop, PROGRESS, Progress, Receiver, Wait};
use fleet_api::rollouts::{Rollout, RolloutPhase};
use machinery::meta;
use machinery::selector::LabelSelector;
use serde_json::{Value, json};

use crate::action::{Action, Plan};
use crate::revision::Entry;
use crate::status;

/// A receiver's progress with a commit in one cluster, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// A rollback or undo has taken the commit away.
    GoneBack,
    Behind,
    /// It runs the commit, and may yet be rolled back.
    Running,
    /// It is stable, or does not go to the cluster.
    Done,
}

/// What the hub has of a receiver in one cluster.
#[derive(Clone, Copy)]
pub struct InCluster<'a> {
    pub subscription: &'a Value,
    pub rollout: Option<&'a Value>,
    pub history: &'a [Entry],
    pub base: Option<&'a Value>,
    pub descriptions: &'a [Arc<Value>],
    /// Returns whether the Descriptions of the Base hold the content that it is assigned.
    pub is_rendered: &'a dyn Fn(&Value) -> bool,
}

fn selects(selector: &Value, cluster: &Value) -> bool {
    LabelSelector::from_value(selector).map_or(true, |it| it.matches(|key| clusters::label(cluster, key)))
}

/// `found` is `None` if the receiver has no Subscription.
pub fn stage(receiver: &Receiver, cluster: &Value, found: Option<InCluster<'_>>) -> Stage {
    let newest = found.map(|it| it.entry(None).map_or(0, |it| it.spec.number));
    let is_checked = receiver.revision.is_none() || found.is_some() && newest <= receiver.checked;
    progress(receiver, cluster, found).min(if is_checked { Stage::Done } else { Stage::Behind })
}

fn progress(receiver: &Receiver, cluster: &Value, found: Option<InCluster<'_>>) -> Stage {
    let is_due = match (receiver.revision, found) {
        (None, _) => receiver.selector.as_ref().is_none_or(|it| selects(it, cluster)),
        (Some(revision), Some(found)) => match found.base.filter(|it| !meta::is_deleting(it)) {
            Some(base) => return found.stage(base, revision),
            None => {
                let mut subscribers = Subscription::view(found.subscription).spec().subscribers().iter();
                subscribers.any(|it| selects(it.cluster_affinity(), cluster))
            }
        },
        (Some(_), None) => false,
    };
    if is_due { Stage::Behind } else { Stage::Done }
}

impl InCluster<'_> {
    /// Returns the newest revision with a version, or of all.
    fn entry(&self, version: Option<&str>) -> Option<&Entry> {
        self.history
            .iter()
            .rfind(|it| version.is_none() || it.spec.version.as_deref() == version)
    }

    /// Returns whether a version has the content of a revision, or a later one.
    fn has_reached(&self, version: Option<&str>, revision: u64) -> bool {
        self.entry(version)
            .map_or(0, |it| it.spec.restored.unwrap_or(it.spec.number))
            >= revision
    }

    fn stage(&self, base: &Value, revision: u64) -> Stage {
        let (state, rollout) = (
            BaseState::of(base),
            self.rollout.map(|it| Rollout::view(it).status()),
        );
        let version = state.version().filter(|_| rollout.is_some());
        if !self.has_reached(version, revision) {
            let is_undone = self.entry(version).is_some_and(|it| it.spec.number > revision);
            let is_rolled_back = rollout.is_some_and(|it| {
                matches!(
                    it.phase().known(),
                    Some(RolloutPhase::RollingBack | RolloutPhase::RolledBack)
                ) && self.has_reached(it.target_version(), revision)
            });
            return if is_undone || is_rolled_back {
                Stage::GoneBack
            } else {
                Stage::Behind
            };
        }
        let runs = |it: &Arc<Value>| {
            meta::is_deleting(it)
                || status::unapplied(it).is_none()
                    && (rollout.is_none() || super::dependencies::is_available(it))
        };
        if state.blocked().is_some() || !self.descriptions.iter().all(runs) || !(self.is_rendered)(base) {
            Stage::Behind
        } else if rollout.is_none_or(|it| {
            it.stable_version()
                .is_some_and(|it| self.has_reached(Some(it), revision))
        }) {
            Stage::Done
        } else {
            Stage::Running
        }
    }
}

/// What the charts of a commit mean for its drop. Only a member knows which objects they take over, and such an object must not
/// return as a manifest while its chart stays. It is therefore kept instead, for as long as a receiver may go back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Charts {
    /// Whether a chart has not gone back.
    pub keep_objects: bool,
    /// Whether one could stay while a receiver goes back.
    may_stay: bool,
}

impl Charts {
    pub fn new(drop: &Drop, stages: &[Stage], has_charts: impl Fn(&Receiver) -> bool) -> Self {
        let with_charts = drop.receivers.iter().zip(stages).filter(|it| has_charts(it.0));
        let latest = with_charts.map(|it| *it.1).max();
        Self {
            keep_objects: drop.charts || latest > Some(Stage::GoneBack),
            may_stay: drop.charts || latest.is_some() && stages.len() > 1,
        }
    }
}

/// Returns what a drop waits for in a cluster, given the stage of each receiver there.
pub fn wait(drop: &Drop, stages: &[Stage], charts: Charts) -> Option<Wait> {
    let slowest = drop.receivers.iter().zip(stages).min_by_key(|it| it.1);
    match slowest {
        Some((receiver, stage))
            if *stage <= Stage::Behind || *stage == Stage::Running && drop.reader.is_none() =>
        {
            Some(Wait {
                receiver: receiver.name.clone(),
                is_data_only: *stage == Stage::Running && !charts.may_stay,
            })
        }
        Some(_) | None => drop.reader.as_ref().and(drop.initial_wait()),
    }
}

/// Notes the progress of a Subscription's drops on its Descriptions in a cluster.
pub fn plan(progress: &Progress, descriptions: &[Arc<Value>]) -> Plan {
    let text = (!progress.is_empty()).then(|| json!(progress).to_string());
    let outdated = descriptions
        .iter()
        .filter(|it| meta::annotation(it, PROGRESS) != text.as_deref());
    outdated
        .map(|it| {
            Action::patch(
                &DESCRIPTIONS,
                it,
                json!({"metadata": {"annotations": {PROGRESS: text}}}),
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::Stage::{Behind, Done, GoneBack, Running};
    use super::*;

    #[test]
    fn a_drop_waits_for_its_slowest_receiver_and_then_for_its_reader() {
        for (stages, reader, expected) in [
            ([Done, Done], None, None),
            ([Done, Running], None, Some(("b", true))),
            ([Behind, Running], None, Some(("a", false))),
            ([Behind, GoneBack], None, Some(("b", false))),
            ([Done, Done], Some("c"), Some(("c", false))),
            ([Running, Done], Some("c"), Some(("c", false))),
        ] {
            let receiver = |name: &str| Receiver {
                name: name.to_owned(),
                ..Receiver::default()
            };
            let drop = Drop {
                receivers: ["a", "b"].map(receiver).into(),
                reader: reader.map(str::to_owned),
                ..Drop::default()
            };
            let wait = wait(&drop, &stages, Charts::default());
            assert_eq!(
                wait.as_ref().map(|it| (&*it.receiver, it.is_data_only)),
                expected,
                "{stages:?}"
            );
        }
    }

    #[test]
    fn what_a_chart_may_have_taken_is_kept_instead_of_returning() {
        // Only the first receiver can have charts. The results: whether objects stay out, and whether only data waits.
        for (is_own, has_charts, stages, expected) in [
            (false, false, &[Running, Running][..], (false, true)),
            (false, true, &[Running], (true, true)),
            (false, true, &[GoneBack], (false, false)),
            (false, true, &[Running, Running], (true, false)),
            (false, true, &[Running, GoneBack], (true, false)),
            (false, true, &[GoneBack, Running], (false, false)),
            (true, false, &[Running], (true, false)),
            (true, true, &[GoneBack], (true, false)),
        ] {
            let receiver = |index: usize| Receiver {
                name: index.to_string(),
                ..Receiver::default()
            };
            let drop = Drop {
                receivers: (0..stages.len()).map(receiver).collect(),
                charts: is_own,
                ..Drop::default()
            };
            let charts = Charts::new(&drop, stages, |it| has_charts && it.name == "0");
            let is_data_only = wait(&drop, stages, charts).unwrap().is_data_only;
            assert_eq!(
                (charts.keep_objects, is_data_only),
                expected,
                "{is_own} {has_charts} {stages:?}"
            );
        }
    }

    #[test]
    fn a_receiver_that_is_gone_counts_until_the_source_has_read_that_commit() {
        let receiver = Receiver {
            revision: Some(2),
            checked: Some(2),
            ..Receiver::default()
        };
        assert_eq!(stage(&receiver, &Value::Null, None), Behind);
    }

    #[test]
    fn an_unreadable_receiver_counts_in_every_cluster_that_could_get_it() {
        let cluster = json!({"metadata": {"labels": {"env": "prod"}}});
        for (selector, expected) in [
            (None, Behind),
            (Some(json!({"matchLabels": {"env": "prod"}})), Behind),
            (Some(json!({"matchLabels": {"env": "staging"}})), Done),
            (
                Some(json!({"matchExpressions": [{"key": "env", "operator": "Near"}]})),
                Behind,
            ),
        ] {
            let receiver = Receiver {
                selector,
                ..Receiver::default()
            };
            assert_eq!(stage(&receiver, &cluster, None), expected, "{receiver:?}");
        }
    }
}
