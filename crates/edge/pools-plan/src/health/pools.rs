//! Checks the nodes and the proxy upgrade of each pool, and the endpoints of each region.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use edge_api::gateway::Gateway;
use edge_api::health::{Reason, Subject};
use edge_api::keys::OFFLINE_READY_CONDITION;
use edge_api::node_pool::{NodeFailure, NodePool};
use edge_api::proxy_upgrade;
use edge_api::raven::{GATEWAY_LABEL, PROXY, PROXY_ELECTED_CONDITION, TUNNEL, TUNNEL_ELECTED_CONDITION};
use machinery::json::text;
use machinery::meta;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{Finding, Snapshot};
use crate::gateway::election::DISABLED_REASON;
use crate::node;
use crate::template::join_truncated;
use crate::upgrade::condition;

/// The nodes by pool. Those without one have the empty name.
pub(super) struct Pools<'a> {
    members: BTreeMap<&'a str, Vec<&'a Value>>,
    by_node: BTreeMap<&'a str, &'a str>,
}

fn pool_of(node: &Value) -> &str {
    node::pool(node).unwrap_or_default()
}

impl<'a> Pools<'a> {
    pub(super) fn new(nodes: &'a [Arc<Value>]) -> Self {
        let mut members = BTreeMap::<_, Vec<_>>::new();
        for node in nodes {
            members.entry(pool_of(node)).or_default().push(&**node);
        }
        let by_node = nodes.iter().map(|it| (meta::name(it), pool_of(it))).collect();
        Self { members, by_node }
    }

    /// Returns the pools that have nodes.
    pub(super) fn names(&self) -> impl Iterator<Item = &'a str> {
        self.members.keys().copied().filter(|it| !it.is_empty())
    }

    pub(super) fn of_node(&self, node: &str) -> Option<&'a str> {
        self.by_node.get(node).copied()
    }

    pub(super) fn has_nodes(&self, pool: &str) -> bool {
        self.members.contains_key(pool)
    }

    /// Whether a pool has nodes, and none of them is ready.
    pub(super) fn is_offline(&self, pool: &str) -> bool {
        let nodes = self.members.get(pool).filter(|_| !pool.is_empty());
        nodes.is_some_and(|nodes| !nodes.iter().any(|it| node::is_ready(it)))
    }

    pub(super) fn check(&self, found: &mut Vec<Finding>) {
        for (pool, nodes) in &self.members {
            let mut add =
                |reason, message: String| found.push(Finding::new(Subject::new(reason), pool, message));
            let names = |filter: &dyn Fn(&Value) -> bool| {
                let names = nodes.iter().filter(|it| filter(it)).map(|it| meta::name(it));
                Some(join_truncated(names)).filter(|it| !it.is_empty())
            };
            if self.is_offline(pool) {
                let is_reporting = nodes
                    .iter()
                    .any(|it| node::ready_condition(it)["status"] == "False");
                let message = if is_reporting {
                    "no node is ready"
                } else {
                    "no node reports"
                };
                add(Reason::PoolOffline, message.to_owned());
            } else if let Some(names) = names(&|it| !pool.is_empty() && !node::is_ready(it)) {
                add(Reason::PoolNodesNotReady, names);
            }
            let mut at_risk = BTreeMap::<_, Vec<_>>::new();
            for node in nodes {
                let offline_ready = condition(node, OFFLINE_READY_CONDITION);
                if matches!(text(&offline_ready["status"]), "False" | "Unknown") {
                    at_risk
                        .entry(text(&offline_ready["message"]))
                        .or_default()
                        .push(meta::name(node));
                }
            }
            for (why, names) in at_risk {
                let names = join_truncated(names);
                add(
                    Reason::EdgeNodesAtRisk,
                    format!("{names} may not survive a reboot while offline: {why}"),
                );
            }
        }
    }
}

/// It covers offline pools too, because the new proxy may be the cause.
pub(super) fn check_upgrades(snapshot: &Snapshot, found: &mut Vec<Finding>) {
    for pool in &snapshot.pools {
        let upgraded = condition(pool, proxy_upgrade::CONDITION);
        if upgraded["reason"] == json!(proxy_upgrade::Reason::UpgradeFailed) {
            let state = NodePool::view(pool).status().proxy_upgrade();
            let message = match NodeFailure::deserialize(state.failure().json()) {
                Ok(failure) => format!("{}: {failure}", state.image()),
                Err(_) => text(&upgraded["message"]).to_owned(),
            };
            found.push(Finding::new(
                Subject::new(Reason::ProxyUpgradeFailed),
                meta::name(pool),
                message,
            ));
        }
    }
}

pub(super) fn check_regions(snapshot: &Snapshot, found: &mut Vec<Finding>) {
    let started = BTreeSet::from_iter(snapshot.agent_leases.iter().map(|it| meta::name(it)));
    for gateway in &snapshot.gateways {
        let view = Gateway::view(gateway);
        // A region that the cloud reaches directly needs no proxy.
        let needs_proxy = view.spec().endpoints().iter().any(|it| it.r#type() == PROXY);
        let types = [
            (TUNNEL, TUNNEL_ELECTED_CONDITION),
            (PROXY, PROXY_ELECTED_CONDITION),
        ];
        let types = &types[..if needs_proxy { 2 } else { 1 }];
        let failed = types.iter().find_map(|(endpoint_type, elected)| {
            let elected = condition(gateway, elected);
            (elected["status"] == "False" && elected["reason"] != DISABLED_REASON)
                .then(|| format!("{endpoint_type}: {}", text(&elected["message"])))
        });
        // The election also picks a ready node whose agent has never run.
        let unstarted = types.iter().find_map(|(endpoint_type, _)| {
            let active = view.status().active_endpoints().iter();
            let active = active.filter(|it| it.r#type() == *endpoint_type);
            let nodes = Vec::from_iter(active.map(|it| it.node_name()));
            (!nodes.is_empty() && !nodes.iter().any(|it| started.contains(it))).then(|| {
                format!(
                    "{endpoint_type}: no agent has started on {}",
                    join_truncated(nodes)
                )
            })
        });
        let Some(message) = failed.as_ref().or(unstarted.as_ref()) else {
            continue;
        };
        let is_member = |node: &&Arc<Value>| meta::label(node, GATEWAY_LABEL) == Some(meta::name(gateway));
        let mut pools = BTreeSet::from_iter(snapshot.nodes.iter().filter(is_member).map(|it| pool_of(it)));
        pools.extend(pools.is_empty().then_some(""));
        let subject = Subject::of(Reason::RegionWithoutEndpoint, "Gateway", gateway);
        for pool in pools {
            let finding = Finding::new(subject.clone(), pool, message);
            found.push(if failed.is_some() {
                finding
            } else {
                finding.may_be_starting()
            });
        }
    }
}
