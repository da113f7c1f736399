//! The waves of a pass: who is in which, who moves, and what came of it.

use std::collections::BTreeMap;

use api::reasons;
use api::rollouts::RolloutPhase::{Complete, Paused, Progressing};
use jiff::Timestamp;
use serde_json::json;

use super::member::{Member, Stage};
use super::pass::Pass;
use super::short;
use super::spec::{Choice, Wave};
use super::state::{Counts, WaveState};

/// How many clusters that failed are named.
const EXAMPLES: usize = 10;
/// The problem of a cluster that went silent.
const SILENT: &str = "the cluster stopped being ready after it got the new version";

/// Which members are in which wave. One without members is left out if it is the implicit last.
pub(super) fn memberships(waves: &[Wave], members: &[Member], target: &str) -> Vec<(String, Vec<usize>)> {
    // Who runs no replica proves nothing, and comes last. Among equals those that have the target already come first, so
    // that nobody who joins takes their places, and then those that can be reached.
    let mut left: Vec<usize> = (0..members.len()).collect();
    left.sort_by_key(|place| {
        let member = &members[*place];
        let is_updated = member.is_at(target);
        (member.idle, !is_updated, !is_updated && !member.is_reachable)
    });
    let mut found = Vec::new();
    for wave in waves {
        let (mut taken, rest): (Vec<usize>, Vec<usize>) = left
            .iter()
            .partition(|place| wave.takes(&members[**place].cluster));
        left = rest;
        match wave.choice {
            Choice::Amount(amount) => {
                let many = amount.of(members.len()).min(taken.len());
                left.splice(0..0, taken.split_off(many));
            }
            Choice::Rest if taken.is_empty() && !found.is_empty() => continue,
            Choice::Selector(_) | Choice::Rest => {}
        }
        taken.sort_unstable();
        found.push((wave.name.clone(), taken));
    }
    found
}

