//! What keeps a cluster from starting an update when its wave is due: an approval, a window or a dependency.

use std::time::Duration;

use fleet_api::{annotations, reasons};
use machinery::meta;

use super::reconciler::Reconciler;
use super::window;

/// Timers do not follow changes of the wall clock, so a closed window is checked at least this often.
const WINDOW_POLL: Duration = Duration::from_mins(1);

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
                wave.approved.get_or_insert(self.view.now);
                self.emit(
                    reasons::WAVE_APPROVED,
                    format!("{} is approved for wave {name}", self.view.title(version)),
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
        let gate = if self.spec.waves[index].needs_approval && state.approved.or(state.completed).is_none() {
            Gate {
                reason: reasons::WAITING_FOR_APPROVAL,
                message: format!("waiting for the approval of wave {}", state.name),
            }
        } else {
            behind.first()?;
            self.closed_window(index)?
        };
        for member in behind {
            self.members[member].gate = Some(gate.clone());
        }
        Some(gate)
    }

    fn closed_window(&mut self, wave: usize) -> Option<Gate> {
        let opens = window::closed_until(&self.spec.waves[wave].windows, self.now())?;
        self.requeue_by(opens.min(self.now() + WINDOW_POLL));
        Some(Gate {
            reason: reasons::WAITING_FOR_WINDOW,
            message: format!("waiting for the window that opens at {opens}"),
        })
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

    /// Returns whether a member that missed its wave must wait. If it got the version while offline, it would start the
    /// update whenever it returns. A cluster that runs nothing yet needs no window.
    pub(super) fn hold_latecomer(&mut self, member: usize) -> bool {
        if self.members[member].version.is_none() || self.members[member].descriptions.is_empty() {
            return false;
        }
        let wave = self
            .waves
            .iter()
            .position(|(_, members)| members.contains(&member));
        let Some(wave) = wave.filter(|it| !self.spec.waves[*it].windows.is_empty()) else {
            return false;
        };
        self.members[member].gate = self.closed_window(wave);
        let it = &self.members[member];
        it.gate.is_some() || !it.is_reachable || self.hold_for_dependency(member)
    }

    /// Returns the gate of the current wave or else of the first waiting cluster, with the clusters at it.
    pub(super) fn closed_gate(&self) -> Option<Gate> {
        let first = self.members.iter().find_map(|it| it.gate.as_ref());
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
