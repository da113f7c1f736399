//! Describes how far a Source's commits have got, from the status of its objects. Pure.

use std::sync::Arc;

use fleet_api::apps::Subscription;
use fleet_api::kstatus::Health;
use fleet_api::reasons::{self, PROGRESSING, READY, ROLLED_BACK, ROLLING_BACK, WAITING_FOR_APPROVAL};
use fleet_api::revisions::{self, Name};
use fleet_api::rollouts::{Rollout, RolloutPhase};
use fleet_api::sources::CommitState::{self, Failure, Pending, Success};
use fleet_api::sources::{CommitStatus, MODIFIED, RENDERED_DIGEST, SUSPENDED, SYNCED, Source};
use machinery::json::text;
use machinery::{conditions, meta};
use serde_json::Value;

use crate::fetch::refs::Target;
use crate::plan::status::delivery;

/// The reason while nothing is known of a commit, which is also the case just after a restart.
pub(super) const APPLYING: &str = "Applying";
/// The reasons of `Synced` that are not the commit's fault.
const DELAYS: [&str; 3] = ["FetchFailed", "InvalidSecret", reasons::WAITING_FOR_DEPENDENCY];

#[derive(Debug, Clone)]
pub(super) struct Progress {
    pub(super) state: CommitState,
    pub(super) reason: String,
    pub(super) message: String,
    /// The Subscription to link to, or empty.
    pub(super) subscription: String,
}

impl Progress {
    pub(super) fn new(state: CommitState, reason: &str, message: impl Into<String>) -> Self {
        Self {
            state,
            reason: reason.to_owned(),
            message: message.into(),
            subscription: String::new(),
        }
    }

    fn from_condition(state: CommitState, condition: &Value) -> Self {
        Self::new(state, text(&condition["reason"]), text(&condition["message"]))
    }

    fn applying() -> Self {
        Self::new(Pending, APPLYING, "applying")
    }

    pub(super) fn is_rollback(&self) -> bool {
        [ROLLING_BACK, ROLLED_BACK, MODIFIED].contains(&&*self.reason)
    }
}

/// A Source with its objects. Those that do not exist are null.
#[derive(Default)]
pub(super) struct Application {
    pub(super) source: Arc<Value>,
    pub(super) subscription: Arc<Value>,
    pub(super) rollouts: Vec<Arc<Value>>,
    /// For a root that has expanded its applied commit: its applications, except the suspended ones.
    pub(super) children: Vec<Self>,
    pub(super) suspended_children: usize,
}

fn condition<'a>(object: &'a Value, condition_type: &str) -> &'a Value {
    conditions::condition(object, condition_type).unwrap_or_default()
}

impl Application {
    /// Returns the applied commit, and then a newer one that cannot be applied. The clusters go on with the first.
    /// `known` are the commits that have a status.
    pub(super) fn commits(&self, known: &[CommitStatus]) -> Vec<(Target, Progress)> {
        let source = Source::view(&self.source);
        let (applied, attempted) = (source.status().revision(), source.status().attempted_revision());
        // A Source that is suspended or cannot list its repository names no newer commit, although it may have one.
        let is_head_known = self.is_synced()
            || attempted.is_present()
            || condition(&self.source, SYNCED)["reason"] == MODIFIED;
        let newer = known
            .iter()
            .skip_while(|it| it.id != applied.id())
            .nth(1)
            .filter(|_| !is_head_known);
        let targets = [
            (applied.url() == source.spec().url() && applied.id() != attempted.id())
                .then(|| Target::new(applied.resolved_ref(), applied.id())),
            attempted
                .is_present()
                .then(|| Target::new(attempted.resolved_ref(), attempted.id())),
            newer.map(|it| Target::new(&it.resolved_ref, &it.id)),
        ];
        targets
            .into_iter()
            .flatten()
            .map(|it| (it.clone(), self.progress(&it)))
            .collect()
    }

    fn progress(&self, commit: &Target) -> Progress {
        let (source, synced) = (Source::view(&self.source), condition(&self.source, SYNCED));
        let progress = if source.status().attempted_revision().id() == commit.id {
            let (reason, message) = (text(&synced["reason"]), text(&synced["message"]));
            let state = if DELAYS.contains(&reason) {
                Pending
            } else {
                Failure
            };
            Progress::new(
                state,
                reason,
                message.trim_start_matches(&format!("{}: ", commit.name())),
            )
        } else if source.status().revision().id() != commit.id {
            Progress::applying()
        } else if source.is_root() {
            return self.of_root(commit);
        } else if source.targets_hub() {
            Progress::new(Success, SYNCED, "applied to the hub")
        } else if synced["reason"] == MODIFIED {
            Progress::new(Failure, MODIFIED, "rolled back or edited on the hub")
        } else {
            self.of_clusters().unwrap_or_else(Progress::applying)
        };
        Progress {
            subscription: meta::name(&self.subscription).to_owned(),
            ..progress
        }
    }

    fn is_synced(&self) -> bool {
        condition(&self.source, SYNCED)["status"] == "True"
    }

