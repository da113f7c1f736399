//! The conditions of a Rollout.

use fleet_api::reasons;
use fleet_api::rollouts::RolloutPhase::{Complete, Failed, Paused, Progressing, RolledBack, RollingBack};

use super::reconciler::Reconciler;

impl Reconciler<'_> {
    /// Sets the `Progressing` and `Healthy` conditions.
    pub(super) fn update_conditions(&mut self) {
        let (view, rollout) = (self.view, self.rollout);
        let blocked = self.current.as_ref().err().or(self.hold_reason.as_ref()).cloned();
        let blocked = blocked.or(self
            .check_problem
            .take()
            .filter(|_| self.state.phase == Some(Progressing)));
        let (status, mut reason, mut message) = self.progress();
        if let Some(gate) = self
            .closed_gate()
            .filter(|_| matches!(self.state.phase, Some(Progressing | Complete)))
        {
            (reason, message) = (gate.reason, format!("{message}; {}", gate.message));
        }
        if let Some(subject) = &self.waiting_for {
            message = format!("{message}; waiting for {subject}");
        }
        let paused = Vec::from_iter((0..self.members.len()).filter(|it| self.members[*it].is_paused));
        if !paused.is_empty() {
            message = format!("{message}; skipping paused clusters ({})", self.names(&paused));
        }
        if let Some(cause) = blocked {
            if self.state.message(reasons::PROGRESSING) != cause {
                self.warn(reasons::ROLLOUT_BLOCKED, cause.clone());
            }
            let state = &mut self.state;
            state.set_condition(
                view,
                rollout,
                reasons::PROGRESSING,
                false,
                reasons::ROLLOUT_BLOCKED,
                &cause,
            );
        } else {
            self.state
                .set_condition(view, rollout, reasons::PROGRESSING, status, reason, &message);
        }
        let is_evaluated = matches!(self.state.phase, None | Some(Progressing | Paused | Complete));
        if is_evaluated {
            let failed: usize = self.state.waves.iter().map(|it| it.counts.failed).sum();
            let (status, reason, message) = if failed == 0 {
                (true, reasons::AS_EXPECTED, "no cluster failed".to_owned())
            } else {
                let message = format!("{failed} cluster(s) failed, within the failure threshold");
                (true, reasons::CLUSTERS_FAILED, message)
            };
            self.state
                .set_condition(view, rollout, reasons::HEALTHY, status, reason, &message);
        }
    }

    /// Returns the names of the first three members, and how many more there are.
    pub(super) fn names(&self, members: &[usize]) -> String {
        let names: Vec<&str> = members
            .iter()
            .take(3)
            .map(|it| self.members[*it].name())
            .collect();
        match members.len() - names.len() {
            0 => names.join(", "),
            more => format!("{} and {more} more", names.join(", ")),
        }
    }

    /// Returns a message suffix that lists the empty waves, in which the version was not tested.
    fn empty_waves_suffix(&self) -> String {
        let waves = self.waves.iter();
        let empty: Vec<&str> = waves
            .filter(|(_, members)| members.is_empty())
            .map(|(name, _)| name.as_str())
            .collect();
        if empty.is_empty() || self.members.is_empty() {
            return String::new();
        }
        format!(" (no clusters in {})", empty.join(", "))
    }

    fn progress(&self) -> (bool, &'static str, String) {
        let state = &self.state;
        let version = |it: &Option<String>| self.view.title(it.as_deref().unwrap_or_default());
        let target = version(&state.target);
        match state.phase {
            None => (
                false,
                reasons::ROLLOUT_BLOCKED,
                "the Subscription is not bound to any cluster".to_owned(),
            ),
            Some(Progressing) => match state.current_wave.and_then(|it| state.waves.get(it - 1)) {
                Some(wave) => (
                    true,
                    reasons::WAVE_STARTED,
                    format!("{target} is in wave {}", wave.name),
                ),
                None => (true, reasons::ROLLOUT_STARTED, format!("rolling out {target}")),
            },
            Some(Paused) => (
                false,
                reasons::ROLLOUT_PAUSED,
                format!("{target} is paused{}", self.by(fleet_api::authors::PAUSED_BY)),
            ),
            Some(Complete) => (
                false,
                reasons::ROLLOUT_COMPLETE,
                format!("{target} completed all waves{}", self.empty_waves_suffix()),
            ),
            Some(Failed) => (
                false,
                reasons::ROLLOUT_FAILED,
                format!("{target} failed; clusters keep their current version"),
            ),
            Some(RollingBack) => (
                true,
                reasons::ROLLING_BACK,
                format!("rolling back from {target} to {}", version(&state.stable)),
            ),
            Some(RolledBack) => (
                false,
                reasons::ROLLED_BACK,
                format!("rolled back from {target} to {}", version(&state.stable)),
            ),
        }
    }
}
