//! Assigns clusters to waves, updates them, and evaluates each wave.

use std::collections::BTreeMap;

use fleet_api::apps::Subscription;
use fleet_api::base_state::BaseState;
use fleet_api::rollouts::RolloutPhase::{Complete, Paused, Progressing};
use fleet_api::{labels, reasons, roots};
use jiff::Timestamp;
use machinery::json::items;
use machinery::meta;
use serde_json::json;

use super::member::{Member, Stage};
use super::reconciler::Reconciler;

use super::spec::{Selection, Wave};
use super::state::{Counts, WaveState};

/// On a Rollout: with `true`, a failed Job or step fails its cluster before the progress deadline.
pub const FAIL_FAST: &str = "apps.tombolo.io/fail-fast";
/// The maximum number of failed clusters that the status lists.
const MAX_FAILURES: usize = 10;
const UNREACHABLE_MESSAGE: &str = "the cluster stopped being ready after it got the new version";

/// Returns each wave's name and member indexes. The implicit last wave is omitted if it is empty.
pub(super) fn memberships(waves: &[Wave], members: &[Member], target: &str) -> Vec<(String, Vec<usize>)> {
    // A cluster without replicas does not test the version, so it sorts last. Among the rest, clusters that already
    // have the target come first, in the order of the waves that updated them. Otherwise a cluster that joins or
    // returns could take a place in a completed wave, where nothing waits for it. Then come those that can be updated.
    let mut remaining: Vec<usize> = (0..members.len()).collect();
    remaining.sort_by_key(|index| {
        let member = &members[*index];
        let is_updated = member.is_at(target);
        (
            member.idle_feeds,
            !is_updated,
            member.wave.filter(|_| is_updated),
            !is_updated && (!member.is_reachable || member.is_paused || member.disconnected_since.is_some()),
        )
    });
    let mut assigned = Vec::new();
    for wave in waves {
        let (mut taken, rest): (Vec<usize>, Vec<usize>) = remaining
            .iter()
            .partition(|index| wave.matches(&members[**index].cluster));
        remaining = rest;
        match wave.selection {
            Selection::Amount(amount) => {
                let count = amount.resolve(members.len()).min(taken.len());
                remaining.splice(0..0, taken.split_off(count));
            }
            Selection::Rest if taken.is_empty() && !assigned.is_empty() => continue,
            Selection::Selector(_) | Selection::Rest => {}
        }
        taken.sort_unstable();
        assigned.push((wave.name.clone(), taken));
    }
    assigned
}