    /// Returns the health of the applied commit, with the condition that explains it.
    fn health(&self) -> Option<(Health, &Value)> {
        if self.is_synced() {
            return Some((Health::of(&self.source), condition(&self.source, READY)));
        }
        // Now `Ready` only repeats why the Source is not synced.
        let applied = Source::view(&self.source).status().revision().rendered_digest();
        let (health, cause) = delivery(&self.subscription, &self.rollouts);
        (meta::annotation(&self.subscription, RENDERED_DIGEST) == Some(applied))
            .then(|| (health, cause.unwrap_or_default()))
    }

    /// Returns the Rollout, if its status is about the newest revision.
    fn rollout(&self) -> Option<&Value> {
        let newest = Name::current(&self.subscription)?.number;
        self.rollouts.iter().map(|it| &**it).find(|rollout| {
            let status = Rollout::view(rollout).status();
            status
                .target_version()
                .is_some_and(|it| status.revision_of(it).is_none_or(|it| it.number >= newest))
        })
    }

    fn of_clusters(&self) -> Option<Progress> {
        let ((health, cause), rollout) = (self.health()?, self.rollout().unwrap_or_default());
        let status = Subscription::view(&self.subscription).status();
        let total = status.binding_clusters().len();
        let is_rolling_out = matches!(
            Rollout::view(rollout).status().phase().known(),
            Some(RolloutPhase::Progressing | RolloutPhase::Paused)
        );
        match health {
            Health::Ready => Some(Progress::new(
                Success,
                reasons::AVAILABLE,
                format!("available in {total} of {total} clusters"),
            )),
            // A Rollout decides by its threshold whether failed clusters fail the commit.
            Health::Stalled if !is_rolling_out || cause["reason"] != reasons::NOT_AVAILABLE => {
                let mut progress = Progress::from_condition(Failure, cause);
                if let Some(first) = Rollout::view(rollout).status().failures().iter().next() {
                    progress.message += &format!("; {}: {}", first.cluster(), first.reason());
                }
                Some(progress)
            }
            Health::Stalled | Health::Reconciling if is_rolling_out => Some(of_waves(rollout)),
            Health::Stalled | Health::Reconciling => {
                // The Source's condition lags, and may still describe a Rollout that is complete.
                let cause = condition(&self.subscription, READY);
                let is_known = cause["status"] == "False"
                    && revisions::is_observed(&self.subscription)
                    && self.rollouts.is_empty() == rollout.is_null();
                let available = status.completed_releases().unwrap_or_default();
                let message = format!("{available} of {total} clusters; {}", text(&cause["message"]));
                is_known.then(|| Progress::new(Pending, PROGRESSING, message))
            }
        }
    }

    /// Counts a root's applications, and describes the one that most needs attention.
    fn of_root(&self, commit: &Target) -> Progress {
        let all = self
            .children
            .iter()
            .map(|it| (meta::name(&it.source), it.progress(commit)));
        let unready = Vec::from_iter(all.filter(|it| it.1.state != Success));
        let total = self.children.len() + self.suspended_children;
        let mut counts = format!(
            "{} of {total} applications available",
            self.children.len() - unready.len()
        );
        if self.suspended_children > 0 {
            counts += &format!(", {} suspended", self.suspended_children);
        }
        let worst = unready.into_iter().rev().max_by_key(|(_, it)| {
            (
                it.state == Failure,
                it.is_rollback(),
                it.reason == WAITING_FOR_APPROVAL,
                it.reason != APPLYING,
            )
        });
        // The root also waits for the applications that it deletes.
        let is_complete = Health::of(&self.source) == Health::Ready
            || !self.is_synced()
            || condition(&self.source, READY)["reason"] == SUSPENDED;
        match worst {
            Some((name, worst)) if worst.reason != APPLYING => Progress {
                message: format!("{counts}; {name}: {}", worst.message),
                ..worst
            },
            None if is_complete && !self.children.is_empty() => {
                Progress::new(Success, reasons::AVAILABLE, counts)
            }
            Some(_) | None => Progress::applying(),
        }
    }
}

fn of_waves(rollout: &Value) -> Progress {
    let (status, progressing) = (Rollout::view(rollout).status(), condition(rollout, PROGRESSING));
    let waves = status.waves();
    let (available, total) = waves
        .iter()
        .fold((0, 0), |sum, it| (sum.0 + it.available(), sum.1 + it.clusters()));
    let wave = status
        .current_wave()
        .map(|it| format!("wave {it} of {}, ", waves.len()));
    let counts = format!("{}{available} of {total} clusters", wave.unwrap_or_default());
    let reason = text(&progressing["reason"]);
    let obstacle = match reason {
        reasons::WAVE_STARTED | reasons::ROLLOUT_STARTED => {
            return Progress::new(Pending, PROGRESSING, counts);
        }
        WAITING_FOR_APPROVAL => "waiting for approval",
        reasons::WAITING_FOR_WINDOW => "waiting for a window",
        _ => text(&progressing["message"]),
    };
    Progress::new(Pending, reason, format!("{counts}; {obstacle}"))
}
