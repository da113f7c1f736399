//! One planning pass over everything that a simulated cluster runs.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use crate::action::Action;
use crate::snapshot::Snapshot;
use crate::{
    NodeSpec, budgets, claims, daemonsets, deployments, jobs, kubelet, nodes, replicasets, scheduling,
    statefulsets,
};

/// The pod limit of a simulated cluster, which lives in its parent process's memory.
const MAX_PODS: usize = 3_000;

/// The remaining pod quota.
#[derive(Debug)]
pub(crate) struct PodQuota {
    remaining: usize,
}

impl PodQuota {
    fn from_snapshot(snapshot: &Snapshot) -> Self {
        Self {
            remaining: MAX_PODS.saturating_sub(snapshot.pods.len()),
        }
    }

    /// Reserves quota for up to `requested` pods, and returns the number granted.
    pub(crate) fn take(&mut self, requested: usize) -> usize {
        let granted = requested.min(self.remaining);
        self.remaining -= granted;
        granted
    }
}

/// The message for an exceeded pod quota.
pub(crate) fn quota_message() -> String {
    format!("a simulated cluster has at most {MAX_PODS} pods")
}

#[derive(Debug, Clone, PartialEq, Default)]
#[must_use]
pub struct Plan {
    /// The actions to apply, in order.
    pub actions: Vec<Action>,
    /// When the next timer expires, if any.
    pub wake_at: Option<Timestamp>,
}

/// Tracks the earliest deadline of a planning pass.
pub(crate) struct Timers {
    pub(crate) now: Timestamp,
    wake_at: Option<Timestamp>,
}

impl Timers {
    /// Returns whether `duration` has elapsed since `since`. If not, schedules a wakeup for when it will have.
    ///
    /// It also returns true if `since` is more than a second in the future. Rounding cannot explain that, so the clock
    /// was set back, and the real elapsed time is unknown.
    pub(crate) fn has_elapsed(&mut self, since: Timestamp, duration: Duration) -> bool {
        let due = since.checked_add(duration).unwrap_or(Timestamp::MAX);
        if due <= self.now || since.duration_since(self.now) > SignedDuration::from_secs(1) {
            return true;
        }
        self.wake_at = Some(self.wake_at.map_or(due, |wake| wake.min(due)));
        false
    }
}

/// Plans the actions of all controllers of a simulated cluster.
///
/// `name_seed` seeds new names. The same snapshot and seed give the same names, so a create whose response was lost is
/// not duplicated.
pub fn plan(specs: &[NodeSpec], snapshot: &Snapshot, now: Timestamp, name_seed: u64) -> Plan {
    let mut actions = Vec::new();
    let now_text = now.round(jiff::Unit::Second).unwrap_or(now).to_string();
    let mut timers = Timers { now, wake_at: None };
    nodes::plan(specs, snapshot, &now_text, &mut actions);
    deployments::plan(snapshot, &now_text, &mut actions);
    let mut quota = PodQuota::from_snapshot(snapshot);
    replicasets::plan(snapshot, name_seed, &mut quota, &mut actions);
    statefulsets::plan(snapshot, &mut quota, &mut actions);
    daemonsets::plan(snapshot, name_seed, &mut actions);
    jobs::plan(snapshot, &now_text, name_seed, &mut quota, &mut actions);
    claims::plan(snapshot, &mut actions);
    scheduling::plan(snapshot, timers.now, &mut actions);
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
    fn rounded_start_times_do_not_make_timers_expire_early() {
        for millis in (0..1_000).step_by(100) {
            let now = Timestamp::from_millisecond(1_800_000_000_000 + millis).unwrap();
            let since: Timestamp = format_time(now).parse().unwrap();
            for (offset_seconds, has_elapsed) in [(0, false), (2, true), (-2, true)] {
                let now = now + SignedDuration::from_secs(offset_seconds);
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
