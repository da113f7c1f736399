//! Decides which pools are updated next when a set has `spec.rollout`.

use std::time::Duration;

use edge_api::app_set::PoolRollout;
use jiff::Timestamp;

use super::workload::{ObservedWorkload, WorkloadProgress};
use crate::template::join_truncated;

/// A pool that has a workload.
#[derive(Debug, Clone, Copy)]
pub(super) struct RolloutPool<'a> {
    pub(super) workload: &'a ObservedWorkload,
    pub(super) is_current: bool,
    pub(super) has_ready_node: bool,
}

/// The next step of a rollout, and its `RolloutComplete` condition.
#[derive(Debug, Default)]
pub(super) struct RolloutStep<'a> {
    pub(super) workloads_to_update: Vec<&'a ObservedWorkload>,
    pub(super) is_complete: bool,
    pub(super) reason: &'static str,
    pub(super) message: String,
    /// The time until the earliest deadline.
    pub(super) requeue_after: Option<Duration>,
}

/// Plans the next rollout step. `started` is the time at which the stored `RolloutComplete` condition became false.
///
/// No pool is updated until that condition has been stored. The rollout waits only for pools that were updated after
/// `started`, so this time must survive a restart of the controller.
pub(super) fn advance<'a>(
    policy: &PoolRollout,
    pools: &[RolloutPool<'a>],
    started: Option<Timestamp>,
    now: Timestamp,
) -> RolloutStep<'a> {
    let deadline = i64::from(policy.progress_deadline_seconds.unwrap_or(600));
    // The time left for a pool that was updated in this rollout and is not available yet.
    let seconds_left = |pool: &RolloutPool| {
        let since = pool
            .workload
            .updated_at
            .filter(|at| started.is_some_and(|it| *at >= it.as_second()))?;
        match pool.workload.progress {
            WorkloadProgress::Complete => None,
            WorkloadProgress::Stalled => Some(0),
            WorkloadProgress::Updating | WorkloadProgress::Starting => {
                Some((since + deadline - now.as_second()).max(0))
            }
        }
    };
    let names =
        |pools: &[&RolloutPool]| join_truncated(pools.iter().map(|pool| format!("{:?}", pool.workload.pool)));
    let (current, outdated): (Vec<&RolloutPool>, Vec<_>) = pools.iter().partition(|pool| pool.is_current);
    let waiting: Vec<&RolloutPool> = current
        .into_iter()
        .filter(|pool| seconds_left(pool).is_some())
        .collect();
    let failed: Vec<&RolloutPool> = waiting
        .iter()
        .copied()
        .filter(|pool| seconds_left(pool) == Some(0))
        .collect();
    let (mut pending, deferred): (Vec<&RolloutPool>, Vec<_>) = outdated
        .into_iter()
        .partition(|pool| pool.has_ready_node || seconds_left(pool).is_some());
    // Update the pools that are still unavailable first, so that a fix or a rollback reaches the broken pools first.
    pending.sort_by_key(|pool| seconds_left(pool).is_none());

    let mut step = RolloutStep {
        requeue_after: waiting
            .iter()
            .filter_map(|pool| seconds_left(pool))
            .filter(|remaining| *remaining > 0)
            .min()
            .map(|remaining| Duration::from_secs(remaining.unsigned_abs())),
        is_complete: pending.is_empty() && waiting.is_empty(),
        ..RolloutStep::default()
    };
    (step.reason, step.message) = if !failed.is_empty() {
        let message = format!(
            "the rollout has stopped: the updated pods in {} did not become available",
            names(&failed)
        );
        ("PoolFailed", message)
    } else if step.is_complete && deferred.is_empty() {
        ("AllPoolsUpdated", String::new())
    } else if step.is_complete {
        (
            "PoolsDeferred",
            format!("updated once they have a ready node: {}", names(&deferred)),
        )
    } else if policy.paused {
        (
            "Paused",
            format!("spec.rollout.paused is set; pools left: {}", pending.len()),
        )
    } else {
        let max_concurrent = usize::try_from(policy.max_concurrent_pools.unwrap_or(1))
            .unwrap_or(1)
            .max(1);
        let next = &pending[..max_concurrent.saturating_sub(waiting.len()).min(pending.len())];
        if started.is_some() {
            step.workloads_to_update = next.iter().map(|pool| pool.workload).collect();
        }
        let remaining = pending.len() - next.len();
        (
            "InProgress",
            format!(
                "updating {}; pools left: {remaining}",
                names(&[&waiting, next].concat())
            ),
        )
    };
    step
}
