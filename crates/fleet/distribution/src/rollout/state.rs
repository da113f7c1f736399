//! A Rollout's progress, as stored in its status.

use fleet_api::kstatus::Health;
use fleet_api::reasons;
use fleet_api::revisions::Name;
use fleet_api::rollouts::{ClusterPull, VersionRevision};
use fleet_api::rollouts::{ROLLOUTS, Rollout, RolloutPhase, WaveStatusView};
use fleet_api::view::unsigned;
use jiff::Timestamp;
use machinery::{conditions, meta};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

use super::View;
use crate::action::{Action, replacing};

/// The progress of one wave.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct WaveState {
    pub(super) name: String,
    pub(super) approved: Option<Timestamp>,
    pub(super) approved_by: Option<String>,
    pub(super) started: Option<Timestamp>,
    pub(super) available_since: Option<Timestamp>,
    pub(super) checked_since: Option<Timestamp>,
    pub(super) completed: Option<Timestamp>,
    pub(super) counts: Counts,
}

/// The cluster counts of a wave.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Counts {
    pub(super) clusters: usize,
    pub(super) pulled: Option<usize>,
    pub(super) updated: usize,
    pub(super) available: usize,
    pub(super) serving: usize,
    pub(super) failed: usize,
    pub(super) unreachable: usize,
}

/// A Rollout's status.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct State {
    pub(super) phase: Option<RolloutPhase>,
    pub(super) target: Option<String>,
    pub(super) stable: Option<String>,
    pub(super) previous: Option<String>,
    pub(super) failed: Option<String>,
    pub(super) started: Option<Timestamp>,
    /// Each reconcile computes it anew.
    pub(super) fails_at: Option<Timestamp>,
    pub(super) waves: Vec<WaveState>,
    /// The number of the current wave, starting at 1.
    pub(super) current_wave: Option<usize>,
    /// The number of clusters with the target version, and of all clusters.
    pub(super) updated: Option<(usize, usize)>,
    pub(super) failures: Vec<Value>,
    /// Each reconcile computes them anew.
    pub(super) pulls: Vec<ClusterPull>,
    conditions: Vec<Value>,
}

impl State {
    pub(super) fn from_rollout(rollout: &Value) -> Self {
        let status = Rollout::view(rollout).status();
        Self {
            phase: status.phase().known(),
            target: status.target_version().map(str::to_owned),
            stable: status.stable_version().map(str::to_owned),
            previous: status.previous_version().map(str::to_owned),
            failed: status.failed_version().map(str::to_owned),
            started: time(status.started_at()),
            fails_at: None,
            waves: status.waves().iter().map(WaveState::new).collect(),
            current_wave: unsigned(status.current_wave()),
            updated: status.updated().and_then(|it| {
                let (updated, total) = it.split_once('/')?;
                Some((updated.parse().ok()?, total.parse().ok()?))
            }),
            failures: status.failures().as_slice().to_vec(),
            pulls: Vec::new(),
            conditions: status.conditions().as_slice().to_vec(),
        }
    }

    /// Restarts from the first wave.
    pub(super) fn begin(&mut self, now: Timestamp) {
        self.started = Some(now);
        self.waves.clear();
        self.failures.clear();
        self.current_wave = None;
    }

    /// Clears everything except the conditions.
    pub(super) fn reset(self) -> Self {
        Self {
            conditions: self.conditions,
            ..Self::default()
        }
    }

    pub(super) fn set_condition(
        &mut self,
        view: &View<'_>,
        rollout: &Value,
        kind: &str,
        status: bool,
        reason: &str,
        message: &str,
    ) {
        let new = json!({
            "type": kind, "status": if status { "True" } else { "False" }, "reason": reason, "message": message,
            "observedGeneration": meta::generation(rollout), "lastTransitionTime": conditions::time(view.now),
        });
        self.conditions = conditions::merge(&self.conditions, new.clone());
        if kind == reasons::PROGRESSING {
            let health = match reason {
                reasons::ROLLOUT_COMPLETE => Health::Ready,
                reasons::ROLLOUT_FAILED
                | reasons::ROLLING_BACK
                | reasons::ROLLED_BACK
                | reasons::INVALID_ROLLOUT
                | reasons::ANOTHER_ROLLOUT => Health::Stalled,
                _ => Health::Reconciling,
            };
            health.set(&mut self.conditions, &new, meta::generation(rollout), view.now);
        }
    }

    /// Returns a condition's message.
    pub(super) fn message(&self, kind: &str) -> &str {
        let found = self.conditions.iter().find(|it| it["type"] == kind);
        found.and_then(|it| it["message"].as_str()).unwrap_or_default()
    }

