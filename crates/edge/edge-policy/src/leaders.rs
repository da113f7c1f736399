//! The pool's members, leaders and pool-scope resources, parsed from the ConfigMap `leader-hub-<pool>`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::Value;

/// The address of each node of a pool.
pub type Members = BTreeMap<String, IpAddr>;

/// Parses the members from the ConfigMap's `data`. A ConfigMap written by OpenYurt's Yurt-Manager has none.
#[must_use]
pub fn members(data: &Value) -> Members {
    parse_nodes(&data["members"]).collect()
}

/// Reads `NAME/IP,NAME/IP`, and skips malformed entries.
fn parse_nodes(list: &Value) -> impl Iterator<Item = (String, IpAddr)> {
    list.as_str().unwrap_or_default().split(',').filter_map(|entry| {
        let (node, ip) = entry.trim().split_once('/')?;
        Some((node.to_owned(), ip.parse().ok()?))
    })
}

/// A node that serves pool-scope resources to the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    pub node: String,
    pub ip: IpAddr,
}

/// One node's view of its pool's leadership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The pool-scope resources as (group, version, resource).
    pub resources: Vec<(String, String, String)>,
    pub is_leader: bool,
    /// The leaders to read from, in the order to try them. Empty if this node reads from the cloud.
    pub leaders: Vec<Leader>,
}

impl Leadership {
    /// Reads the ConfigMap's `data` for one node. Malformed list entries are skipped.
    #[must_use]
    pub fn parse(data: &Value, node: &str) -> Self {
        let entries = |key: &str| data[key].as_str().unwrap_or_default().split(',').map(str::trim);
        let resources = entries("pool-scoped-metadata").filter_map(|entry| {
            match entry.split('/').collect::<Vec<_>>()[..] {
                [group, version, resource] => Some((group.into(), version.into(), resource.into())),
                _ => None,
            }
        });
        let mut leaders: Vec<Leader> = parse_nodes(&data["leaders"])
            .filter(|_| data["enable-leader-election"] == "true")
            .map(|(node, ip)| Leader { node, ip })
            .collect();
        let is_leader = leaders.iter().any(|leader| leader.node == node);
        if is_leader {
            leaders.clear();
        }
        // Rotate the list by a hash of the node name. This spreads the followers over the leaders, and a given
        // follower always tries the same leader first.
        let offset = node.bytes().map(usize::from).sum::<usize>() % leaders.len().max(1);
        leaders.rotate_left(offset);
        Self {
            resources: resources.collect(),
            is_leader,
            leaders,
        }
    }

    /// Whether a resource is pool-scope.
    #[must_use]
    pub fn includes(&self, group: &str, version: &str, resource: &str) -> bool {
        let mut resources = self.resources.iter();
        resources.any(|(g, v, r)| g == group && v == version && r == resource)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(enabled: &str, node: &str) -> Leadership {
        let data = json!({
            "leaders": "a/10.0.0.1, b/fd00::2,broken,c/nowhere",
            "pool-scoped-metadata": "/v1/services,discovery.k8s.io/v1/endpointslices,v1/pods",
            "enable-leader-election": enabled,
        });
        Leadership::parse(&data, node)
    }

    #[test]
    fn followers_spread_over_the_leaders() {
        let order = |node| Vec::from_iter(parse("true", node).leaders.into_iter().map(|leader| leader.node));
        assert_eq!(order("x"), ["a", "b"]);
        assert_eq!(order("y"), ["b", "a"]);
    }

    #[test]
    fn a_leader_and_a_pool_without_election_read_from_the_cloud() {
        let leader = parse("true", "a");
        assert!(leader.is_leader && leader.leaders.is_empty());
        let disabled = parse("false", "x");
        assert!(!disabled.is_leader && disabled.leaders.is_empty());
        assert!(disabled.includes("", "v1", "services"));
        assert_eq!(disabled.resources.len(), 2);
    }
}
