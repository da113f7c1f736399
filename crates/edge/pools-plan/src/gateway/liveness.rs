//! Tracks whether Raven's agents renew their Leases. The entry type is [`AgentMonitor`]. Node clocks are not trusted,
//! so a Lease's age is measured from its last observed change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use machinery::meta;
use serde_json::{Value, json};

/// How often [`AgentMonitor::observe`] is called. A failover takes up to three of these periods.
pub const PERIOD: Duration = Duration::from_millis(500);

/// The state of one node's agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Liveness {
    /// The agent has no Lease, or its Lease has no duration, as with older agents.
    #[default]
    Unknown,
    /// The Lease is being renewed.
    Alive,
    /// Half of the Lease's duration has passed without a renewal.
    Late,
    /// The Lease has expired.
    Down,
}

#[derive(Debug)]
struct TrackedLease {
    renew_time: Value,
    changed_at: Duration,
    liveness: Liveness,
}

#[derive(Debug, Default)]
pub struct AgentMonitor {
    leases_by_node: BTreeMap<String, TrackedLease>,
}

/// Keeps the Lease fields that [`AgentMonitor::observe`] reads.
pub fn project(lease: Value) -> Value {
    let spec = &lease["spec"];
    json!({
        "metadata": {"namespace": meta::namespace(&lease), "name": meta::name(&lease)},
        "spec": {"renewTime": spec["renewTime"], "leaseDurationSeconds": spec["leaseDurationSeconds"]},
    })
}

impl AgentMonitor {
    /// The state of a node's agent at the last call of [`AgentMonitor::observe`].
    pub fn liveness(&self, node: &str) -> Liveness {
        self.leases_by_node
            .get(node)
            .map(|it| it.liveness)
            .unwrap_or_default()
    }

    /// Records all Leases, and returns the nodes whose agent's state has changed. `now` is monotonic.
    pub fn observe(&mut self, now: Duration, leases: &[Arc<Value>]) -> Vec<String> {
        let (mut previous, mut changed) = (std::mem::take(&mut self.leases_by_node), Vec::new());
        for lease in leases {
            let Some(duration) = lease["spec"]["leaseDurationSeconds"].as_u64() else {
                continue;
            };
            let (node, renew_time) = (meta::name(lease), lease["spec"]["renewTime"].clone());
            let old = previous.remove(node);
            let unrenewed = old.as_ref().filter(|it| it.renew_time == renew_time);
            let changed_at = unrenewed.map_or(now, |it| it.changed_at);
            let liveness = match now.saturating_sub(changed_at).as_secs() {
                age if age >= duration => Liveness::Down,
                age if age > duration / 2 => Liveness::Late,
                _ => Liveness::Alive,
            };
            if old.is_none_or(|it| it.liveness != liveness) {
                changed.push(node.to_owned());
            }
            let tracked = TrackedLease {
                renew_time,
                changed_at,
                liveness,
            };
            self.leases_by_node.insert(node.to_owned(), tracked);
        }
        changed.extend(previous.into_keys());
        changed
    }
}