    /// Returns the patch that writes this state to the Rollout's status, or `None` if it is up to date.
    pub(super) fn status_patch(&self, view: &View<'_>, rollout: &Value) -> Option<Action> {
        let desired = self.to_value(view, rollout);
        let current = &rollout["status"];
        if *current == desired {
            return None;
        }
        Some(Action::patch_status(
            &ROLLOUTS,
            rollout,
            replacing(current, &desired),
        ))
    }

    fn to_value(&self, view: &View<'_>, rollout: &Value) -> Value {
        let Self {
            phase,
            target,
            stable,
            previous,
            failed,
            started,
            fails_at,
            waves,
            current_wave,
            updated,
            failures,
            pulls,
            conditions,
        } = self;
        let waves: Vec<Value> = waves.iter().map(WaveState::to_value).collect();
        let versions = BTreeSet::from_iter([target, stable, previous, failed].into_iter().flatten());
        let revisions = Vec::from_iter(versions.into_iter().filter_map(|version| {
            let Name { number, commit } = view.revision_of(version)?;
            Some(json!(VersionRevision {
                version: version.clone(),
                number,
                commit
            }))
        }));
        let non_empty = |list: &[Value]| (!list.is_empty()).then(|| json!(list));
        let fields = [
            ("observedGeneration", Some(json!(meta::generation(rollout)))),
            ("phase", phase.map(|it| json!(it.as_str()))),
            ("targetVersion", target.as_ref().map(|it| json!(it))),
            ("stableVersion", stable.as_ref().map(|it| json!(it))),
            ("previousVersion", previous.as_ref().map(|it| json!(it))),
            ("failedVersion", failed.as_ref().map(|it| json!(it))),
            ("revisions", non_empty(&revisions)),
            ("startedAt", started.map(|it| json!(conditions::time(it)))),
            ("failsAt", fails_at.map(|it| json!(conditions::time(it)))),
            ("currentWave", current_wave.map(|it| json!(it))),
            (
                "wave",
                current_wave.map(|it| json!(format!("{it}/{}", waves.len()))),
            ),
            (
                "updated",
                updated.map(|(count, total)| json!(format!("{count}/{total}"))),
            ),
            ("waves", non_empty(&waves)),
            ("failures", non_empty(failures)),
            ("pulls", (!pulls.is_empty()).then(|| json!(pulls))),
            ("conditions", non_empty(conditions)),
        ];
        Value::Object(present_fields(fields))
    }
}

impl WaveState {
    fn new(wave: WaveStatusView<'_>) -> Self {
        let count = |number: i64| unsigned(number).unwrap_or(0);
        Self {
            name: wave.name().to_owned(),
            approved: time(wave.approved_at()),
            approved_by: wave.approved_by().map(str::to_owned),
            started: time(wave.started_at()),
            available_since: time(wave.available_since()),
            checked_since: time(wave.checked_since()),
            completed: time(wave.completed_at()),
            counts: Counts {
                clusters: count(wave.clusters()),
                pulled: unsigned(wave.pulled()),
                updated: count(wave.updated()),
                available: count(wave.available()),
                serving: count(wave.serving().unwrap_or(0)),
                failed: count(wave.failed()),
                unreachable: count(wave.unreachable()),
            },
        }
    }

    fn to_value(&self) -> Value {
        let Self {
            name,
            approved,
            approved_by,
            started,
            available_since,
            checked_since,
            completed,
            counts,
        } = self;
        let Counts {
            clusters,
            pulled,
            updated,
            available,
            serving,
            failed,
            unreachable,
        } = counts;
        let timestamp = |time: &Option<Timestamp>| time.map(|it| json!(conditions::time(it)));
        Value::Object(present_fields([
            ("name", Some(json!(name))),
            ("clusters", Some(json!(clusters))),
            ("pulled", pulled.map(|it| json!(it))),
            ("updated", Some(json!(updated))),
            ("available", Some(json!(available))),
            ("serving", Some(json!(serving))),
            ("failed", Some(json!(failed))),
            ("unreachable", Some(json!(unreachable))),
            ("approvedAt", timestamp(approved)),
            ("approvedBy", approved_by.as_ref().map(|it| json!(it))),
            ("startedAt", timestamp(started)),
            ("availableSince", timestamp(available_since)),
            ("checkedSince", timestamp(checked_since)),
            ("completedAt", timestamp(completed)),
        ]))
    }
}

fn present_fields<const N: usize>(fields: [(&str, Option<Value>); N]) -> Map<String, Value> {
    let present = fields
        .into_iter()
        .filter_map(|(key, value)| Some((key.to_owned(), value?)));
    present.collect()
}

fn time(text: Option<&str>) -> Option<Timestamp> {
    text?.parse().ok()
}
