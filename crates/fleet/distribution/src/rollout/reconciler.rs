//! One reconcile of a Subscription's active Rollout.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fleet_api::authors::{APPROVED_BY, PAUSED_BY, REQUESTED_BY};
use fleet_api::base_state::BaseState;
use fleet_api::rollouts::RolloutPhase::{
    self, Complete, Failed, Paused, Progressing, RolledBack, RollingBack,
};
use fleet_api::{annotations, reasons, rollouts};
use jiff::Timestamp;
use machinery::meta;
use serde_json::{Value, json};

use super::gates::Gate;
use super::member::{Member, Stage};
use super::spec::{Amount, Spec};
use super::state::State;
use super::window::Closed;
use super::{Retained, View, baseline};
use crate::action::{Action, Next, Plan};
use crate::revision::version::{Index, Version};

/// The inputs and results of one reconcile.
pub(super) struct Reconciler<'a> {
    pub(super) view: &'a View<'a>,
    pub(super) rollout: &'a Value,
    pub(super) subscription: &'a Value,
    pub(super) spec: &'a Spec,
    pub(super) state: State,
    pub(super) members: Vec<Member>,
    /// The version of the current templates, or why it cannot be built or stored.
    pub(super) current: Result<Version, String>,
    /// The version that the first Rollout found in the clusters, if it differs from `current`. This reconcile stores
    /// it.
    pub(super) baseline: Option<Version>,
    /// Each member's stage for the versions in use, by version name.
    pub(super) stages: BTreeMap<String, Vec<Stage>>,
    /// Each wave's name and the indexes of its members.
    pub(super) waves: Vec<(String, Vec<usize>)>,
    /// Why the current wave is blocked.
    pub(super) hold_reason: Option<String>,
    /// The approval or window that the current wave is waiting for.
    pub(super) wave_gate: Option<Gate>,
    /// The state of the windows, by wave and cluster time zone.
    pub(super) closed_windows: BTreeMap<(usize, String), Option<Closed>>,
    /// For each wave whose checks have complete answers, up to when.
    pub(super) checked_until: BTreeMap<usize, Timestamp>,
    /// Why a check of the current wave has no complete answer.
    pub(super) check_problem: Option<String>,
    /// What the wave or the rollback is waiting for, if the counts do not show it.
    pub(super) waiting_for: Option<String>,
    pub(super) events: Vec<Action>,
    /// The latest time for the next reconcile.
    pub(super) requeue_at: Option<Timestamp>,
}

/// Plans the writes for a Rollout and returns what must be retained for it.
pub(super) fn reconcile(
    view: &View<'_>,
    rollout: &Value,
    subscription: &Value,
    spec: &Spec,
    plan: &mut Plan,
) -> Retained {
    let mut reconciler = Reconciler {
        view,
        rollout,
        subscription,
        spec,
        state: State::from_rollout(rollout),
        members: Member::all(subscription, view.bases, view.descriptions, view.cluster),
        current: Version::current(subscription, view.template, view.globalizations),
        baseline: None,
        stages: BTreeMap::new(),
        waves: Vec::new(),
        hold_reason: None,
        wave_gate: None,
        closed_windows: BTreeMap::new(),
        checked_until: BTreeMap::new(),
        check_problem: None,
        waiting_for: None,
        events: Vec::new(),
        requeue_at: None,
    };
    for member in &mut reconciler.members {
        member.disconnected_since = (view.disconnected_since)(meta::namespace(&member.cluster));
    }
    reconciler.forget_missing_versions();
    let secrets = reconciler.update_target();
    reconciler.handle_requests();
    reconciler.record_approval();
    reconciler.evaluate();
    reconciler.waves = reconciler.memberships();
    reconciler.advance();
    reconciler.update_conditions();
    reconciler.finish(secrets, plan)
}

