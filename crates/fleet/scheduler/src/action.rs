//! Turns a decision into the write, the event and the retry that it calls for.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use fleet_api::reasons;
use jiff::Timestamp;
use k8s_client::ObjectKey;
use placement::{
    Binding, Cluster, ClusterKey, Decision, Obstacle, Placement, Snapshot, UNDIVIDED_MESSAGE, outage,
};
use serde_json::{Value, json};

use crate::cached::CachedSubscription;
use crate::conditions;
use crate::metrics::Outcome;
use crate::status_writer::Bind;

/// How often predictors are asked while replicas do not fit, or may be unschedulable. They send no events.
const CAPACITY_RETRY: Duration = Duration::from_secs(30);
/// The same while replicas wait for a reservation, which usually ends within seconds.
const RESERVATION_RETRY: Duration = Duration::from_secs(2);

/// The conditions and the failover event of a decision, and when it expires.
pub(crate) struct StatusUpdate {
    pub(crate) conditions: Vec<Value>,
    pub(crate) event: Option<conditions::FailOverEvent>,
    pub(crate) delay: Option<Duration>,
}

impl StatusUpdate {
    pub(crate) fn new(cached: &CachedSubscription, placement: &Placement<'_>, now: Timestamp) -> Self {
        let (current, report) = (&cached.conditions, placement.fail_over.as_ref());
        Self {
            conditions: conditions::desired(current, &placement.decision, &placement.obstacles, report, now),
            event: conditions::fail_over_event(current, report),
            delay: delay(placement.requeue_at, now),
        }
    }

    pub(crate) fn while_frozen(cached: &CachedSubscription, snapshot: &Snapshot<'_>, now: Timestamp) -> Self {
        let (report, until) = outage::frozen_report(snapshot).unzip();
        let report = report.map(|report| conditions::while_frozen(&cached.conditions, report));
        Self {
            conditions: Vec::from_iter(conditions::fail_over_condition(
                &cached.conditions,
                report.as_ref(),
                now,
            )),
            event: conditions::fail_over_event(&cached.conditions, report.as_ref()),
            delay: delay(until.flatten(), now),
        }
    }
}

fn delay(until: Option<Timestamp>, now: Timestamp) -> Option<Duration> {
    Duration::try_from(until?.duration_since(now)).ok()
}

/// The action for a decision, detached from its snapshot.
pub(crate) enum Action {
    Predict(Vec<Arc<Cluster>>),
    Bind {
        /// `None` if the binding is already current.
        binding: Option<Bind>,
        warning: Option<String>,
        /// When to ask the predictors again.
        retry: Option<Duration>,
        result: Outcome,
    },
    Fail {
        message: String,
        is_transient: bool,
    },
    Nothing,
}

impl Action {
    /// `bind` returns the write for a binding, or for keeping the current one.
    pub(crate) fn from_decision(
        decision: Decision<'_>,
        obstacles: &[Obstacle],
        bind: impl FnOnce(Option<&Binding<'_>>) -> Option<Bind>,
        Snapshot {
            subscription,
            clusters,
            ..
        }: &Snapshot<'_>,
    ) -> Self {
        let shortfall = conditions::shortfall(&decision, obstacles);
        match decision {
            Decision::Predict(keys) => Self::Predict(
                keys.into_iter()
                    .filter_map(|key| clusters.get_shared(key))
                    .collect(),
            ),
            Decision::Bind {
                binding,
                is_undivided,
                ..
            } => {
                let (warning, retry) = match shortfall {
                    Some((reasons::CAPACITY_RESERVED, _)) => (None, Some(RESERVATION_RETRY)),
                    Some((_, message)) => (Some(message), Some(CAPACITY_RETRY)),
                    None => (
                        obstacles.first().map(Obstacle::to_string),
                        subscription.reschedules.then_some(CAPACITY_RETRY),
                    ),
                };
                Self::Bind {
                    binding: bind(Some(&binding)),
                    warning: warning.or_else(|| is_undivided.then(|| UNDIVIDED_MESSAGE.to_owned())),
                    retry,
                    result: Outcome::Scheduled,
                }
            }
            Decision::Unschedulable { error, kept } => {
                let remaining = match &kept {
                    Some(kept) => kept.clusters().len(),
                    None if subscription.bound.is_inherited => 0,
                    None => subscription.bound.clusters.len(),
                };
                let mut note = error.to_string();
                if remaining > 0 {
                    note.push_str(&format!(
                        " The current binding to {remaining} cluster(s) is kept."
                    ));
                }
                Self::Bind {
                    binding: bind(kept.as_ref()),
                    warning: Some(note),
                    retry: None,
                    result: Outcome::Unschedulable,
                }
            }
            Decision::Failed(failure) => Self::Fail {
                message: failure.to_string(),
                is_transient: failure.is_retryable(),
            },
            Decision::Waiting(_) => Self::Nothing,
        }
    }
}

/// Longer Event messages are truncated anyway.
const NOTE_LIMIT: usize = 1_024;

fn assigned_message(key: &ObjectKey, clusters: &[&ClusterKey]) -> String {
    let mut note = format!("Successfully assigned {key} to ");
    for (index, cluster) in clusters.iter().enumerate() {
        if note.len() > NOTE_LIMIT {
            break;
        }
        let comma = if index > 0 { ", " } else { "" };
        write!(note, "{comma}{cluster}").expect("writing to a String cannot fail");
    }
    note
}

/// Returns the write of a binding and of the profile's rules, or `None` if the status has both. If a share grows,
/// `reserve` returns the time limit of their reservation.
pub(crate) fn write(
    (key, uid): (&ObjectKey, &str),
    snapshot: &Snapshot<'_>,
    binding: Option<&Binding<'_>>,
    reserve: impl FnOnce(&Binding<'_>) -> Option<Timestamp>,
) -> Option<Bind> {
    let (bound, rules) = (&snapshot.subscription.bound, snapshot.profile.rules.source());
    let (binding, mut patch) = match binding.and_then(|it| Some((it, it.patch(bound)?))) {
        Some((binding, patch)) => (Some(binding), patch),
        None => (None, Value::Null),
    };
    if let Some(until) = binding.filter(|it| it.adds_to(bound)).and_then(reserve) {
        patch["status"]["reservedUntil"] = json!(machinery::conditions::time(until));
    }
    if bound.rules != *rules {
        patch["status"]["schedulerRules"] = rules.clone();
    }
    patch.as_object()?;
    // The patch must not apply to a recreated object.
    if !uid.is_empty() {
        patch["metadata"] = json!({"uid": uid});
    }
    let clusters = binding.map_or(&[][..], Binding::clusters);
    Some(Bind {
        patch,
        count: clusters.len(),
        note: assigned_message(key, clusters),
    })
}