impl Reconciler<'_> {
    pub(super) fn memberships(&self) -> Vec<(String, Vec<usize>)> {
        let target = self.state.target.as_deref().unwrap_or_default();
        memberships(&self.spec.waves, &self.members, target)
    }

    /// Returns whether the waves are those of a root, which has narrowed this application to some of its clusters.
    fn is_part_of_fleet(&self) -> bool {
        let subscribers = Subscription::view(self.view.subscription.unwrap_or_default())
            .spec()
            .subscribers();
        let mut expressions = subscribers
            .iter()
            .flat_map(|it| items(&it.cluster_affinity()["matchExpressions"]));
        meta::label(self.rollout, roots::ROOT).is_some()
            && !self.members.is_empty()
            && expressions.any(|it| it["key"] == labels::CLUSTER_ID)
    }

    /// Returns the index of a member's wave.
    pub(super) fn wave_of(&self, member: usize) -> Option<usize> {
        self.waves
            .iter()
            .position(|(_, members)| members.binary_search(&member).is_ok())
    }

    /// Returns a member's progress with a version.
    pub(super) fn stage(&self, member: usize, version: &str) -> Stage {
        if !self.members[member].is_at(version) {
            return Stage::Pending(String::new());
        }
        let known = self.stages.get(version).map(|stages| stages[member].clone());
        known.unwrap_or_else(|| Stage::Pending("the version cannot be read".to_owned()))
    }

    /// Returns when a member counts as failed, or `None` if it is not being waited for. The time starts over after a Job
    /// that has a deadline of its own.
    pub(super) fn deadline(&self, member: usize) -> Option<Timestamp> {
        let waiting = self.members[member].waiting_since?;
        let since = self.state.started.map_or(waiting, |started| started.max(waiting));
        let own = &self.members[member];
        if meta::annotation(self.rollout, FAIL_FAST) == Some("true")
            && own
                .descriptions
                .iter()
                .any(|it| it.state.version == own.version && it.state.notices.has_failed_step)
        {
            return Some(since);
        }
        let jobs_end = self.members[member]
            .descriptions
            .iter()
            .filter_map(|it| it.state.notices.jobs_end);
        jobs_end
            .fold(since, Ord::max)
            .checked_add(self.spec.progress_deadline)
            .ok()
    }

    /// Assigns a version to a member in memory. Its Base is patched when the plan is finished. `wave` is an index.
    pub(super) fn move_to(&mut self, member: usize, version: &str, wave: Option<usize>) {
        self.members[member].wave = wave.map(|index| index + 1);
        self.members[member].version = Some(version.to_owned());
        self.members[member].waiting_since = None;
        self.members[member].last_heartbeat = None;
        let has_checks = self.spec.waves.iter().any(|it| !it.checks.is_empty());
        self.members[member].updated_at = (has_checks && !self.members[member].is_paused).then(|| self.now());
        self.members[member].failed_check = None;
        self.track_waiting(member, version);
    }

    pub(super) fn is_available(&self, member: usize, version: &str) -> bool {
        self.members[member].is_reachable
            && matches!(self.stage(member, version), Stage::Available | Stage::Held)
    }

    /// Records when the wait for a member started, or clears that once it is available.
    fn track_waiting(&mut self, member: usize, version: &str) {
        let is_waiting = !self.members[member].is_paused && !self.is_available(member, version);
        let now = self.now();
        let waiting = &mut self.members[member].waiting_since;
        *waiting = is_waiting.then(|| waiting.unwrap_or(now));
    }

    /// Returns why a member is not available with a version.
    pub(super) fn problem(&self, member: usize, version: &str) -> Option<String> {
        match self.stage(member, version) {
            _ if !self.members[member].is_reachable => Some(UNREACHABLE_MESSAGE.to_owned()),
            Stage::Available | Stage::Held => None,
            Stage::Pending(reason) | Stage::Unavailable(reason) => Some(reason),
        }
    }

    /// Returns the members that failed with a version, and why.
    pub(super) fn failed(&self, version: &str) -> BTreeMap<usize, String> {
        let is_overdue = |member: &usize| {
            self.members[*member].is_at(version)
                && self
                    .deadline(*member)
                    .is_some_and(|deadline| deadline <= self.now())
        };
        let updated = self.members.iter().enumerate().filter(|it| it.1.is_at(version));
        let by_check = updated.filter_map(|(index, it)| Some((index, it.failed_check.clone()?)));
        (0..self.members.len())
            .filter(is_overdue)
            .filter_map(|member| Some((member, self.problem(member, version)?)))
            .chain(by_check)
            .chain((0..self.members.len()).filter_map(|it| Some((it, self.pull_failure(it, version)?))))
            .collect()
    }

    /// Returns when the failure threshold is exceeded if no member becomes available.
    pub(super) fn failure_time(&self, target: &str) -> Option<Timestamp> {
        if self.state.phase != Some(Progressing) || self.state.stable.as_deref() == Some(target) {
            return None;
        }
        let updated = Vec::from_iter((0..self.members.len()).filter(|it| self.members[*it].is_at(target)));
        let mut deadlines =
            Vec::from_iter(
                updated
                    .iter()
                    .filter_map(|member| match self.members[*member].failed_check {
                        Some(_) => self.state.started,
                        None => self.deadline(*member),
                    }),
            );
        deadlines.sort_unstable();
        let threshold = self.spec.failure_threshold;
        let failures = (1..=deadlines.len()).find(|it| threshold.is_exceeded_by(*it, updated.len()))?;
        Some(deadlines[failures - 1])
    }

    /// Tracks the progress deadlines of the members that have a version. Only a reachable cluster is given the target,
    /// so one that has it and is unreachable was lost afterwards. That counts against the version until the cluster's
    /// wave is complete.
    pub(super) fn track_all_waiting(&mut self, version: &str) {
        for (name, members) in self.waves.clone() {
            let mut states = self.state.waves.iter();
            let is_complete = states.any(|it| it.name == name && it.completed.is_some());
            for member in members {
                let it = &self.members[member];
                if !it.is_at(version) || (is_complete && !it.is_reachable) {
                    continue;
                }
                // A dependency may change between the assignment and the rendering, which is no failure of this version.
                if !it.is_rendered(version) && self.hold_for_dependency(member) {
                    self.members[member].waiting_since = None;
                } else {
                    self.track_waiting(member, version);
                }
            }
        }
        let deadlines: Vec<Timestamp> = (0..self.members.len())
            .filter(|member| self.members[*member].is_at(version))
            .filter_map(|member| self.deadline(member))
            .filter(|deadline| *deadline > self.now())
            .collect();
        deadlines.into_iter().for_each(|it| self.requeue_by(it));
    }

    pub(super) fn record_failures(&mut self, failed: &BTreeMap<usize, String>) {
        let examples = failed.iter().take(MAX_FAILURES);
        self.state.failures = examples
            .map(|(member, reason)| json!({"cluster": self.members[*member].name(), "reason": reason}))
            .collect();
        for (name, members) in &self.waves {
            if let Some(wave) = self.state.waves.iter_mut().find(|it| it.name == *name) {
                wave.counts.failed = members.iter().filter(|it| failed.contains_key(it)).count();
            }
        }
    }

    /// Runs the waves in order, up to the first that is not complete.
    pub(super) fn advance_waves(&mut self, target: &str, failed: &BTreeMap<usize, String>) {
        let waves = std::mem::take(&mut self.waves);
        self.state.waves = waves
            .iter()
            .map(|(name, _)| {
                let known = self.state.waves.iter().find(|it| it.name == *name);
                known.cloned().unwrap_or_else(|| WaveState {
                    name: name.clone(),
                    ..WaveState::default()
                })
            })
            .collect();
        let mut all_completed = true;
        for (index, (name, members)) in waves.iter().enumerate() {
            self.state.current_wave = Some(index + 1);
            let (paused, members): (Vec<usize>, Vec<usize>) =
                members.iter().partition(|it| self.members[**it].is_paused);
            let members = &members;
            let held = paused.iter().filter(|it| self.members[**it].is_held);
            let movable = &Vec::from_iter(members.iter().chain(held).copied());
            let has_nothing_left = self.is_part_of_fleet() && waves[index..].iter().all(|it| it.1.is_empty());
            let gate = self
                .hold_wave(index, movable, target)
                .filter(|_| !has_nothing_left);
            if let Some(gate) = gate.filter(|_| self.state.waves[index].completed.is_none()) {
                // A wave whose window closes may still complete, if only offline clusters are left.
                all_completed =
                    gate.reason != reasons::WAITING_FOR_APPROVAL && self.state.waves[index].started.is_some();
                self.wave_gate = Some(gate);
                if !all_completed {
                    break;
                }
            }
            if self.state.waves[index].started.is_none() {
                self.state.waves[index].started = Some(self.now());
                self.state.waves[index].completed = None;
                let note = format!("wave {name}: {} cluster(s)", members.len());
                self.emit(reasons::WAVE_STARTED, note);
            }
            self.move_wave(index, movable, target, failed);
            if self.state.waves[index].completed.is_some() {
                continue;
            }
            self.hold_reason = self
                .untested_reason(index, &paused, target)
                .filter(|_| members.is_empty());
            if self.hold_reason.is_some() {
                self.state.waves[index].available_since = None;
            }
            if self.hold_reason.is_some() || !self.is_completed(index, members, target, failed) {
                all_completed = false;
                break;
            }
            self.wave_gate = None;
            self.state.waves[index].completed = Some(self.now());
            self.emit(reasons::WAVE_COMPLETED, format!("wave {name} is complete"));
        }
        if all_completed {
            let state = &mut self.state;
            let before = state.stable.replace(target.to_owned());
            if before.is_some() {
                state.previous = before;
            }
            state.failed = None;
            state.phase = Some(Complete);
            let note = format!("{} completed all waves", self.view.title(target));
            self.emit(reasons::ROLLOUT_COMPLETE, note);
        }
        self.waves = waves;
    }

    /// Updates a wave's members, up to `maxConcurrent` at a time.
    fn move_wave(&mut self, index: usize, members: &[usize], target: &str, failed: &BTreeMap<usize, String>) {
        let limit = self
            .spec
            .max_concurrent
            .map_or(usize::MAX, |it| it.resolve(members.len()));
        let in_flight = |member: &&usize| {
            self.members[**member].is_at(target)
                && self.members[**member].waiting_since.is_some()
                && !failed.contains_key(*member)
        };
        let mut in_flight = members.iter().filter(in_flight).count();
        for member in members {
            let it = &self.members[*member];
            if it.is_at(target) || !it.is_reachable || it.base.is_none() || it.gate.is_some() {
                continue;
            }
            // Checking a dependency renders it, so without a free slot only a recorded wait is checked again.
            let was_waiting = it
                .base
                .as_ref()
                .is_some_and(|it| BaseState::of(it).waiting_for().is_some());
            let is_full = in_flight >= limit;
            let is_held = (was_waiting || !is_full) && self.hold_for_dependency(*member);
            if is_held || self.hold_disconnected(*member) || self.hold_for_images(*member) || is_full {
                continue;
            }
            self.move_to(*member, target, Some(index));
            if self.stage(*member, target) != Stage::Available {
                in_flight += 1;
            }
        }
    }

    /// Returns why a required wave of only paused clusters cannot be skipped: no other cluster has tried the version.
    fn untested_reason(&self, index: usize, paused: &[usize], target: &str) -> Option<String> {
        let wave = &self.spec.waves[index];
        let is_tested = self.members.iter().any(|it| it.is_at(target) && !it.is_paused);
        (!paused.is_empty() && !is_tested && !wave.is_optional).then(|| {
            if paused.iter().any(|it| self.members[*it].is_held) {
                return format!("wave {} would change its clusters ({}); see `tombolo recovery status`", wave.name, self.names(paused));
            }
            format!(
                "all clusters of wave {} are paused ({}), and no other has run this version; resume one, or set \
                 `optional: true` on the wave",
                wave.name,
                self.names(paused)
            )
        })
    }

    /// Returns why a required wave is blocked: none of its clusters can run the version.
    fn blocked_reason(
        &self,
        index: usize,
        members: &[usize],
        failed: &BTreeMap<usize, String>,
    ) -> Option<String> {
        let wave = self.spec.waves.get(index).filter(|it| !it.is_optional)?;
        let name = &wave.name;
        if members.is_empty() {
            // Matching clusters that are in an earlier wave have already run the version.
            let is_unmatched = matches!(wave.selection, Selection::Selector(_))
                && !self.is_part_of_fleet()
                && !self.members.iter().any(|it| wave.matches(&it.cluster));
            return is_unmatched.then(|| {
                format!(
                    "the clusterSelector of wave {name} matches none of the Subscription's {} cluster(s); correct it, or \
                     set `optional: true` on the wave",
                    self.members.len()
                )
            });
        }
        let target = self.state.target.as_deref().unwrap_or_default();
        let is_excluded = |member: &usize| {
            let it = &self.members[*member];
            failed.contains_key(member)
                || !(it.is_reachable || it.is_at(target))
                || self.stage(*member, target) == Stage::Held
        };
        members.iter().all(is_excluded).then(|| {
            if let Some((member, message)) = members
                .iter()
                .find_map(|it| Some((*it, self.members[*it].flux_hold()?)))
            {
                return format!("{message} ({})", self.members[member].name());
            }
            let remedy = match wave.selection {
                Selection::Rest => "add a last wave with `count: 100%` and `optional: true`",
                Selection::Selector(_) | Selection::Amount(_) => "set `optional: true` on the wave",
            };
            format!(
                "no cluster of wave {name} is available ({}); to go on without them, {remedy}",
                self.names(members)
            )
        })
    }

    /// Returns whether a wave is complete: all its clusters have been available for the success time. Tolerated
    /// failures are ignored, and so are clusters that were already offline, once the progress deadline has passed.
    ///
    /// For example, with `progressDeadline: 5m` and `successTime: 1m`, a wave with one offline cluster completes no
    /// sooner than 6 minutes after it started.
    fn is_completed(
        &mut self,
        index: usize,
        members: &[usize],
        target: &str,
        failed: &BTreeMap<usize, String>,
    ) -> bool {
        self.hold_reason = self.blocked_reason(index, members, failed);
        if self.hold_reason.is_some() {
            self.state.waves[index].available_since = None;
            return false;
        }
        if members.is_empty() {
            return true;
        }
        let started = self.state.waves[index].started.unwrap_or(self.now());
        let offline_deadline = started
            .checked_add(self.spec.progress_deadline)
            .unwrap_or(Timestamp::MAX);
        let (mut updated_members, mut has_offline) = (Vec::new(), false);
        for member in members {
            let it = &self.members[*member];
            if !it.is_reachable && !it.is_at(target) && !self.awaits_approval(*member) {
                has_offline = true;
            } else if !failed.contains_key(member) {
                updated_members.push(*member);
            }
        }
        let mut all_available = updated_members.iter().all(|it| self.is_available(*it, target));
        if has_offline && offline_deadline > self.now() {
            self.requeue_by(offline_deadline);
            all_available = false;
        }
        let now = self.now();
        let since = &mut self.state.waves[index].available_since;
        if !all_available {
            *since = None;
            return false;
        }
        let since = *since.get_or_insert(now);
        let until = since
            .checked_add(self.spec.waves[index].success_time)
            .unwrap_or(Timestamp::MAX);
        if until > now {
            self.requeue_by(until);
            for member in updated_members {
                self.members[member].last_heartbeat = None;
            }
            return false;
        }
        if self.spec.waves[index].success_time.is_zero() {
            return true;
        }
        // A cluster stays `Ready` for three missed heartbeats, so only a new one proves that it survived the success
        // time.
        updated_members.retain(|it| !self.members[*it].has_new_heartbeat());
        if !updated_members.is_empty() && self.waiting_for.is_none() {
            self.waiting_for = Some(format!("the next heartbeat of {}", self.names(&updated_members)));
        }
        updated_members.is_empty() && self.has_passed_checks(index)
    }

    /// Updates the cluster counts in the status.
    pub(super) fn update_counts(&mut self, target: &str) {
        let stages: Vec<Option<Stage>> = (0..self.members.len())
            .map(|member| {
                self.members[member]
                    .is_at(target)
                    .then(|| self.stage(member, target))
            })
            .collect();
        let phase = self.state.phase;
        let is_evaluated = matches!(phase, Some(Progressing | Paused));
        let failed = if is_evaluated {
            self.failed(target)
        } else {
            BTreeMap::new()
        };
        let old = std::mem::take(&mut self.state.waves);
        // Updating members may have changed the assignment to waves.
        self.waves = self.memberships();
        let mut updated = 0;
        self.state.waves = self
            .waves
            .iter()
            .map(|(name, members)| {
                let known = old.iter().find(|it| it.name == *name);
                let mut wave = known.cloned().unwrap_or_else(|| WaveState {
                    name: name.clone(),
                    ..WaveState::default()
                });
                let before = wave.counts.failed;
                wave.counts = Counts {
                    clusters: members.len(),
                    // Outside evaluation, the failed count keeps its last value.
                    failed: if is_evaluated { 0 } else { before },
                    ..Counts::default()
                };
                for member in members {
                    let counts = &mut wave.counts;
                    counts.unreachable += usize::from(!self.members[*member].is_reachable);
                    let version = self.members[*member].version.as_deref();
                    let is_serving = version.is_some_and(|it| self.stage(*member, it) == Stage::Available);
                    counts.serving += usize::from(is_serving && self.members[*member].is_reachable);
                    counts.failed += usize::from(failed.contains_key(member));
                    match stages[*member] {
                        Some(Stage::Available) => {
                            counts.updated += 1;
                            counts.available += 1;
                        }
                        Some(Stage::Unavailable(_)) => counts.updated += 1,
                        Some(Stage::Pending(_) | Stage::Held) | None => {}
                    }
                }
                updated += wave.counts.updated;
                wave
            })
            .collect();
        self.state.updated = Some((updated, self.members.len()));
        let total = self.waves.len();
        let is_stable = self.state.stable.as_deref() == Some(target);
        self.state.current_wave = if is_stable {
            Some(total)
        } else {
            Some(self.state.current_wave.unwrap_or(1).min(total))
        };
    }
}
