//! The clusters that the console shows: fleet members and search-only clusters. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::clusters::ManagedCluster;
use fleet_api::reasons::READY;
use fleet_status::overview::{
    Severity, condition, has_lost_tunnel, pluralize, search_lag, site_problems, site_reason,
};
use machinery::meta;
use serde_json::Value;

use super::href;
use super::problems::humanize;
use crate::view::{Health, Link, Status, link};

/// A ManagedCluster, its PediaCluster, or both.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cluster<'a> {
    /// The ManagedCluster if there is one.
    pub(super) object: &'a Arc<Value>,
    pub(super) pedia_cluster: Option<&'a Arc<Value>>,
}

/// Joins ManagedClusters with their PediaClusters, sorted by name.
pub(super) fn all<'a>(members: &'a [Arc<Value>], pedia_clusters: &'a [Arc<Value>]) -> Vec<Cluster<'a>> {
    let key = |it: &'a Value| (meta::namespace(it), meta::name(it));
    let mut all: BTreeMap<_, _> = members
        .iter()
        .map(|object| {
            (
                key(object),
                Cluster {
                    object,
                    pedia_cluster: None,
                },
            )
        })
        .collect();
    for object in pedia_clusters {
        let member = search_api::PediaCluster::view(object).spec().managed_cluster();
        let member = Some((member.namespace(), member.name())).filter(|it| all.contains_key(it));
        let entry = all.entry(member.unwrap_or(key(object)));
        entry
            .or_insert(Cluster {
                object,
                pedia_cluster: None,
            })
            .pedia_cluster = Some(object);
    }
    let mut all: Vec<Cluster<'_>> = all.into_values().collect();
    all.sort_by_cached_key(|it| sort_key(it.object));
    all
}

/// Without a namespace, the PediaCluster name takes precedence, because it is unique.
pub(super) fn find<'a>(all: &[Cluster<'a>], namespace: Option<&str>, name: &str) -> Option<Cluster<'a>> {
    let is_searched =
        |it: &&Cluster<'_>| namespace.is_none() && it.pedia_cluster.is_some() && it.search_name() == name;
    let is_named = |it: &&Cluster<'_>| {
        it.name() == name && namespace.is_none_or(|requested| requested == meta::namespace(it.object))
    };
    all.iter()
        .find(is_searched)
        .or_else(|| all.iter().find(is_named))
        .copied()
}

/// Puts `edge-9` before `edge-10`.
fn sort_key(object: &Value) -> (&str, usize, &str) {
    let name = meta::name(object);
    (
        name.trim_end_matches(|c: char| c.is_ascii_digit()),
        name.len(),
        name,
    )
}

impl<'a> Cluster<'a> {
    pub(super) fn name(self) -> &'a str {
        meta::name(self.object)
    }

    pub(super) fn member(self) -> Option<&'a Arc<Value>> {
        Some(self.object).filter(|it| !meta::namespace(it).is_empty())
    }

    /// Returns the name in search, which differs from the member's name if that was taken.
    pub(super) fn search_name(self) -> &'a str {
        meta::name(self.pedia_cluster.unwrap_or(self.object))
    }

    pub(super) fn nodes(self) -> (i128, i128) {
        let (ready, total) = ManagedCluster::view(self.object)
            .status()
            .node_statistics()
            .ready_and_total();
        (ready.into(), total.into())
    }

    pub(super) fn status(self, tunnels: Option<&BTreeSet<String>>) -> Status {
        let is_stale = self.pedia_cluster.is_some_and(|it| search_lag(it).is_some());
        let Some(member) = self.member() else {
            let status = if is_stale {
                Health::Warning.status("Not in sync")
            } else {
                Health::Ok.status("In sync")
            };
            return status.note("search only");
        };
        let (ready, nodes) = self.nodes();
        let worst = site_problems(member).iter().map(site_reason).min();
        let status = if condition(member, READY)["status"] != "True" {
            Health::Error.status("Not ready")
        } else if has_lost_tunnel(member, tunnels) {
            Health::Error.status("Tunnel lost")
        } else if let Some((Severity::Error, reason)) = worst {
            Health::Error.status(humanize(reason))
        } else if fleet_api::pause::Pause::of_cluster(member).is_some() {
            Health::Warning.status("Paused")
        } else if let Some(count) = nodes_at_risk(member) {
            Health::Warning.status(pluralize(count, "edge node at risk", "edge nodes at risk"))
        } else if ready < nodes {
            Health::Warning.status(pluralize(
                usize::try_from(nodes - ready).unwrap_or(0),
                "node not ready",
                "nodes not ready",
            ))
        } else if let Some((_, reason)) = worst {
            Health::Warning.status(humanize(reason))
        } else if is_stale {
            Health::Warning.status("Search is stale")
        } else if fleet_api::clusters::is_cordoned(member) {
            Health::Warning.status("Cordoned")
        } else {
            Health::Ok.status("Ready")
        };
        let nodes = pluralize(usize::try_from(nodes).unwrap_or(0), "node", "nodes");
        let facts = [
            ManagedCluster::view(member)
                .status()
                .k8s_version()
                .unwrap_or_default(),
            &nodes,
        ];
        status.note(
            facts
                .into_iter()
                .filter(|it| !it.is_empty())
                .collect::<Vec<_>>()
                .join(" · "),
        )
    }

    pub(super) fn link(self) -> Link {
        link(self.name(), href::cluster(self.object))
    }
}

pub(super) fn nodes_at_risk(cluster: &Value) -> Option<usize> {
    fleet_api::view::unsigned(ManagedCluster::view(cluster).status().edge_nodes_at_risk())
        .filter(|it| *it > 0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_cluster_appears_once_with_its_worst_problem() {
        let member = |name: &str, ready: &str, not_ready: u8| {
            let status = json!({"useSocket": true, "conditions": [{"type": "Ready", "status": ready}], "nodeStatistics": {"readyNodes": 1, "unknownNodes": not_ready}});
            Arc::new(
                json!({"metadata": {"namespace": "n", "name": name}, "spec": {"clusterId": name}, "status": status}),
            )
        };
        let members = [
            member("e-10", "True", 0),
            member("e-9", "True", 0),
            member("e-1", "Unknown", 1),
            member("e-2", "True", 2),
            member("e-3", "True", 0),
        ];
        let pedia_clusters = [
            json!({"metadata": {"name": "e-9-x"}, "spec": {"managedCluster": {"namespace": "n", "name": "e-9"}}}),
            json!({"metadata": {"name": "staging"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}),
        ]
        .map(Arc::new);
        let tunnels = ["e-10", "e-9", "e-2"].map(str::to_owned).into();
        let lines = all(&members, &pedia_clusters)
            .into_iter()
            .map(|it| format!("{} {}", it.search_name(), it.status(Some(&tunnels)).text));
        assert_eq!(
            lines.collect::<Vec<_>>(),
            [
                "e-1 Not ready",
                "e-2 2 nodes not ready",
                "e-3 Tunnel lost",
                "e-9-x Search is stale",
                "e-10 Ready",
                "staging In sync"
            ]
        );
    }
}
