//! Tracks which nodes have stopped sending heartbeats, and which of them may get a `NoExecute` taint now. The entry
//! type is [`Monitor`]. The rules are Kubernetes':
//! <https://kubernetes.io/docs/concepts/architecture/nodes/#node-controller>.

use std::collections::BTreeMap;
use std::time::Duration;

use machinery::json::items;
use machinery::meta;
use serde_json::Value;

use super::lifecycle::is_eviction_taint;
use crate::node::{is_ready, ready_condition};

/// How often [`Monitor::observe`] is called.
pub const PERIOD: Duration = Duration::from_secs(5);
const EXCLUDE_DISRUPTION_LABEL: &str = "node.kubernetes.io/exclude-disruption";

/// The settings of kube-controller-manager's node lifecycle controller.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Settings {
    /// The heartbeat grace period of a node that has never reported. Default 60 s.
    pub startup_grace: Duration,
    /// The heartbeat grace period of all other nodes. Default 40 s.
    pub monitor_grace: Duration,
    /// Nodes tainted each second in a zone. Default 0.1.
    pub eviction_rate: f64,
    /// The eviction rate in a large, unhealthy zone. Default 0.01.
    pub secondary_eviction_rate: f64,
    /// A zone with more nodes than this is large. In a small unhealthy zone, no node is tainted. Default 50.
    pub large_zone: usize,
    /// A zone is unhealthy when this share of its nodes, and at least three, are not ready. Default 0.55.
    pub unhealthy_share: f64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            startup_grace: Duration::from_secs(60),
            monitor_grace: Duration::from_secs(40),
            eviction_rate: 0.1,
            secondary_eviction_rate: 0.01,
            large_zone: 50,
            unhealthy_share: 0.55,
        }
    }
}

/// Whether a node that is not ready has a `NoExecute` taint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Eviction {
    /// The node keeps an existing taint, and otherwise waits for the rate limiter.
    #[default]
    Waiting,
    /// The node gets the taint.
    Allowed,
    /// The taint is removed: no node at all is ready, so the fault is probably the control plane's.
    Suspended,
}

/// The monitor's assessment of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeHealth {
    /// The node's last [`heartbeat`], if that is older than the grace period.
    pub expired_heartbeat: Option<String>,
    /// Whether the node is tainted for eviction.
    pub eviction: Eviction,
}

#[derive(Debug, Default)]
struct TrackedNode {
    heartbeat: String,
    /// When the heartbeat was first seen. The clocks of nodes are not trusted.
    first_seen: Duration,
    health: NodeHealth,
}

/// The heartbeats of all nodes.
#[derive(Debug, Default)]
pub struct Monitor {
    nodes: BTreeMap<String, TrackedNode>,
    /// A token bucket per zone: how many nodes may be tainted now.
    tokens: BTreeMap<Zone, f64>,
    is_suspended: bool,
}

/// Region and zone.
type Zone = (String, String);

/// Returns a fingerprint that changes whenever a node reports its status or renews its Lease.
pub fn heartbeat(node: &Value, lease: Option<&Value>) -> String {
    let renewed = lease.and_then(|lease| lease["spec"]["renewTime"].as_str());
    let reported = ready_condition(node)["lastHeartbeatTime"].as_str();
    format!("{} {}", reported.unwrap_or_default(), renewed.unwrap_or_default())
}

impl Monitor {
    /// Returns a node's health as of the last [`Monitor::observe`] call.
    pub fn health(&self, name: &str) -> NodeHealth {
        self.nodes
            .get(name)
            .map(|it| it.health.clone())
            .unwrap_or_default()
    }

    /// Records all Nodes with their [`heartbeat`]s, and returns the names of those whose health has changed. `now` is
    /// monotonic.
    pub fn observe(&mut self, settings: &Settings, now: Duration, nodes: &[(&Value, String)]) -> Vec<String> {
        let mut zones: BTreeMap<Zone, ZoneHealth> = BTreeMap::new();
        for (node, _) in nodes {
            let zone_health = zones.entry(zone(node)).or_default();
            if meta::label(node, EXCLUDE_DISRUPTION_LABEL).is_none() {
                zone_health.size += 1;
                zone_health.not_ready += usize::from(!is_ready(node));
            }
        }
        let is_suspended =
            zones.values().all(|it| it.not_ready == it.size) && zones.values().any(|it| it.size > 0);
        // When the first node recovers after all nodes were down, restart the grace period of the other nodes.
        let is_resuming = std::mem::replace(&mut self.is_suspended, is_suspended) && !is_suspended;
        self.refill_tokens(settings, &zones);

        let (mut previous, mut changed) = (std::mem::take(&mut self.nodes), Vec::new());
        for (node, heartbeat) in nodes {
            let name = meta::name(node);
            let mut tracked = previous.remove(name).unwrap_or_default();
            if tracked.heartbeat != *heartbeat || is_resuming {
                (tracked.heartbeat, tracked.first_seen) = (heartbeat.clone(), now);
            }
            let ready = ready_condition(node);
            let grace = if ready.is_null() {
                settings.startup_grace
            } else {
                settings.monitor_grace
            };
            let is_expired = now.saturating_sub(tracked.first_seen) > grace;
            let is_down = ready["status"] == "False" || (is_expired && ready["status"] == "Unknown");
            let is_tainted = items(&node["spec"]["taints"]).any(is_eviction_taint);
            let eviction = if is_suspended {
                Eviction::Suspended
            } else if is_down
                && !is_tainted
                && (tracked.health.eviction == Eviction::Allowed || self.take_token(node))
            {
                Eviction::Allowed
            } else {
                Eviction::Waiting
            };
            let health = NodeHealth {
                expired_heartbeat: is_expired.then(|| heartbeat.clone()),
                eviction,
            };
            if health != tracked.health {
                changed.push(name.to_owned());
            }
            self.nodes
                .insert(name.to_owned(), TrackedNode { health, ..tracked });
        }
        changed
    }

    fn refill_tokens(&mut self, settings: &Settings, zones: &BTreeMap<Zone, ZoneHealth>) {
        let refilled = zones.iter().map(|(zone, zone_health)| {
            let new_tokens = zone_health.eviction_rate(settings) * PERIOD.as_secs_f64();
            let capacity = if new_tokens > 0.0 { new_tokens.ceil() } else { 0.0 };
            let tokens = self
                .tokens
                .get(zone)
                .map_or(capacity, |remaining| (remaining + new_tokens).min(capacity));
            (zone.clone(), tokens)
        });
        self.tokens = refilled.collect();
    }

    fn take_token(&mut self, node: &Value) -> bool {
        let tokens = self.tokens.get_mut(&zone(node)).filter(|tokens| **tokens >= 1.0);
        tokens.map(|tokens| *tokens -= 1.0).is_some()
    }
}

#[derive(Default)]
struct ZoneHealth {
    size: usize,
    not_ready: usize,
}

impl ZoneHealth {
    fn eviction_rate(&self, settings: &Settings) -> f64 {
        let is_partly_down = (3..self.size).contains(&self.not_ready)
            && self.not_ready as f64 / self.size as f64 >= settings.unhealthy_share;
        match (is_partly_down, self.size > settings.large_zone) {
            (false, _) => settings.eviction_rate,
            (true, true) => settings.secondary_eviction_rate,
            (true, false) => 0.0,
        }
    }
}

fn zone(node: &Value) -> Zone {
    let label = |key| meta::label(node, key).unwrap_or_default().to_owned();
    (
        label("topology.kubernetes.io/region"),
        label("topology.kubernetes.io/zone"),
    )
}