impl Pass<'_> {
    pub(super) fn memberships(&self) -> Vec<(String, Vec<usize>)> {
        let target = self.state.target.as_deref().unwrap_or_default();
        memberships(&self.spec.waves, &self.members, target)
    }

    /// How far a member is with a version.
    pub(super) fn stage(&self, member: usize, version: &str) -> Stage {
        if !self.members[member].is_at(version) {
            return Stage::Coming(String::new());
        }
        let known = self.judged.get(version).map(|stages| stages[member].clone());
        known.unwrap_or_else(|| Stage::Coming("the version cannot be read".to_owned()))
    }

    /// From when a member counts as failed; `None` if it is not waited for.
    fn deadline(&self, member: usize) -> Option<Timestamp> {
        let waiting = self.members[member].waiting?;
        let since = self.state.started.map_or(waiting, |started| started.max(waiting));
        since.checked_add(self.spec.progress_deadline).ok()
    }

    /// Moves a member to a version, in the plan's eyes.
    pub(super) fn move_to(&mut self, member: usize, version: &str) {
        self.members[member].has = Some(version.to_owned());
        self.members[member].waiting = None;
        self.members[member].last_heartbeat = None;
        self.wait_for(member, version);
    }

    pub(super) fn is_available(&self, member: usize, version: &str) -> bool {
        self.members[member].is_reachable && self.stage(member, version) == Stage::Available
    }

    /// Notes since when a member is waited for, and that it is not.
    fn wait_for(&mut self, member: usize, version: &str) {
        let (waits, now) = (!self.is_available(member, version), self.now());
        let waiting = &mut self.members[member].waiting;
        *waiting = waits.then(|| waiting.unwrap_or(now));
    }

    /// Why a member is not available with a version.
    pub(super) fn problem(&self, member: usize, version: &str) -> Option<String> {
        match self.stage(member, version) {
            _ if !self.members[member].is_reachable => Some(SILENT.to_owned()),
            Stage::Available => None,
            Stage::Coming(why) | Stage::Unavailable(why) => Some(why),
        }
    }

    /// The members that failed with a version, and why.
    pub(super) fn failed(&self, version: &str) -> BTreeMap<usize, String> {
        let late = |member: &usize| {
            self.members[*member].is_at(version)
                && self
                    .deadline(*member)
                    .is_some_and(|deadline| deadline <= self.now())
        };
        (0..self.members.len())
            .filter(late)
            .filter_map(|member| Some((member, self.problem(member, version)?)))
            .collect()
    }

    /// Only a reachable cluster is given the target, so one that has it and is unreachable went silent afterwards. That
    /// counts against the version until the cluster's wave is complete.
    pub(super) fn wait_for_all(&mut self, version: &str) {
        for (name, members) in self.waves.clone() {
            let mut states = self.state.waves.iter();
            let is_complete = states.any(|it| it.name == name && it.completed.is_some());
            for member in members {
                let it = &self.members[member];
                if it.is_at(version) && (it.is_reachable || !is_complete) {
                    self.wait_for(member, version);
                }
            }
        }
        let deadlines: Vec<Timestamp> = (0..self.members.len())
            .filter(|member| self.members[*member].is_at(version))
            .filter_map(|member| self.deadline(member))
            .filter(|deadline| *deadline > self.now())
            .collect();
        deadlines.into_iter().for_each(|it| self.look_at(it));
    }

    pub(super) fn note_failures(&mut self, failed: &BTreeMap<usize, String>) {
        let examples = failed.iter().take(EXAMPLES);
        self.state.failures = examples
            .map(|(member, why)| json!({"cluster": self.members[*member].name(), "reason": why}))
            .collect();
        for (name, members) in &self.waves {
            if let Some(wave) = self.state.waves.iter_mut().find(|it| it.name == *name) {
                wave.counts.failed = members.iter().filter(|it| failed.contains_key(it)).count();
            }
        }
    }

    /// Wave by wave.
    pub(super) fn go_on(&mut self, target: &str, failed: &BTreeMap<usize, String>) {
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
        let mut is_through = true;
        for (place, (name, members)) in waves.iter().enumerate() {
            self.state.current_wave = Some(place + 1);
            if self.state.waves[place].started.is_none() {
                self.state.waves[place].started = Some(self.now());
                self.state.waves[place].completed = None;
                let note = format!("wave {name}: {} cluster(s)", members.len());
                self.note(reasons::WAVE_STARTED, note);
            }
            self.move_wave(members, target, failed);
            if self.state.waves[place].completed.is_some() {
                continue;
            }
            if !self.is_completed(place, members, target, failed) {
                is_through = false;
                break;
            }
            self.state.waves[place].completed = Some(self.now());
            self.note(reasons::WAVE_COMPLETED, format!("wave {name} is complete"));
        }
        if is_through {
            let state = &mut self.state;
            let before = state.stable.replace(target.to_owned());
            if before.is_some() {
                state.previous = before;
            }
            state.failed = None;
            state.phase = Some(Complete);
            let note = format!("version {} completed all waves", short(target));
            self.note(reasons::ROLLOUT_COMPLETE, note);
        }
        self.waves = waves;
    }

    /// Moves as many members of a wave as may be on their way at a time.
    fn move_wave(&mut self, members: &[usize], target: &str, failed: &BTreeMap<usize, String>) {
        let limit = self
            .spec
            .max_concurrent
            .map_or(usize::MAX, |it| it.of(members.len()));
        let on_the_way = |member: &&usize| {
            self.members[**member].is_at(target)
                && self.members[**member].waiting.is_some()
                && !failed.contains_key(*member)
        };
        let mut on_the_way = members.iter().filter(on_the_way).count();
        for member in members {
            let it = &self.members[*member];
            if it.is_at(target) || !it.is_reachable || it.base.is_none() {
                continue;
            }
            if on_the_way >= limit {
                break;
            }
            self.move_to(*member, target);
            if self.stage(*member, target) != Stage::Available {
                on_the_way += 1;
            }
        }
    }

    /// Why a wave that is not optional holds: no cluster of it can try the version.
    fn hold(&self, place: usize, members: &[usize], failed: &BTreeMap<usize, String>) -> Option<String> {
        let wave = self.spec.waves.get(place).filter(|it| !it.is_optional)?;
        let name = &wave.name;
        if members.is_empty() {
            // Clusters that it matches but an earlier wave took have tried the version there.
            let is_unmatched = matches!(wave.choice, Choice::Selector(_))
                && !self.members.iter().any(|it| wave.takes(&it.cluster));
            return is_unmatched.then(|| {
                format!(
                    "the clusterSelector of wave {name} matches none of the Subscription's {} cluster(s); correct it, or \
                     set `optional: true` on the wave",
                    self.members.len()
                )
            });
        }
        let target = self.state.target.as_deref().unwrap_or_default();
        let is_out = |member: &usize| {
            let it = &self.members[*member];
            failed.contains_key(member) || !(it.is_reachable || it.is_at(target))
        };
        members.iter().all(is_out).then(|| {
            let remedy = match wave.choice {
                Choice::Rest => "add a last wave with `count: 100%` and `optional: true`",
                Choice::Selector(_) | Choice::Amount(_) => "set `optional: true` on the wave",
            };
            format!(
                "no cluster of wave {name} is available ({}); to go on without them, {remedy}",
                self.names(members)
            )
        })
    }

    /// Whether a wave is through: all of it available for long enough, but for what failed and may, and for what was
    /// offline before and was waited for.
    fn is_completed(
        &mut self,
        place: usize,
        members: &[usize],
        target: &str,
        failed: &BTreeMap<usize, String>,
    ) -> bool {
        self.held = self.hold(place, members, failed);
        if self.held.is_some() {
            self.state.waves[place].available_since = None;
            return false;
        }
        if members.is_empty() {
            return true;
        }
        let started = self.state.waves[place].started.unwrap_or(self.now());
        let patience = started
            .checked_add(self.spec.progress_deadline)
            .unwrap_or(Timestamp::MAX);
        let (mut tried, mut lost) = (Vec::new(), false);
        for member in members {
            let it = &self.members[*member];
            if !it.is_reachable && !it.is_at(target) {
                lost = true;
            } else if !failed.contains_key(member) {
                tried.push(*member);
            }
        }
        let mut settled = tried.iter().all(|it| self.is_available(*it, target));
        if lost && patience > self.now() {
            self.look_at(patience);
            settled = false;
        }
        let now = self.now();
        let since = &mut self.state.waves[place].available_since;
        if !settled {
            *since = None;
            return false;
        }
        let since = *since.get_or_insert(now);
        let until = since
            .checked_add(self.spec.success_time)
            .unwrap_or(Timestamp::MAX);
        if until > now {
            self.look_at(until);
            for member in tried {
                self.members[member].last_heartbeat = None;
            }
            return false;
        }
        if self.spec.success_time.is_zero() {
            return true;
        }
        // A silent cluster stays `Ready` for three heartbeats: only a new one proves that it outlived the success time.
        tried.retain(|it| !self.members[*it].has_new_heartbeat());
        if !tried.is_empty() {
            self.waits_for = Some(format!("the next heartbeat of {}", self.names(&tried)));
        }
        tried.is_empty()
    }

    /// The numbers of the status.
    pub(super) fn count(&mut self, target: &str) {
        let stages: Vec<Option<Stage>> = (0..self.members.len())
            .map(|member| {
                self.members[member]
                    .is_at(target)
                    .then(|| self.stage(member, target))
            })
            .collect();
        let phase = self.state.phase;
        let is_judged = matches!(phase, Some(Progressing | Paused));
        let failed = if is_judged {
            self.failed(target)
        } else {
            BTreeMap::new()
        };
        let old = std::mem::take(&mut self.state.waves);
        // Whoever was moved may have changed places.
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
                    // How many failed stays as it was when that was judged.
                    failed: if is_judged { 0 } else { before },
                    ..Counts::default()
                };
                for member in members {
                    let counts = &mut wave.counts;
                    counts.unreachable += usize::from(!self.members[*member].is_reachable);
                    counts.failed += usize::from(failed.contains_key(member));
                    match stages[*member] {
                        Some(Stage::Available) => {
                            counts.updated += 1;
                            counts.available += 1;
                        }
                        Some(Stage::Unavailable(_)) => counts.updated += 1,
                        Some(Stage::Coming(_)) | None => {}
                    }
                }
                updated += wave.counts.updated;
                wave
            })
            .collect();
        self.state.updated = Some((updated, self.members.len()));
        let all = self.waves.len();
        let is_everyone = self.state.stable.as_deref() == Some(target);
        self.state.current_wave = if is_everyone {
            Some(all)
        } else {
            Some(self.state.current_wave.unwrap_or(1).min(all))
        };
    }
}
