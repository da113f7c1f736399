//! What keeps a cluster from starting an update when its wave is due: an approval, a window, a dependency or a lost
//! connection. [`super::pre_pull`] adds its images.

use std::time::Duration;

use fleet_api::annotations::{self, TIME_ZONE};
use fleet_api::authors::APPROVED_BY;
use fleet_api::reasons;
use jiff::Timestamp;
use machinery::meta;

use super::reconciler::Reconciler;
use super::window::{self, Closed};

/// Timers do not follow changes of the wall clock, so a closed window is checked at least this often.
const WINDOW_POLL: Duration = Duration::from_mins(1);
/// Tunnels cannot be watched, so a disconnected cluster is checked this often.
const TUNNEL_POLL: Duration = Duration::from_secs(5);
/// How much of an invalid time zone a message quotes.
const MAX_ZONE_BYTES: usize = 64;

/// A closed gate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Gate {
    /// The reason of the condition `Progressing`.
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl Reconciler<'_> {
    /// Records the approval in the Rollout's annotation, unless it is for another version.
    pub(super) fn record_approval(&mut self) {
        let Some(request) = meta::annotation(self.rollout, annotations::APPROVE) else {
            return;
        };
        let (version, name) = request.split_once('/').unwrap_or_default();
        let is_target = self.state.target.as_deref() == Some(version);
        match self
            .state
            .waves
            .iter_mut()
            .find(|it| is_target && it.name == name)
        {
            Some(wave) => {
                if wave.approved.is_none() {
                    wave.approved = Some(self.view.now);
                    wave.approved_by = meta::annotation(self.rollout, APPROVED_BY).map(str::to_owned);
                }
                self.emit(
                    reasons::WAVE_APPROVED,
                    format!(
                        "{} is approved for wave {name}{}",
                        self.view.title(version),
                        self.by(APPROVED_BY)
                    ),
                );
            }
            None => self.warn(
                reasons::WAITING_FOR_APPROVAL,
                format!("ignored the approval {request:?}: it does not name the target version and a wave"),
            ),
        }
    }

    /// Returns the approval or window that a wave is waiting for, and marks its members that lack the target.
    pub(super) fn hold_wave(&mut self, index: usize, members: &[usize], target: &str) -> Option<Gate> {
        let state = &self.state.waves[index];
        let behind = Vec::from_iter(
            members
                .iter()
                .copied()
                .filter(|it| !self.members[*it].is_at(target)),
        );
        let approval = state.approved.or(state.completed).is_none().then(|| Gate {
            reason: reasons::WAITING_FOR_APPROVAL,
            message: format!("waiting for the approval of wave {}", state.name),
        });
        let is_for_all = self.spec.waves[index].needs_approval;
        for member in &behind {
            let own = approval
                .clone()
                .filter(|_| is_for_all || self.gates_of(*member).any(|it| it.needs_approval));
            self.members[*member].gate = own.or_else(|| self.closed_window(index, *member));
        }
        // The wave waits only while all of these do. An approval sorts first, and windows by the time at which they open.
        let gates: Option<Vec<&Gate>> = behind.iter().map(|it| self.members[*it].gate.as_ref()).collect();
        approval
            .filter(|_| is_for_all)
            .or_else(|| gates?.into_iter().min_by_key(|it| &it.message).cloned())
    }

    /// Even if it is offline, its wave must not complete: it would then get the version when it returns.
    pub(super) fn awaits_approval(&self, member: usize) -> bool {
        self.members[member]
            .gate
            .as_ref()
            .is_some_and(|it| it.reason == reasons::WAITING_FOR_APPROVAL)
    }

    fn gates_of(&self, member: usize) -> impl Iterator<Item = &window::ClusterGate> {
        let name = meta::name(&self.members[member].cluster);
        self.spec
            .cluster_gates
            .iter()
            .filter(move |it| it.clusters.contains(name))
    }

    fn closed_window(&mut self, wave: usize, member: usize) -> Option<Gate> {
        let (now, windows) = (self.now(), &self.spec.waves[wave].windows);
        let zone = meta::annotation(&self.members[member].cluster, TIME_ZONE).unwrap_or_default();
        let own = self.gates_of(member).find_map(|it| it.closed(zone, now));
        let known = self.closed_windows.entry((wave, zone.to_owned()));
        let (reason, subject, opens) = match known
            .or_insert_with(|| window::closed(windows, zone, now))
            .or(own)?
        {
            Closed::Until(opens) => (
                reasons::WAITING_FOR_WINDOW,
                format!("the window that opens at {opens}"),
                opens,
            ),
            Closed::NoTimeZone => {
                let value = &zone[..zone.floor_char_boundary(MAX_ZONE_BYTES)];
                let subject = format!(
                    "a time zone such as Europe/Berlin in the annotation {TIME_ZONE}, which is {value:?}"
                );
                (reasons::WAITING_FOR_TIME_ZONE, subject, Timestamp::MAX)
            }
        };
        self.requeue_by(opens.min(now + WINDOW_POLL));
        let message = format!("waiting for {subject}");
        Some(Gate { reason, message })
    }

    /// Marks a member that is waiting for a dependency, and returns whether it is.
    pub(super) fn hold_for_dependency(&mut self, member: usize) -> bool {
        let member = &mut self.members[member];
        let message = (self.view.unmet_dependency)(meta::namespace(&member.cluster));
        member.gate = message.map(|message| Gate {
            reason: reasons::WAITING_FOR_DEPENDENCY,
            message,
        });
        member.gate.is_some()
    }

    /// Returns whether a member is disconnected although it is still `Ready`. Only its tunnel may be broken, so it is asked
    /// for a heartbeat. A restart of the hub disconnects all clusters, so it is unreachable only after the progress deadline.
    pub(super) fn hold_disconnected(&mut self, member: usize) -> bool {
        let (now, member) = (self.now(), &mut self.members[member]);
        let Some(since) = member.disconnected_since else {
            return false;
        };
        member.needs_heartbeat = true;
        member.is_reachable = since
            .checked_add(self.spec.progress_deadline)
            .unwrap_or(Timestamp::MAX)
            > now;
        if member.is_reachable {
            self.waiting_for
                .get_or_insert_with(|| format!("the tunnel or a heartbeat of {}", member.name()));
        }
        self.requeue_by(now + TUNNEL_POLL);
        true
    }

    /// Returns whether a member that missed its wave must wait. If it got the version while offline, it would start the
    /// update whenever it returns. A cluster that runs nothing yet needs no window.
    pub(super) fn hold_latecomer(&mut self, member: usize) -> bool {
        if self.members[member].version.is_none() || self.members[member].descriptions.is_empty() {
            return false;
        }
        let wave = self
            .wave_of(member)
            .filter(|it| !self.spec.waves[*it].windows.is_empty() || self.gates_of(member).next().is_some());
        if wave.is_none() && !self.pulls_first(member) {
            return false;
        }
        self.members[member].gate = wave.and_then(|it| self.closed_window(it, member));
        let it = &self.members[member];
        it.gate.is_some()
            || !it.is_reachable
            || it.is_paused
            || self.hold_for_dependency(member)
            || self.hold_disconnected(member)
            || self.hold_for_images(member)
    }

    /// Returns the gate of the current wave or else of a waiting cluster, with the clusters at it.
    pub(super) fn closed_gate(&self) -> Option<Gate> {
        let gates = self.members.iter().filter_map(|it| it.gate.as_ref());
        // As for a wave, a missing time zone comes first, and then the next window.
        let first = gates.min_by_key(|it| (it.reason == reasons::WAITING_FOR_DEPENDENCY, &it.message));
        let mut gate = self.wave_gate.as_ref().or(first)?.clone();
        let waiting = Vec::from_iter(
            (0..self.members.len()).filter(|it| self.members[*it].gate.as_ref() == Some(&gate)),
        );
        if !waiting.is_empty() {
            gate.message += &format!(" ({})", self.names(&waiting));
        }
        Some(gate)
    }
}
