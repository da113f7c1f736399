//! One planning pass over everything that a simulated cluster runs.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use crate::action::Action;
use crate::snapshot::Snapshot;
use crate::{
    NodeSpec, budgets, daemonsets, deployments, jobs, kubelet, nodes, replicasets, scheduling, statefulsets,
};

/// How many pods a simulated cluster has at most: it lies in memory, in its parent's process.
const MAX_PODS: usize = 3_000;

/// How many more pods there may be.
#[derive(Debug)]
pub(crate) struct PodQuota(usize);

impl PodQuota {
    fn from_snapshot(snapshot: &Snapshot) -> Self {
        Self(MAX_PODS.saturating_sub(snapshot.pods.len()))
    }

    /// As many of these as there is room for; they take it.
    pub(crate) fn take(&mut self, requested: usize) -> usize {
        let granted = requested.min(self.0);
        self.0 -= granted;
        granted
    }
}

/// Why there are fewer pods than are wanted.
pub(crate) fn quota_message() -> String {
    format!("a simulated cluster has at most {MAX_PODS} pods")
}

#[derive(Debug, Clone, PartialEq, Default)]
#[must_use]
pub struct Plan {
    /// What to do, in order.
    pub actions: Vec<Action>,
    /// When something falls due by itself, if anything does.
    pub wake_at: Option<Timestamp>,
}

/// Collects what falls due when.
pub(crate) struct Timers {
    pub(crate) now: Timestamp,
    wake_at: Option<Timestamp>,
}

impl Timers {
    /// Whether a span is over; if not, its end is remembered as a time to wake. One that begins more than a second from
    /// now, which rounding to whole seconds does not explain, counts as over: the clock was set back, by who knows how much.
    pub(crate) fn has_elapsed(&mut self, since: Timestamp, span: Duration) -> bool {
        let due = since.checked_add(span).unwrap_or(Timestamp::MAX);
        if due <= self.now || since.duration_since(self.now) > SignedDuration::from_secs(1) {
            return true;
        }
        self.wake_at = Some(self.wake_at.map_or(due, |wake| wake.min(due)));
        false
    }
}

/// What every controller of a simulated cluster wants done now.
///
/// New names are made of `random`. The same world with the same number asks for the same names, so that what a write
/// did whose answer was lost is not done once more.
pub fn plan(specs: &[NodeSpec], snapshot: &Snapshot, now: Timestamp, random: u64) -> Plan {
    let mut actions = Vec::new();
    let text = now.round(jiff::Unit::Second).unwrap_or(now).to_string();
    let mut timers = Timers { now, wake_at: None };
    nodes::plan(specs, snapshot, &text, &mut actions);
    deployments::plan(snapshot, &text, &mut actions);
    let mut quota = PodQuota::from_snapshot(snapshot);
    replicasets::plan(snapshot, random, &mut quota, &mut actions);
    statefulsets::plan(snapshot, &mut quota, &mut actions);
    daemonsets::plan(snapshot, random, &mut actions);
    jobs::plan(snapshot, &text, random, &mut quota, &mut actions);
    scheduling::plan(snapshot, &mut actions);
    kubelet::plan(snapshot, &mut timers, &mut actions);
    budgets::plan(snapshot, &mut timers, &mut actions);
    Plan {
        actions,
        wake_at: timers.wake_at,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubelet::format_time;

    #[test]
    fn span_does_not_elapse_early_at_any_subsecond_start() {
        for millis in (0..1_000).step_by(100) {
            let now = Timestamp::from_millisecond(1_800_000_000_000 + millis).unwrap();
            let since: Timestamp = format_time(now).parse().unwrap();
            for (passed, has_elapsed) in [(0, false), (2, true), (-2, true)] {
                let now = now + SignedDuration::from_secs(passed);
                let mut timers = Timers { now, wake_at: None };
                assert_eq!(
                    timers.has_elapsed(since, Duration::from_secs(1)),
                    has_elapsed,
                    "{since} at {now}"
                );
            }
        }
    }
}