impl Reconciler<'_> {
    fn index_of(&self, version: &str) -> Option<Index> {
        let mut in_memory = self.current.iter().chain(&self.baseline);
        match in_memory.find(|it| it.name() == version) {
            Some(known) => Some(known.index().clone()),
            None => Index::load(version, self.subscription, &|it| self.view.secret(it)).ok(),
        }
    }

    fn evaluate(&mut self) {
        let assigned = self.members.iter().map(|it| &it.version);
        for version in BTreeSet::from_iter(assigned.chain([&self.state.target, &self.state.stable]).flatten())
        {
            if let Some(index) = self.index_of(version) {
                let member_stages = self.members.iter().map(|it| it.stage(version, &index)).collect();
                self.stages.insert(version.clone(), member_stages);
            }
        }
    }

    pub(super) fn warn(&mut self, reason: &str, note: String) {
        self.events.push(Action::warning(self.rollout, reason, note));
    }

    pub(super) fn emit(&mut self, reason: &str, note: String) {
        self.events.push(Action::normal(self.rollout, reason, note));
    }

    /// Forgets versions whose Secrets were deleted, because they cannot be rolled back to. An unknown target belongs to
    /// another Subscription, so it resets the state.
    fn forget_missing_versions(&mut self) {
        if let Some(target) = &self.state.target
            && self.index_of(target).is_none()
        {
            self.state = std::mem::take(&mut self.state).reset();
        }
        for is_stable in [true, false] {
            let state = &mut self.state;
            let slot = if is_stable {
                &mut state.stable
            } else {
                &mut state.previous
            };
            let Some(version) = slot.take() else {
                continue;
            };
            if self.index_of(&version).is_none() {
                let note = format!(
                    "cannot roll back to {}: its Secrets were deleted",
                    self.view.title(&version)
                );
                self.warn(reasons::ROLLOUT_BLOCKED, note);
            } else if is_stable {
                self.state.stable = Some(version);
            } else {
                self.state.previous = Some(version);
            }
        }
    }

    /// Makes the current content the target if it is new. Returns the Secrets to create for it.
    fn update_target(&mut self) -> Vec<Value> {
        let Ok(current) = &self.current else {
            return Vec::new();
        };
        let name = current.name().to_owned();
        let is_new = self.state.target.as_deref() != Some(&name);
        // There is nothing to roll out until a cluster is bound.
        if is_new && self.state.target.is_none() && self.members.is_empty() {
            return Vec::new();
        }
        let exists = |secret: &str| self.view.secret(secret).is_some();
        let mut secrets = match current.secrets(self.view.reserved_namespace, self.subscription, &exists) {
            Ok(secrets) => secrets,
            Err(too_large) => {
                self.current = Err(too_large.to_string());
                return Vec::new();
            }
        };
        if !is_new {
            return secrets;
        }
        // Content delivered before the first Rollout is either the target already or the version to roll back to.
        let is_first = self.state.target.is_none() && self.members.iter().all(|it| it.version.is_none());
        let running =
            is_first.then(|| baseline::running_version(self.view, self.subscription, &self.members, current));
        let running = running.flatten();
        let is_everywhere = self.members.iter().all(|it| !it.descriptions.is_empty());
        let adopted = is_everywhere && running.as_ref().is_some_and(|it| it.name() == name);
        if let Some(baseline) = running.as_ref().filter(|it| it.name() != name) {
            let is_stored =
                |secret: &str| exists(secret) || secrets.iter().any(|it| meta::name(it) == secret);
            // A version that is too large to store cannot be a rollback target.
            if let Ok(pieces) = baseline.secrets(self.view.reserved_namespace, self.subscription, &is_stored)
            {
                self.state.stable = Some(baseline.name().to_owned());
                secrets.extend(pieces);
                self.baseline = Some(baseline.clone());
            }
        }
        let has_no_baseline =
            is_first && running.is_none() && self.members.iter().any(|it| !it.descriptions.is_empty());
        let state = &mut self.state;
        state.target = Some(name.clone());
        state.begin(self.view.now);
        if state.failed.as_ref() == Some(&name) {
            state.failed = None;
        }
        let total = self.members.len();
        let note = if adopted {
            state.phase = Some(Complete);
            state.stable = Some(name.clone());
            format!("{total} cluster(s) already have {}", self.view.title(&name))
        } else {
            state.phase = Some(Progressing);
            let suffix = if has_no_baseline {
                "; rollback is not possible because the clusters do not share one version"
            } else {
                ""
            };
            format!(
                "rolling out {} to {total} cluster(s){suffix}",
                self.view.title(&name)
            )
        };
        self.emit(reasons::ROLLOUT_STARTED, note);
        secrets
    }

    /// Such as ` by alice`, if the Rollout names the author of a request in this annotation.
    pub(super) fn by(&self, key: &str) -> String {
        meta::annotation(self.rollout, key)
            .map(|it| format!(" by {it}"))
            .unwrap_or_default()
    }

    /// Handles the undo and retry annotations.
    fn handle_requests(&mut self) {
        let requested = |key: &str| meta::annotation(self.rollout, key).map(str::to_owned);
        let Some(phase) = self.state.phase else {
            return;
        };
        if let Some(version) = requested(annotations::UNDO)
            && self.state.target.as_ref() == Some(&version)
            && !matches!(phase, RollingBack | RolledBack)
        {
            let stable = self.state.stable.clone();
            let is_complete = stable.as_ref() == Some(&version);
            let rollback_to = if is_complete {
                self.state.previous.clone()
            } else {
                stable
            };
            match rollback_to.filter(|it| self.index_of(it).is_some()) {
                None => self.warn(
                    reasons::ROLLOUT_BLOCKED,
                    format!(
                        "there is no version before {} to roll back to",
                        self.view.title(&version)
                    ),
                ),
                Some(rollback_to) => {
                    if is_complete {
                        self.state.previous = None;
                    }
                    self.state.stable = Some(rollback_to);
                    let user = meta::annotation(self.rollout, REQUESTED_BY).unwrap_or("a user");
                    self.roll_back(&format!("requested by {user}"));
                }
            }
            return;
        }
        if let Some(version) = requested(annotations::RETRY)
            && self.state.failed.as_ref() == Some(&version)
            && self.state.target.as_ref() == Some(&version)
        {
            self.state.failed = None;
            self.state.phase = Some(Progressing);
            self.state.begin(self.view.now);
            self.members.iter_mut().for_each(|it| it.failed_check = None);
            let author =
                meta::annotation(self.rollout, REQUESTED_BY).map(|it| format!(", as {it} requested"));
            let note = format!(
                "retrying {}{}",
                self.view.title(&version),
                author.unwrap_or_default()
            );
            self.emit(reasons::ROLLOUT_STARTED, note);
        }
    }

    fn roll_back(&mut self, cause: &str) {
        let state = &mut self.state;
        state.failed.clone_from(&state.target);
        state.phase = Some(RollingBack);
        let version = |it: &Option<String>| self.view.title(it.as_deref().unwrap_or_default());
        let note = format!(
            "rolling back all clusters from {} to {}: {cause}",
            version(&state.target),
            version(&state.stable)
        );
        self.warn(reasons::ROLLING_BACK, note);
    }

    pub(super) fn now(&self) -> Timestamp {
        self.view.now
    }

    /// Schedules the next reconcile no later than `time`.
    pub(super) fn requeue_by(&mut self, time: Timestamp) {
        self.requeue_at = Some(self.requeue_at.map_or(time, |requeue_at| requeue_at.min(time)));
    }

    /// Advances the state by one step and updates the clusters that are due.
    fn advance(&mut self) {
        let (Some(target), Some(mut phase)) = (self.state.target.clone(), self.state.phase) else {
            return;
        };
        let is_stable = self.state.stable.as_ref() == Some(&target);
        if matches!(phase, Progressing | Paused) {
            let desired = if self.spec.paused && !is_stable {
                Paused
            } else {
                Progressing
            };
            if desired != phase {
                let note = if desired == Paused {
                    format!("paused{}", self.by(PAUSED_BY))
                } else {
                    "resumed".to_owned()
                };
                self.emit(reasons::ROLLOUT_PAUSED, note);
            }
            phase = desired;
            self.state.phase = Some(phase);
        }
        if phase == Progressing && !is_stable {
            self.track_all_waiting(&target);
            self.run_checks(&target);
            let failed = self.failed(&target);
            let has_tried = |(index, it): &(usize, &Member)| it.is_at(&target) || failed.contains_key(index);
            let updated = self.members.iter().enumerate().filter(has_tried).count();
            self.record_failures(&failed);
            if self.spec.failure_threshold.is_exceeded_by(failed.len(), updated) {
                self.fail(failed.len());
            } else if self.current.is_ok() && !self.members.is_empty() {
                self.advance_waves(&target, &failed);
            }
        } else if phase == Paused {
            self.track_all_waiting(&target);
        }
        self.converge_on_stable(&target);
        self.assign_stable();
        self.update_counts(&target);
        self.track_pulls(&target);
        self.state.fails_at = self.failure_time(&target);
    }

    /// If all clusters must run the stable version, moves them to it immediately, without waves. A rollback is finished
    /// when every moved cluster is available.
    fn converge_on_stable(&mut self, target: &str) {
        let (Some(stable), Some(phase)) = (self.state.stable.clone(), self.state.phase) else {
            return;
        };
        let moves_all = match phase {
            RollingBack | RolledBack | Complete => true,
            Progressing => stable == target,
            Paused | Failed => false,
        };
        let is_finished = matches!(phase, Complete | RolledBack);
        for member in 0..self.members.len() {
            // A cluster that was offline throughout never received the version that is being rolled back.
            let it = &self.members[member];
            let mut is_exempt = !it.is_reachable && it.waiting_since.is_none() && !it.has_observed();
            if moves_all && !it.is_at(&stable) && !(phase == Complete && self.hold_latecomer(member)) {
                self.move_to(member, &stable, self.wave_of(member).filter(|_| stable == target));
            } else {
                is_exempt = self.is_available(member, &stable);
            }
            if is_finished || is_exempt {
                self.members[member].waiting_since = None;
            }
        }
        if is_finished || !moves_all {
            return;
        }
        let is_behind = |member: &usize| {
            let it = &self.members[*member];
            it.base.is_none() || it.waiting_since.is_some()
        };
        let behind: Vec<usize> = (0..self.members.len()).filter(is_behind).collect();
        if let Some(first) = behind.first() {
            let (name, cause) = (self.members[*first].name(), self.problem(*first, &stable));
            let more = match behind.len() - 1 {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            self.waiting_for = Some(format!("{name} ({}){more}", cause.unwrap_or_default()));
            return;
        }
        let note = format!("all clusters are rolled back to {}", self.view.title(&stable));
        if phase == RollingBack {
            self.state.phase = Some(RolledBack);
            self.emit(reasons::ROLLED_BACK, note);
        } else {
            self.state.phase = Some(Complete);
            self.state.failed = None;
            self.emit(reasons::ROLLOUT_COMPLETE, note);
        }
    }

    /// Assigns the stable version to clusters that have none, or have an earlier failed one, until their wave starts.
    fn assign_stable(&mut self) {
        let Some(stable) = self.state.stable.clone() else {
            return;
        };
        let failed_version = self
            .state
            .failed
            .clone()
            .filter(|it| self.state.target.as_ref() != Some(it));
        let progressing = self.state.phase == Some(Progressing);
        for member in &mut self.members {
            let has_failed_version =
                progressing && failed_version.is_some() && member.version == failed_version;
            if member.version.is_none() || has_failed_version {
                member.version = Some(stable.clone());
                member.waiting_since = None;
            }
        }
    }

    fn fail(&mut self, failed: usize) {
        let allowed = match self.spec.failure_threshold {
            Amount::Count(count) => count.to_string(),
            Amount::Percent(percent) => format!("{percent}%"),
        };
        let examples: Vec<String> = self
            .state
            .failures
            .iter()
            .map(fleet_api::rollouts::ClusterFailure::view)
            .map(|it| format!("{}: {}", it.cluster(), it.reason()))
            .collect();
        let cause = format!(
            "{failed} cluster(s) failed (threshold {allowed}): {}",
            examples.join("; ")
        );
        let (state, view, rollout) = (&mut self.state, self.view, self.rollout);
        state.set_condition(
            view,
            rollout,
            reasons::HEALTHY,
            false,
            reasons::CLUSTERS_FAILED,
            &cause,
        );
        let rollback_to = self.state.stable.clone().filter(|it| self.index_of(it).is_some());
        if self.spec.rolls_back && rollback_to.is_some() {
            self.roll_back(&cause);
            return;
        }
        self.state.failed.clone_from(&self.state.target);
        self.state.phase = Some(Failed);
        let suffix = if self.spec.rolls_back {
            "; there is no version to roll back to"
        } else {
            ""
        };
        self.warn(reasons::ROLLOUT_FAILED, format!("{cause}{suffix}"));
    }

    /// Appends the writes to the plan, in order.
    fn finish(self, secrets: Vec<Value>, plan: &mut Plan) -> Retained {
        let Self {
            view,
            rollout,
            state,
            members,
            current,
            baseline,
            events,
            requeue_at,
            ..
        } = self;
        for object in secrets {
            plan.push(Action::Create {
                resource: fleet_api::kubernetes::SECRETS,
                object,
            });
        }
        if let Some(write) = state.status_patch(view, rollout) {
            plan.push(write);
        }
        let requested = [
            annotations::UNDO,
            annotations::RETRY,
            annotations::APPROVE,
            APPROVED_BY,
            REQUESTED_BY,
        ];
        let requested = requested
            .into_iter()
            .filter(|key| meta::annotation(rollout, key).is_some());
        let cleared: serde_json::Map<String, Value> =
            requested.map(|key| (key.to_owned(), Value::Null)).collect();
        if state.phase.is_some() && !cleared.is_empty() {
            let patch = json!({"metadata": {"annotations": cleared}});
            plan.push(Action::patch(&rollouts::ROLLOUTS, rollout, patch));
        }
        for member in &members {
            if let Some(write) = member.base_patch() {
                plan.push(write);
            }
        }
        for event in events {
            plan.push(event);
        }
        for request in members.iter().filter_map(Member::heartbeat_request) {
            plan.push(request);
        }
        if let Some(requeue_at) = requeue_at {
            let delay = requeue_at.duration_since(view.now);
            plan.next = Next::RequeueAfter(Duration::try_from(delay).unwrap_or_default());
        } else if let Err(cause) = &current {
            plan.next = Next::Blocked(cause.clone());
        }
        let referenced = [&state.target, &state.stable, &state.previous, &state.failed];
        let mut retained = Retained::default();
        retained
            .versions
            .extend(referenced.into_iter().flatten().cloned());
        retained
            .versions
            .extend(members.iter().filter_map(|it| it.version.clone()));
        // The Bases of unbound clusters keep their versions.
        let bound: BTreeSet<&str> = members
            .iter()
            .filter_map(|it| Some(meta::uid(it.base.as_ref()?)))
            .collect();
        let others = view.bases.iter().filter(|it| !bound.contains(meta::uid(it)));
        let others = others.filter_map(|it| BaseState::of(it).version());
        retained.versions.extend(others.map(str::to_owned));
        if let Ok(current) = &current {
            retained
                .secrets
                .extend(current.index().secret_names(current.name()));
        }
        if let Some(baseline) = &baseline {
            retained
                .secrets
                .extend(baseline.index().secret_names(baseline.name()));
        }
        retained
    }
}

/// Returns whether a Rollout stays in this phase until a user acts.
pub fn is_final(phase: RolloutPhase) -> bool {
    match phase {
        Complete | Failed | RolledBack => true,
        Progressing | Paused | RollingBack => false,
    }
}
